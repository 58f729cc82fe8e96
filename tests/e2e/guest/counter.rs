//! Counts HTTP requests and datagrams to port 80 in memory, and answers each with its number.

use std::io::{BufRead, BufReader, Result, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

unsafe extern "C" {
    safe fn listen(socket: i32, backlog: i32) -> i32;
}

fn next() -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(1);
    COUNT.fetch_add(1, Ordering::Relaxed)
}

/// A health check sends no request, and is not counted.
fn answer(mut client: &TcpStream) -> Result<()> {
    client.set_read_timeout(Some(Duration::from_secs(60)))?;
    for line in BufReader::new(client).lines() {
        if line?.is_empty() {
            return client.write_all(format!("HTTP/1.0 200 OK\r\n\r\n{}", next()).as_bytes());
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    let udp = UdpSocket::bind("0.0.0.0:80")?;
    let tcp = TcpListener::bind("0.0.0.0:80")?;
    // With the default of 128, the guest itself would drop most of a burst.
    assert_eq!(listen(tcp.as_raw_fd(), 2048), 0);
    std::thread::spawn(move || {
        while let Ok((_, from)) = udp.recv_from(&mut [0; 64]) {
            drop(udp.send_to(next().to_string().as_bytes(), from));
        }
    });
    tcp.incoming()
        .flatten()
        .for_each(|stream| drop(answer(&stream)));
    Ok(())
}
