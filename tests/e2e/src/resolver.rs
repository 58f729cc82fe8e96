//! A resolver for tests in their own network namespace.

use std::net::UdpSocket;

use nube_harness::{Cloud, Internet, shell};

/// Runs a loopback resolver like systemd-resolved, set up after the agent has started. It resolves
/// every name to the mock internet.
pub fn on_loopback(cloud: &Cloud) -> anyhow::Result<()> {
    let socket = UdpSocket::bind("127.0.0.53:53")?;
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut query) {
            if let Some(answer) = answer(&query[..length]) {
                socket.send_to(&answer, from).expect("sent on loopback");
            }
        }
    });
    let file = cloud.scratch().join("resolv.conf");
    std::fs::write(&file, "nameserver 127.0.0.53\n")?;
    shell(&format!("mount --bind {} /etc/resolv.conf", file.display())).map(drop)
}

/// The DNS answer: one record for a question of type A, none for the others.
fn answer(query: &[u8]) -> Option<Vec<u8>> {
    const HEADER: usize = 12;
    let name_bytes = query.get(HEADER..)?.iter().position(|byte| *byte == 0)?;
    let question = query.get(HEADER..HEADER + name_bytes + 5)?;
    let is_a = question.ends_with(&[0, 1, 0, 1]);
    let counts = [0x81, 0x80, 0, 1, 0, u8::from(is_a), 0, 0, 0, 0];
    let mut answer = [&query[..2], &counts, question].concat();
    if is_a {
        answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4]);
        answer.extend(Internet::ADDRESS.octets());
    }
    Some(answer)
}
