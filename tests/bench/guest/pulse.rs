//! Measures how long a guest is silent.
//!
//! ```text
//! pulse send ADDRESS:PORT  sends a datagram every 2 ms
//! pulse listen PORT        prints the longest gap between datagrams, in ms, after 10 s
//! ```

use std::net::UdpSocket;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(2);
const WINDOW: Duration = Duration::from_secs(10);

fn main() -> std::io::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [mode, place] = args.as_slice() else {
        panic!("usage: pulse send ADDRESS:PORT | pulse listen PORT");
    };
    if mode == "send" {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        loop {
            socket.send_to(&[0], place)?;
            std::thread::sleep(INTERVAL);
        }
    }
    let socket = UdpSocket::bind(format!("0.0.0.0:{place}"))?;
    socket.set_read_timeout(Some(WINDOW))?;
    socket.recv(&mut [0])?;
    println!("listening");
    let begun = Instant::now();
    let mut last = begun;
    let mut longest = Duration::ZERO;
    while begun.elapsed() < WINDOW {
        socket.recv(&mut [0])?;
        longest = longest.max(last.elapsed());
        last = Instant::now();
    }
    println!("{}", longest.as_secs_f64() * 1e3);
    Ok(())
}
