//! A network test tool for guests: sends spoofed frames, counts received frames and holds
//! connections to see when they end. Tests compile this file statically, with only the standard
//! library, and copy it into guests.
//!
//! ```text
//! probe send INTERFACE KIND TARGET_IP   frames of this kind, with a marker inside
//! probe forge INTERFACE OWN_HOST HOST NUMBER VICTIM   VXLAN frames as OWN_HOST would
//!                                  send them to VICTIM on HOST in network NUMBER
//! probe pretend INTERFACE OWN_HOST HOST NUMBER GUEST VICTIM   the same from a peer on
//!                                  the underlay network, as if GUEST ran on OWN_HOST
//! probe listen INTERFACE TEXT…          prints `listening`, and then each TEXT that a frame
//!                                  contains, until its input ends
//! probe http METHOD ADDRESS PORT PATH [HEADER…]   status line, headers, body
//! probe serve PORT [SLOW_MS]            answers each connection with the host name
//! probe ticks ADDRESS PORT SECONDS      pings every 50 ms and reports gaps
//! probe echo PORT                       the other end of ticks; also echoes UDP
//! probe blast PORT BYTES                sends BYTES to each client; with 0, discards its input
//! probe sink PORT                       prompts one client, closes its own direction, and counts
//! probe datagram FROM:PORT TO:PORT      sends one byte over UDP
//! probe connect ADDRESS PORT            `open`, `refused` or `silent`
//! ```

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(2);

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["sink", port] => {
            let listener = TcpListener::bind(format!("0.0.0.0:{port}")).expect("a port");
            let (mut client, _) = listener.accept().expect("a client");
            client.write_all(b"send\n").expect("a prompt");
            client.shutdown(std::net::Shutdown::Write).expect("a FIN");
            let count = std::io::copy(&mut client, &mut std::io::sink());
            println!("{}", count.expect("bytes"));
        }
        ["datagram", from, to] => {
            let socket = std::net::UdpSocket::bind(from).expect("a port");
            socket.send_to(b"x", to).expect("sent");
        }
        ["send", link, kind, target] => raw::send(link, kind, target.parse().expect("address")),
        ["forge", link, own_host, host, number, victim] => {
            let address = |text: &str| text.parse().expect("address");
            let number = number.parse().expect("a number");
            raw::forge(
                link,
                address(own_host),
                address(host),
                number,
                address(victim),
            );
        }
        ["pretend", link, own_host, host, number, guest, victim] => {
            let address = |text: &str| text.parse().expect("address");
            let hosts = (address(own_host), address(host));
            let guests = (address(guest), address(victim));
            raw::pretend(link, hosts, number.parse().expect("a number"), guests);
        }
        ["listen", link, texts @ ..] => raw::listen(link, texts),
        ["http", method, address, port, path, headers @ ..] => {
            http(method, (address, port), path, headers);
        }
        ["serve", port] => serve(port, Duration::ZERO),
        ["serve", port, slow_ms] => {
            serve(port, Duration::from_millis(slow_ms.parse().expect("ms")));
        }
        ["ticks", address, port, seconds] => {
            let seconds = Duration::from_secs(seconds.parse().expect("seconds"));
            ticks(socket(address, port), seconds);
        }
        ["echo", port] => echo(port),
        ["blast", port, bytes] => blast(port, bytes.parse().expect("bytes")),
        ["connect", address, port] => println!("{}", connect(socket(address, port))),
        _ => panic!("see the top of probe.rs"),
    }
}

fn socket(address: &str, port: &str) -> SocketAddr {
    let address: IpAddr = address.parse().expect("address");
    SocketAddr::new(address, port.parse().expect("port"))
}

fn connect(to: SocketAddr) -> &'static str {
    match TcpStream::connect_timeout(&to, PATIENCE) {
        Ok(_) => "open",
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => "refused",
        Err(_) => "silent",
    }
}

fn http(method: &str, (address, port): (&str, &str), path: &str, headers: &[&str]) {
    let mut stream = match TcpStream::connect_timeout(&socket(address, port), PATIENCE) {
        Ok(stream) => stream,
        Err(error) => return println!("no connection: {:?}", error.kind()),
    };
    stream.set_read_timeout(Some(PATIENCE)).expect("timeout");
    let host = match address.contains(':') {
        true => format!("[{address}]"),
        false => address.to_owned(),
    };
    let mut request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
    for header in headers {
        request.push_str(header);
        request.push_str("\r\n");
    }
    request.push_str("Content-Length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("sent");
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    print!("{}", String::from_utf8_lossy(&answer));
}

/// Uses one thread per client, so that a slow response blocks no other client.
fn each_client(port: &str, work: impl Fn(TcpStream) + Clone + Send + 'static) {
    let listener = TcpListener::bind(("::", port.parse().expect("port"))).expect("listening");
    println!("listening");
    for client in listener.incoming().flatten() {
        let work = work.clone();
        std::thread::spawn(move || work(client));
    }
}

fn serve(port: &str, slow: Duration) {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("host name");
    each_client(port, move |mut client| {
        let mut request = [0; 512];
        let _ = client.read(&mut request);
        std::thread::sleep(slow);
        let body = name.trim();
        let length = body.len();
        let Ok(from) = client.peer_addr() else { return };
        let head = format!("HTTP/1.1 200 OK\r\nClient: {}", from.ip().to_canonical());
        let text = format!("{head}\r\nContent-Length: {length}\r\n\r\n{body}");
        let _ = client.write_all(text.as_bytes());
    });
}

fn echo(port: &str) {
    let socket = std::net::UdpSocket::bind(format!("[::]:{port}")).expect("a port");
    std::thread::spawn(move || {
        let mut datagram = [0; 2048];
        while let Ok((length, from)) = socket.recv_from(&mut datagram) {
            socket.send_to(&datagram[..length], from).expect("sent");
        }
    });
    each_client(port, |mut client| {
        let mut byte = [0; 1];
        while client.read_exact(&mut byte).is_ok() && client.write_all(&byte).is_ok() {}
    });
}

fn blast(port: &str, bytes: u64) {
    each_client(port, move |mut client| {
        if bytes == 0 {
            let _ = std::io::copy(&mut client, &mut std::io::sink());
        }
        let block = [b'x'; 16 * 1024];
        let mut left = bytes;
        while left > 0 {
            let count = left.min(block.len() as u64) as usize;
            if client.write_all(&block[..count]).is_err() {
                return;
            }
            left -= count as u64;
        }
    });
}

/// Prints `connected`, then either the longest round trip or when the connection stopped responding
/// for two seconds.
fn ticks(to: SocketAddr, time: Duration) {
    let mut stream = match TcpStream::connect_timeout(&to, PATIENCE) {
        Ok(stream) => stream,
        Err(error) => return println!("no connection: {:?}", error.kind()),
    };
    println!("connected");
    stream.set_nodelay(true).expect("nodelay");
    stream.set_read_timeout(Some(PATIENCE)).expect("timeout");
    let begun = Instant::now();
    let mut longest = Duration::ZERO;
    let mut count = 0;
    let mut byte = [b'.'];
    while begun.elapsed() < time {
        let sent = Instant::now();
        if stream.write_all(&byte).is_err() || stream.read_exact(&mut byte).is_err() {
            println!("ended after {} ms", begun.elapsed().as_millis());
            return;
        }
        longest = longest.max(sent.elapsed());
        count += 1;
        std::thread::sleep(Duration::from_millis(50));
    }
    println!(
        "lasted, {count} ticks, longest gap {} ms",
        longest.as_millis()
    );
}

mod raw;
