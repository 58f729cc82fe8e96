//! Forwards queries to the host's resolvers, from the host's namespace. Each query is rebuilt with
//! a random id and source port; only its question and flags are copied from the guest's message.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket as StdUdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode};
use nube_types::{NetworkId, Shares};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};

use super::zone::Question;
use crate::host::namespace::Namespace;

/// Timeout per resolver. Guests retry after five seconds.
const RESOLVER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The C library takes no more resolvers than this either.
const RESOLVERS_MAX: usize = 3;
/// For all networks of the host together, with a limit per network.
const IN_FLIGHT_MAX: usize = 1_024;
const RESOLV_CONF_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug)]
pub struct Upstream {
    host: Namespace,
    /// Read for each question: DHCP and VPN clients rewrite it at any time.
    resolv_conf: PathBuf,
    places: Shares<NetworkId>,
}

fn resolvers_in(text: &str) -> Vec<IpAddr> {
    let lines = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        (words.next() == Some("nameserver")).then(|| words.next())?
    });
    lines
        .filter_map(|word| word.parse().ok())
        .take(RESOLVERS_MAX)
        .collect()
}

impl Upstream {
    /// Asks the resolvers that the file names, in order, from the namespace `host`.
    pub fn new(host: Namespace, resolv_conf: PathBuf) -> Self {
        Self {
            host,
            resolv_conf,
            places: Shares::new(IN_FLIGHT_MAX, IN_FLIGHT_MAX),
        }
    }

    async fn resolvers(&self) -> Vec<SocketAddr> {
        let text = tokio::fs::read(&self.resolv_conf)
            .await
            .unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot read resolv.conf");
                Vec::new()
            });
        let text = &text[..text.len().min(RESOLV_CONF_BYTES_MAX)];
        let mut resolvers = resolvers_in(&String::from_utf8_lossy(text));
        if resolvers.is_empty() {
            // As the C library does.
            resolvers.push(Ipv4Addr::LOCALHOST.into());
        }
        resolvers
            .into_iter()
            .map(|address| SocketAddr::new(address, 53))
            .collect()
    }

    /// Forwards a query over UDP. Returns the response, or SERVFAIL.
    pub async fn ask_udp(&self, network: NetworkId, question: &Question) -> Vec<u8> {
        self.ask(network, question, false).await
    }

    /// The same over TCP.
    pub async fn ask_tcp(&self, network: NetworkId, question: &Question) -> Vec<u8> {
        self.ask(network, question, true).await
    }

    /// Tries the resolvers in order, and returns the first response, or SERVFAIL.
    async fn ask(&self, network: NetworkId, question: &Question, tcp: bool) -> Vec<u8> {
        let Some(_permit) = self.places.take(network) else {
            return question.failed();
        };
        for resolver in &self.resolvers().await {
            let asking = async {
                match tcp {
                    true => self.over_tcp(*resolver, question).await,
                    false => self.over_udp(*resolver, question).await,
                }
            };
            match tokio::time::timeout(RESOLVER_TIMEOUT, asking).await {
                Ok(Ok(answer)) => return answer,
                Ok(Err(error)) => tracing::debug!(%resolver, %error, "resolver"),
                Err(_) => tracing::debug!(%resolver, "resolver is silent"),
            }
        }
        question.failed()
    }

    async fn over_udp(&self, resolver: SocketAddr, question: &Question) -> io::Result<Vec<u8>> {
        let any: IpAddr = match resolver {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let make = move || {
            let socket = StdUdpSocket::bind(SocketAddr::new(any, 0))?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        };
        let socket = UdpSocket::from_std(self.host.run(make).await?)?;
        // On a connected socket, the kernel drops datagrams from other sources.
        socket.connect(resolver).await?;
        let id = rand::random();
        socket.send(&encode_query(question, id)?).await?;
        let mut buffer = [0; 4_096];
        loop {
            let count = socket.recv(&mut buffer).await?;
            if let Some(answer) = match_response(&buffer[..count], question, id) {
                return Ok(answer);
            }
        }
    }

    async fn over_tcp(&self, resolver: SocketAddr, question: &Question) -> io::Result<Vec<u8>> {
        let make = move || {
            let kind = Type::STREAM.cloexec().nonblocking();
            Socket::new(Domain::for_address(resolver), kind, None)
        };
        let socket = self.host.run(make).await?;
        let mut stream = TcpSocket::from_std_stream(socket.into())
            .connect(resolver)
            .await?;
        let id = rand::random();
        stream
            .write_all(&framed(&encode_query(question, id)?))
            .await?;
        let mut bytes = vec![0; usize::from(stream.read_u16().await?)];
        stream.read_exact(&mut bytes).await?;
        let mismatch = || io::Error::other("the answer is to another question");
        match_response(&bytes, question, id).ok_or_else(mismatch)
    }
}

/// Encodes the upstream query.
fn encode_query(question: &Question, id: u16) -> io::Result<Vec<u8>> {
    let mut message = Message::new(id, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = question.metadata.recursion_desired;
    message.metadata.checking_disabled = question.metadata.checking_disabled;
    message.add_query(question.query.clone());
    if let Some((payload, dnssec_ok)) = question.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(payload).set_dnssec_ok(dnssec_ok);
        message.set_edns(edns);
    }
    message.to_vec().map_err(io::Error::other)
}

/// Restores the guest's id in a response. `None` if it does not match the query.
fn match_response(bytes: &[u8], question: &Question, id: u16) -> Option<Vec<u8>> {
    let message = Message::from_vec(bytes).ok()?;
    let is_matching = message.metadata.id == id
        && message.metadata.message_type == MessageType::Response
        && message.queries.as_slice() == std::slice::from_ref(&question.query);
    if !is_matching {
        return None;
    }
    let mut bytes = bytes.to_vec();
    bytes[..2].copy_from_slice(&question.metadata.id.to_be_bytes());
    Some(bytes)
}

/// Adds the length prefix of DNS over TCP.
pub fn framed(bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    let mut framed = length.to_be_bytes().to_vec();
    framed.extend_from_slice(&bytes[..usize::from(length)]);
    framed
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn resolvers_are_read_as_the_c_library_does() {
        let text = "# nameserver 9.9.9.9\nsearch lan\nnameserver 10.0.0.2 # x\n\
                    nameserver fe80::zz\nnameserver\n nameserver 2001:db8::1\n\
                    nameserver 10.0.0.3\nnameserver 10.0.0.4\n";
        let found: Vec<String> = resolvers_in(text).iter().map(IpAddr::to_string).collect();
        assert_eq!(found, ["10.0.0.2", "2001:db8::1", "10.0.0.3"]);
    }
}
