//! Answers DNS queries for a network's zone. No I/O. Queries for `.internal` and reverse lookups of
//! private addresses are never forwarded.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::op::{Edns, Message, MessageType, Metadata, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR, SOA};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use imbl::OrdMap;
use nube_types::InstanceId;

use crate::guest::domain_of;
use crate::network::spec::{self, NetworkSpec, Ports};

/// Short, because names come and go with instances.
const TTL_SECONDS: u32 = 30;
const ABSENT_SECONDS: u32 = 5;
/// What passes any path unfragmented.
pub const PAYLOAD_BYTES: u16 = 1_232;
const HEADER_BYTES: usize = 12;
/// The offset of the first byte of flags in a header, and its bit that marks a response.
const FLAGS_AT: usize = 2;
const RESPONSE_FLAG: u8 = 0x80;
/// The payload that every DNS client accepts.
const PAYLOAD_BYTES_MIN: u16 = 512;

#[derive(Debug, Clone)]
pub struct Zone {
    internal: Name,
    domain: Name,
    ports: Ports,
    /// By the first label. A deleted instance keeps its port until its host has removed it, so two
    /// may have one name.
    hosts: OrdMap<(String, InstanceId), (Ipv4Addr, Option<Ipv6Addr>)>,
    pointers: OrdMap<IpAddr, String>,
    forwards: bool,
}

/// What becomes of a question.
#[derive(Debug)]
pub enum Verdict {
    Answer(Vec<u8>),
    /// Forward to the host's resolvers.
    Forward(Box<Question>),
    /// Not a query: send no reply.
    Silent,
}

/// The parts from which a forwarded query is rebuilt.
#[derive(Debug)]
pub struct Question {
    pub metadata: Metadata,
    pub query: Query,
    /// EDNS payload size and DNSSEC OK bit.
    pub edns: Option<(u16, bool)>,
}

impl Question {
    /// The SERVFAIL response.
    pub fn failed(&self) -> Vec<u8> {
        self.error(ResponseCode::ServFail)
    }

    pub fn refused(&self) -> Vec<u8> {
        self.error(ResponseCode::Refused)
    }

    fn error(&self, code: ResponseCode) -> Vec<u8> {
        let mut message = response(&self.metadata, &self.query, true);
        message.metadata.response_code = code;
        encode(message, self.edns.is_some())
    }
}

fn name(text: &str) -> Name {
    // Our labels are validated. Anything else becomes the root name, which matches no host.
    let mut name = Name::from_ascii(text).unwrap_or_else(|_| Name::root());
    name.set_fqdn(true);
    name
}

impl Zone {
    /// Names of this network's ports, on all hosts.
    pub fn for_network(spec: &NetworkSpec) -> Self {
        let empty = Self {
            internal: name("internal."),
            domain: Name::root(),
            ports: Ports::new(),
            hosts: OrdMap::new(),
            pointers: OrdMap::new(),
            forwards: false,
        };
        empty.updated(spec)
    }

    /// The same as [`Zone::for_network`], from the differences to this zone's network.
    pub fn updated(&self, spec: &NetworkSpec) -> Self {
        let mut zone = Self {
            domain: name(&format!("{}.", domain_of(spec.name.as_str()))),
            ports: spec.ports.clone(),
            forwards: spec.internet_gateway,
            ..self.clone()
        };
        let changes = || spec::changed_ports(&self.ports, &spec.ports);
        for (id, port) in changes().filter_map(|(id, old, _)| Some((id, old?))) {
            zone.hosts.remove(&(port.name.to_string(), id));
            zone.pointers.remove(&IpAddr::from(port.address));
            port.address_v6
                .map(|address| zone.pointers.remove(&IpAddr::from(address)));
        }
        for (id, port) in changes().filter_map(|(id, _, new)| Some((id, new?))) {
            let label = port.name.to_string();
            let addresses = [Some(port.address.into()), port.address_v6.map(IpAddr::from)];
            zone.pointers.extend(
                addresses
                    .into_iter()
                    .flatten()
                    .map(|address| (address, label.clone())),
            );
            zone.hosts
                .insert((label, id), (port.address, port.address_v6));
        }
        zone
    }

    /// Returns the addresses of a host's name. Of two instances with one name, the higher ID wins.
    fn addresses(&self, name: &Name) -> Option<&(Ipv4Addr, Option<Ipv6Addr>)> {
        let label = name
            .iter()
            .next()
            .filter(|_| name.base_name() == self.domain)?;
        let label = str::from_utf8(label).ok()?.to_ascii_lowercase();
        let ((nearest_label, _), addresses) = self
            .hosts
            .get_prev(&(label.clone(), InstanceId(u64::MAX)))?;
        (*nearest_label == label).then_some(addresses)
    }

    fn soa(&self) -> Record {
        let primary = name("ns.internal.");
        let contact = name("hostmaster.internal.");
        // The zone has no secondaries, so the serial is constant.
        let soa = SOA::new(primary, contact, 1, 3_600, 600, 86_400, ABSENT_SECONDS);
        Record::from_rdata(self.internal.clone(), ABSENT_SECONDS, RData::SOA(soa))
    }

    /// Records of a name in `.internal`; `None`: there is no such name.
    fn forward_records(&self, query: &Query) -> Option<Vec<Record>> {
        let kind = query.query_type();
        let wants = |record_type: RecordType| kind == record_type || kind == RecordType::ANY;
        let mut records = Vec::new();
        let mut add = |data| {
            records.push(Record::from_rdata(query.name().clone(), TTL_SECONDS, data));
        };
        if let Some((v4, v6)) = self.addresses(query.name()) {
            if wants(RecordType::A) {
                add(RData::A(A(*v4)));
            }
            if let (Some(v6), true) = (v6, wants(RecordType::AAAA)) {
                add(RData::AAAA(AAAA(*v6)));
            }
            return Some(records);
        }
        if *query.name() == self.internal {
            return Some(match wants(RecordType::SOA) {
                true => vec![self.soa()],
                false => Vec::new(),
            });
        }
        // Between the root of `.internal` and the hosts.
        (*query.name() == self.domain).then_some(records)
    }

    /// Records of a reverse name.
    fn pointer_records(&self, query: &Query, address: IpAddr) -> Option<Vec<Record>> {
        let host = name(&format!("{}.{}", self.pointers.get(&address)?, self.domain));
        let wanted = matches!(query.query_type(), RecordType::PTR | RecordType::ANY);
        let data = RData::PTR(PTR(host));
        let record = Record::from_rdata(query.name().clone(), TTL_SECONDS, data);
        Some(if wanted { vec![record] } else { Vec::new() })
    }
}

/// Decides how to handle one message from a guest.
pub fn answer(bytes: &[u8], zone: &Zone) -> Verdict {
    // Replying to a response could cause a loop.
    let is_answer = bytes
        .get(FLAGS_AT)
        .is_none_or(|flags| flags & RESPONSE_FLAG != 0);
    if bytes.len() < HEADER_BYTES || is_answer {
        return Verdict::Silent;
    }
    let refuse = |code| {
        let id = u16::from_be_bytes([bytes[0], bytes[1]]);
        let message = Message::error_msg(id, OpCode::Query, code);
        Verdict::Answer(encode(message, false))
    };
    let Ok(message) = Message::from_vec(bytes) else {
        return refuse(ResponseCode::FormErr);
    };
    if message.metadata.op_code != OpCode::Query {
        return refuse(ResponseCode::NotImp);
    }
    let [query] = message.queries.as_slice() else {
        return refuse(ResponseCode::FormErr);
    };
    let edns = message.edns.as_ref().map(|edns| {
        let payload = edns.max_payload().clamp(PAYLOAD_BYTES_MIN, PAYLOAD_BYTES);
        (payload, edns.flags().dnssec_ok)
    });
    let finish = |message: Message| Verdict::Answer(encode(message, edns.is_some()));
    let mut response = response(&message.metadata, query, zone.forwards);
    if message.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        response.metadata.response_code = ResponseCode::BADVERS;
        return finish(response);
    }
    let transfer = matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR);
    if query.query_class() != DNSClass::IN || transfer {
        response.metadata.response_code = ResponseCode::Refused;
        return finish(response);
    }
    let Some(records) = local_records(query, zone) else {
        if !zone.forwards {
            response.metadata.response_code = ResponseCode::Refused;
            return finish(response);
        }
        return Verdict::Forward(Box::new(Question {
            metadata: message.metadata,
            query: query.clone(),
            edns,
        }));
    };
    response.metadata.authoritative = true;
    if records.is_none() {
        response.metadata.response_code = ResponseCode::NXDomain;
    }
    response.add_answers(records.unwrap_or_default());
    if response.answers.is_empty() {
        response.add_authority(zone.soa());
    }
    finish(response)
}

/// Looks a query up in the zone. Returns `None` if the name is outside of the zone, `Some(None)` if
/// it is inside but does not exist, and otherwise its records, of which there may be none.
fn local_records(query: &Query, zone: &Zone) -> Option<Option<Vec<Record>>> {
    if zone.internal.zone_of(query.name()) {
        return Some(zone.forward_records(query));
    }
    let range = query.name().parse_arpa_name().ok()?;
    if !is_private(range.addr()) {
        return None;
    }
    // A partial reverse name exists only if a guest's address lies below it.
    if range.prefix_len() < range.max_prefix_len() {
        let first = zone.pointers.get_next(&range.network());
        let has_guest_below = first.is_some_and(|(address, _)| range.contains(address));
        return Some(has_guest_below.then(Vec::new));
    }
    Some(zone.pointer_records(query, range.addr()))
}

/// Addresses whose reverse zones are served locally (RFC 6303).
fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            // The shared address space of carrier-grade NAT is 100.64.0.0/10.
            let shared = address.octets()[0] == 100 && address.octets()[1] & 0xc0 == 64;
            address.is_private() || address.is_link_local() || shared
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    }
}

fn response(metadata: &Metadata, query: &Query, recursive: bool) -> Message {
    let mut message = Message::new(metadata.id, MessageType::Response, metadata.op_code);
    message.metadata = Metadata::response_from_request(metadata);
    message.metadata.recursion_available = recursive;
    message.add_query(query.clone());
    message
}

fn encode(mut message: Message, edns: bool) -> Vec<u8> {
    if edns {
        let mut options = Edns::new();
        options.set_max_payload(PAYLOAD_BYTES);
        message.set_edns(options);
    }
    // Two addresses at most: far below any limit.
    message.to_vec().unwrap_or_default()
}

#[cfg(test)]
mod test;
