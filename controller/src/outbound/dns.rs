//! Asks a recursive DNS server about tenants' domains. The C library cannot look up TXT records,
//! and would also answer from the host's own files and search domains.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::net::UdpSocket;

pub const PORT: u16 = 53;
/// All attempts must fit into a tenant's API call, which clients give up after ten seconds.
const ANSWER_WAIT: Duration = Duration::from_millis(1_500);
const ATTEMPTS: usize = 3;
/// A larger datagram could be fragmented.
const ANSWER_BYTES_MAX: u16 = 1_232;

pub struct Resolver {
    servers: Vec<SocketAddr>,
}

impl Resolver {
    /// Returns a resolver that asks `server`, or else the servers that this host uses.
    pub async fn new(server: Option<SocketAddr>) -> Self {
        let mut servers = Vec::from_iter(server);
        if servers.is_empty() {
            // If the file is missing, only loopback is asked, as the C library does.
            let text = tokio::fs::read_to_string("/etc/resolv.conf")
                .await
                .unwrap_or_default();
            let configured = text
                .lines()
                .filter_map(|line| line.strip_prefix("nameserver"));
            let addresses = configured.filter_map(|address| address.trim().parse::<IpAddr>().ok());
            let addresses = addresses.chain([Ipv4Addr::LOCALHOST.into()]);
            servers.extend(addresses.map(|address| SocketAddr::new(address, PORT)));
        }
        Self { servers }
    }

    /// Returns the name's TXT records. A name that does not exist has none.
    pub async fn texts(&self, name: &str) -> Result<Vec<String>, String> {
        let records = self.look_up(name, RecordType::TXT).await?;
        let texts = records.into_iter().filter_map(|record| match record {
            RData::TXT(text) => Some(String::from_utf8_lossy(&text.txt_data.concat()).into_owned()),
            _ => None,
        });
        Ok(texts.collect())
    }

    /// Returns the name's IPv4 and IPv6 addresses.
    pub async fn addresses(&self, name: &str) -> Result<BTreeSet<IpAddr>, String> {
        let (v4, v6) = tokio::try_join!(
            self.look_up(name, RecordType::A),
            self.look_up(name, RecordType::AAAA)
        )?;
        Ok(v4.iter().chain(&v6).filter_map(RData::ip_addr).collect())
    }

    async fn look_up(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, String> {
        let failed = |cause: &str| format!("DNS gives no answer for {name}: {cause}");
        let absolute =
            Name::from_ascii(format!("{name}.")).map_err(|error| failed(&error.to_string()))?;
        let query = Query::query(absolute, kind);
        let mut first_cause = None;
        for server in self.servers.iter().cycle().take(ATTEMPTS) {
            let cause = match tokio::time::timeout(ANSWER_WAIT, ask(*server, &query)).await {
                Ok(Ok(records)) => return Ok(records),
                Ok(Err(error)) => error.to_string(),
                Err(_late) => "the server is silent".to_owned(),
            };
            first_cause.get_or_insert(cause);
        }
        Err(failed(&first_cause.unwrap_or_default()))
    }
}

async fn ask(server: SocketAddr, query: &Query) -> anyhow::Result<Vec<RData>> {
    let mut request = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    request.metadata.recursion_desired = true;
    request.add_query(query.clone());
    request
        .edns
        .insert(Edns::new())
        .set_max_payload(ANSWER_BYTES_MAX);

    let unspecified: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((unspecified, 0)).await?;
    socket.connect(server).await?;
    socket.send(&request.to_vec()?).await?;
    let mut bytes = [0; ANSWER_BYTES_MAX as usize];
    let length = socket.recv(&mut bytes).await?;

    let answer = Message::from_vec(&bytes[..length])?;
    let is_for_request =
        answer.metadata.id == request.metadata.id && answer.queries == request.queries;
    anyhow::ensure!(is_for_request, "the answer is for another question");
    anyhow::ensure!(!answer.metadata.truncation, "it has too many records");
    match answer.metadata.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(answer
            .answers
            .into_iter()
            .map(|record| record.data)
            .collect()),
        code => anyhow::bail!("{code}"),
    }
}
