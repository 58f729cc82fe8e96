//! A web application for guests, with persistent connections. Tests compile this file statically.
//!
//! ```text
//! site PORT
//! GET /           the host name, the peer's address and the request's headers
//! GET /small      the host name
//! GET /health     200, or 500 while the file `sick` exists
//! GET /download   16 MiB
//! GET /stream     one line, and a second one after the file `go` appears
//! PUT /upload     the number of bytes received
//! GET /socket     a WebSocket that echoes short messages
//! ```

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

/// A server hashes this with the client's key to prove that it speaks WebSocket (RFC 6455).
const WEBSOCKET_GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

fn main() -> io::Result<()> {
    let port = std::env::args().nth(1).and_then(|port| port.parse().ok());
    let listener = TcpListener::bind(("0.0.0.0", port.expect("a port")))?;
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
    println!("listening");
    for client in listener.incoming().flatten() {
        let name = name.clone();
        std::thread::spawn(move || serve(&client, &name));
    }
    Ok(())
}

fn serve(mut client: &TcpStream, name: &str) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut input = BufReader::new(client);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if input.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let length = header(&head, "content-length").parse().unwrap_or(0);
        let received = io::copy(&mut input.by_ref().take(length), &mut io::sink())?;
        let (status, body) = match head.split(' ').nth(1).unwrap_or_default() {
            "/socket" => return echo(client, input, header(&head, "sec-websocket-key")),
            "/stream" => return stream(client),
            "/health" if Path::new("sick").exists() => ("500 Sick", String::new()),
            "/download" => ("200 OK", "x".repeat(16 << 20)),
            "/upload" => ("200 OK", received.to_string()),
            "/small" => ("200 OK", name.to_owned()),
            _ => ("200 OK", format!("{name}peer: {}\n{head}", client.peer_addr()?.ip())),
        };
        let fields = format!("Content-Type: text/plain\r\nContent-Length: {}", body.len());
        client.write_all(format!("HTTP/1.1 {status}\r\n{fields}\r\n\r\n{body}").as_bytes())?;
    }
}

fn header<'a>(head: &'a str, name: &str) -> &'a str {
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    let field = fields.find(|(key, _)| key.eq_ignore_ascii_case(name));
    field.map_or("", |(_, value)| value.trim())
}

fn stream(mut client: &TcpStream) -> io::Result<()> {
    client.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nfirst\n\r\n")?;
    while !Path::new("go").exists() {
        std::thread::sleep(Duration::from_millis(50));
    }
    client.write_all(b"7\r\nsecond\n\r\n0\r\n\r\n")
}

fn echo(mut client: &TcpStream, mut input: impl Read, key: &str) -> io::Result<()> {
    let accept = base64(&sha1(format!("{key}{WEBSOCKET_GUID}").as_bytes()));
    let fields = format!("Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}");
    client.write_all(format!("HTTP/1.1 101 Switching Protocols\r\n{fields}\r\n\r\n").as_bytes())?;
    loop {
        // A short frame starts with its type, its length and a mask of four bytes.
        let mut start = [0; 6];
        input.read_exact(&mut start)?;
        let length = start[1] & 0x7f;
        let mut masked = vec![0; length.into()];
        input.read_exact(&mut masked)?;
        let payload = masked.iter().zip(start[2..].iter().cycle()).map(|(byte, mask)| byte ^ mask);
        client.write_all(&Vec::from_iter([start[0], length].into_iter().chain(payload)))?;
    }
}

/// Follows RFC 3174.
fn sha1(message: &[u8]) -> Vec<u8> {
    let mut padded = [message, &[0x80]].concat();
    padded.resize((padded.len() + 8).next_multiple_of(64) - 8, 0);
    padded.extend((message.len() as u64 * 8).to_be_bytes());
    let mut hash = [0x6745_2301_u32, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476, 0xc3d2_e1f0];
    for block in padded.chunks(64) {
        let mut words = Vec::from_iter(block.as_chunks().0.iter().copied().map(u32::from_be_bytes));
        for round in 16..80 {
            let mixed = words[round - 3] ^ words[round - 8] ^ words[round - 14] ^ words[round - 16];
            words.push(mixed.rotate_left(1));
        }
        let mut state = hash;
        for (round, word) in words.into_iter().enumerate() {
            let [first, second, third, fourth, fifth] = state;
            let (mixed, constant) = match round / 20 {
                0 => ((second & third) | (!second & fourth), 0x5a82_7999),
                1 => (second ^ third ^ fourth, 0x6ed9_eba1),
                2 => ((second & third) | (second & fourth) | (third & fourth), 0x8f1b_bcdc),
                _ => (second ^ third ^ fourth, 0xca62_c1d6),
            };
            let sum = [mixed, constant, fifth, word].into_iter().fold(first.rotate_left(5), u32::wrapping_add);
            state = [sum, first, second.rotate_left(30), third, fourth];
        }
        hash = std::array::from_fn(|index| hash[index].wrapping_add(state[index]));
    }
    hash.into_iter().flat_map(u32::to_be_bytes).collect()
}

fn base64(bytes: &[u8]) -> String {
    let digits = Vec::from_iter(('A'..='Z').chain('a'..='z').chain('0'..='9').chain(['+', '/']));
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let byte = |index: usize| usize::from(group.get(index).copied().unwrap_or(0));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        for index in 0..4 {
            text.push(if index <= group.len() { digits[bits >> (18 - 6 * index) & 63] } else { '=' });
        }
    }
    text
}
