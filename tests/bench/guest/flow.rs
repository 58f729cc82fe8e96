//! Measures the throughput of one TCP connection.
//!
//! `src/network.rs` compiles it statically, with only the standard library.
//!
//! ```text
//! flow take PORT                  reads each connection to its end, and replies with the
//!                                 byte count and the elapsed microseconds
//! flow give ADDRESS PORT SECONDS  sends for SECONDS, and prints the reply
//! ```

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

const BLOCK: usize = 256 * 1024;
/// Data may still be in flight when the sender finishes.
const PATIENCE: Duration = Duration::from_secs(30);

fn main() -> io::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["take", port] => {
            let listener = TcpListener::bind(("0.0.0.0", port.parse().expect("port")))?;
            loop {
                let (client, _) = listener.accept()?;
                std::thread::spawn(|| take(client).expect("a flow"));
            }
        }
        ["give", address, port, seconds] => {
            let to = (*address, port.parse().expect("port"));
            let time = Duration::from_secs(seconds.parse().expect("seconds"));
            give(TcpStream::connect(to)?, time)
        }
        _ => panic!("see the top of flow.rs"),
    }
}

fn take(mut client: TcpStream) -> io::Result<()> {
    let mut block = vec![0; BLOCK];
    let mut bytes = client.read(&mut block)?;
    let begun = Instant::now();
    loop {
        match client.read(&mut block)? {
            0 => break,
            count => bytes += count,
        }
    }
    write!(client, "{bytes} {}", begun.elapsed().as_micros())
}

fn give(mut stream: TcpStream, time: Duration) -> io::Result<()> {
    stream.set_write_timeout(Some(PATIENCE))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let begun = Instant::now();
    let block = vec![0; BLOCK];
    while begun.elapsed() < time {
        stream.write_all(&block)?;
    }
    stream.shutdown(Shutdown::Write)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    println!("{answer}");
    Ok(())
}
