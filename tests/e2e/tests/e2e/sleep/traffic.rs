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
        let it = Server::launch(cloud, name, image)?;
        for cycle in 1..=100 {
            // The request may arrive while the old QEMU exits.
            it.ctl("sleep")
                .and_then(|_| it.counts_on())
                .with_context(|| format!("cycle {cycle}"))?;
        }
        it.is_billed_once()?;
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
        let it = Server::launch(cloud, name, what)?;
        let udp = expose(cloud, name, "80/udp")?;
        let datagram = |patience| -> Result<u64> {
            let (socket, mut answer) = (UdpSocket::bind("0.0.0.0:0")?, [0; 32]);
            socket.set_read_timeout(Some(patience))?;
            socket.connect(udp)?;
            socket.send(b"count")?;
            let length = socket.recv(&mut answer)?;
            Ok(std::str::from_utf8(&answer[..length])?.parse()?)
        };
        it.count.set(nube_harness::eventually(
            "the port is open",
            PATIENCE,
            || datagram(PATIENCE / 60),
        )?);
        it.sleep()?;
        // Unlike a SYN, it is never sent again.
        it.is_next(datagram(PATIENCE)?)?;

        it.sleep()?;
        let to = it.address;
        let clients = Vec::from_iter((0..1_000).map(|_| std::thread::spawn(move || request(to))));
        let counts = clients
            .into_iter()
            .map(|it| it.join().expect("a client returns its error"));
        let counts = counts.collect::<Result<BTreeSet<_>>>()?;
        assert_eq!(counts.len(), 1_000);
        counts.into_iter().try_for_each(|count| it.is_next(count))?;
    }
    assert_eq!(cloud.ssh("vm", &["nproc"])?, "2");
    cloud.verify_bill()
}
