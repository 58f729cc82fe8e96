//! Probes whether a TCP port listens, without its server accepting a connection.
//!
//! A server is given a connection only after the third packet of the handshake. Here a reset
//! is sent in its place, as HAProxy's health checks do. OpenSSH would start a process for the
//! connection, which takes an emulated guest a third of a second.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpSocket;

/// Succeeds if the port listens. The kernel holds the third packet back for 200 ms; if this
/// task is later than that, the server sees a connection that ends at once.
pub async fn probe(socket: TcpSocket, target: SocketAddr) -> io::Result<()> {
    SockRef::from(&socket).set_tcp_quickack(false)?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    socket.connect(target).await.map(drop)
}

#[cfg(test)]
mod test {
    use std::net::TcpListener;

    use super::*;

    const PROBES: usize = 20;

    #[tokio::test]
    async fn an_open_port_is_found_and_its_server_is_not_woken() {
        let socket = || TcpSocket::new_v4().expect("socket");
        let server = TcpListener::bind("127.0.0.1:0").expect("listens");
        server.set_nonblocking(true).expect("set");
        for _ in 0..PROBES {
            let target = server.local_addr().expect("address");
            probe(socket(), target).await.expect("open");
        }
        // A busy host may be late with a reset, but not with all of them.
        let woken = server.incoming().map_while(Result::ok).count();
        assert!(woken < PROBES / 2, "{woken} connections");

        let silent = socket();
        silent.bind(([127, 0, 0, 1], 0).into()).expect("bound");
        let refused = probe(socket(), silent.local_addr().expect("address")).await;
        let refused = refused.expect_err("it does not listen");
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }
}
