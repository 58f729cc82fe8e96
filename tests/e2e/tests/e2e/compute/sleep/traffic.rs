//! No request is lost to a sleep.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{SocketAddr, TcpStream, UdpSocket};

use anyhow::{Context, Result};
use nube_e2e::ctl;
use nube_harness::PATIENCE;

use super::{Server, admit, cluster, expose};

#[test]
#[ignore = "suite compute"]
fn a_hundred_wakes_lose_no_request() -> Result<()> {
    let cloud = &cluster(1)?;
    for (name, image) in [("box", "micro-container"), ("vm", "micro")] {
        let server = Server::launch(cloud, name, image)?;
        for cycle in 1..=100 {
            // The request may arrive while the old QEMU exits.
            server
                .ctl("sleep")
                .and_then(|_| server.counts_on())
                .with_context(|| format!("cycle {cycle}"))?;
        }
        server.is_billed_once()?;
    }
    Ok(())
}

fn request(to: SocketAddr) -> Result<u64> {
    let mut stream = TcpStream::connect_timeout(&to, PATIENCE)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let answer = std::io::read_to_string(stream)?;
    Ok(answer.lines().last().context("an empty answer")?.parse()?)
}

#[test]
#[ignore = "suite compute"]
fn one_datagram_and_a_thousand_connections_arrive_once() -> Result<()> {
    let cloud = &cluster(1)?;
    admit(cloud, "udp", 80)?;
    ctl(
        cloud,
        "type create m1.two --vcpus 2 --memory 256M --disk 1G --price 0.01",
    )?;
    for (name, what) in [
        ("box", "micro-container"),
        ("vm", "micro --type m1.two --cold"),
    ] {
        let server = Server::launch(cloud, name, what)?;
        let udp = expose(cloud, name, "80/udp")?;
        let datagram = |patience| -> Result<u64> {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            let mut answer = [0; 32];
            socket.set_read_timeout(Some(patience))?;
            socket.connect(udp)?;
            socket.send(b"count")?;
            let length = socket.recv(&mut answer)?;
            Ok(std::str::from_utf8(&answer[..length])?.parse()?)
        };
        server.count.set(nube_harness::eventually(
            "the port is open",
            PATIENCE,
            || datagram(PATIENCE / 60),
        )?);
        server.sleep()?;
        // Unlike a SYN, a datagram is never sent again.
        server.is_next(datagram(PATIENCE)?)?;

        server.sleep()?;
        let to = server.address;
        let clients = Vec::from_iter((0..1_000).map(|_| std::thread::spawn(move || request(to))));
        let counts = clients
            .into_iter()
            .map(|client| client.join().expect("a client returns its error"));
        let counts = counts.collect::<Result<BTreeSet<_>>>()?;
        assert_eq!(counts.len(), 1_000);
        counts
            .into_iter()
            .try_for_each(|count| server.is_next(count))?;
    }
    assert_eq!(cloud.ssh("vm", &["nproc"])?, "2");
    cloud.verify_bill()
}
