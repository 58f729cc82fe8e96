//! Reads and creates the conntrack entries of the calling thread's network namespace, so that a
//! guest's connections can follow it to another host. Without its entry, a flow would count as
//! started by whichever side sends first, and the security groups might drop it.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use nube_types::net::PROXY;
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use serde::{Deserialize, Serialize};

// From linux/netfilter/nfnetlink_conntrack.h.
const NEW: u16 = 0x100;
const GET: u16 = 0x101;
const DELETE: u16 = 0x102;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const PROTOINFO: u16 = 4;
const NAT_SOURCE: u16 = 6;
const TIMEOUT: u16 = 7;
const NAT_DESTINATION: u16 = 13;
const NESTED: u16 = 0x8000;
// These attributes are nested in `ORIGINAL` and `REPLY`.
const TUPLE_ADDRESSES: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
const PROTOCOL_NUMBER: u16 = 1;
const SOURCE: EndAttributes = EndAttributes {
    ipv4: 1,
    ipv6: 3,
    port: 2,
};
const DESTINATION: EndAttributes = EndAttributes {
    ipv4: 2,
    ipv6: 4,
    port: 3,
};
// These are nested in `PROTOINFO`.
const PROTOINFO_TCP: u16 = 1;
const TCP_STATE: u16 = 1;
const TCP_FLAGS_ORIGINAL: u16 = 4;
const TCP_FLAGS_REPLY: u16 = 5;
// These are nested in `NAT_SOURCE` and `NAT_DESTINATION`.
const NAT_ADDRESS_MIN: u16 = 1;
const NAT_PORTS: u16 = 3;
const NAT_PORT_MIN: u16 = 1;
const NAT_PORT_MAX: u16 = 2;
/// The two upper bits of an attribute's type are flags.
const ATTRIBUTE_TYPE_MASK: u16 = 0x3fff;
/// An attribute starts with its length and its type, of two bytes each.
const ATTRIBUTE_HEADER_BYTES: usize = 4;
/// The sizes of `struct nlmsghdr` and of the `struct nfgenmsg` after it.
const NETLINK_HEADER_BYTES: usize = 16;
const NETFILTER_HEADER_BYTES: usize = 4;
/// The flag that turns off window tracking, and its mask. The new host has seen no handshake.
const BE_LIBERAL: [u8; 2] = [8, 8];
pub const TCP: u8 = 6;
pub const UDP: u8 = 17;

/// The attribute types of one end of a tuple.
#[derive(Clone, Copy)]
struct EndAttributes {
    ipv4: u16,
    ipv6: u16,
    port: u16,
}

/// An address and a port.
pub type End = (IpAddr, u16);
/// A protocol, a source and a destination.
pub type Tuple = (u8, [End; 2]);

/// A TCP or UDP flow. Each direction is its source and its destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    pub protocol: u8,
    pub original: [End; 2],
    pub reply: [End; 2],
    timeout_s: u32,
    tcp_state: Option<u8>,
}

/// Iterates over the types and values of netlink attributes, which are aligned to four bytes.
fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let &[a, b, c, d] = bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = bytes.get(ATTRIBUTE_HEADER_BYTES..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & ATTRIBUTE_TYPE_MASK, value))
    })
}

/// The value at a path of nested attributes.
fn find<'a>(bytes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    let child = |bytes, wanted: &u16| {
        let (_, value) = attributes(bytes).find(|(kind, _)| kind == wanted)?;
        Some(value)
    };
    path.iter().try_fold(bytes, child)
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len() + ATTRIBUTE_HEADER_BYTES).unwrap_or(u16::MAX);
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn nest(kind: u16, children: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &children.concat())
}

impl Flow {
    #[cfg(test)]
    pub fn example(protocol: u8, original: [&str; 2], reply: [&str; 2]) -> Self {
        let end = |text: &str| {
            let end: std::net::SocketAddr = text.parse().expect("an address");
            (end.ip(), end.port())
        };
        Self {
            protocol,
            original: original.map(end),
            reply: reply.map(end),
            timeout_s: 0,
            tcp_state: (protocol == TCP).then_some(3),
        }
    }

    /// Returns `None` unless the attributes describe a TCP or UDP flow.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let end = |direction, kinds: EndAttributes| {
            let v4 = find(bytes, &[direction, TUPLE_ADDRESSES, kinds.ipv4])
                .and_then(|value| <[u8; 4]>::try_from(value).ok());
            let v6 = || {
                <[u8; 16]>::try_from(find(bytes, &[direction, TUPLE_ADDRESSES, kinds.ipv6])?).ok()
            };
            let address = v4.map(IpAddr::from).or_else(|| v6().map(IpAddr::from))?;
            let port = find(bytes, &[direction, TUPLE_PROTOCOL, kinds.port])?.first_chunk()?;
            Some((address, u16::from_be_bytes(*port)))
        };
        Some(Self {
            protocol: *find(bytes, &[ORIGINAL, TUPLE_PROTOCOL, PROTOCOL_NUMBER])?
                .first()
                .filter(|protocol| [TCP, UDP].contains(protocol))?,
            original: [end(ORIGINAL, SOURCE)?, end(ORIGINAL, DESTINATION)?],
            reply: [end(REPLY, SOURCE)?, end(REPLY, DESTINATION)?],
            timeout_s: u32::from_be_bytes(*find(bytes, &[TIMEOUT])?.first_chunk()?),
            tcp_state: find(bytes, &[PROTOINFO, PROTOINFO_TCP, TCP_STATE])
                .and_then(|value| value.first().copied()),
        })
    }

    /// Whether a guest with these addresses is one of its ends, and it can continue elsewhere. A
    /// flow that is masqueraded to a link-local uplink leaves with its host's own address.
    pub fn follows(&self, addresses: &[IpAddr]) -> bool {
        let [(source, _), _] = self.original;
        let [(new_destination, _), (new_source, _)] = self.reply;
        let is_masqueraded = matches!(new_source, IpAddr::V4(address) if address.is_link_local() && !PROXY.has(address));
        let ends = [source, new_destination];
        !is_masqueraded && ends.iter().any(|end| addresses.contains(end))
    }

    /// Returns whether its destination has been translated.
    pub fn is_redirected(&self) -> bool {
        let [_, (destination, _)] = self.original;
        let [(new_destination, _), _] = self.reply;
        destination != new_destination
    }

    /// Returns the flow as the guest's next host sees it. A flow to an exposed port, from the proxy
    /// or to one of `balancers` stays translated on the host where it has entered.
    pub fn past_its_edge(mut self, balancers: &[IpAddr]) -> Self {
        let [(source, _), (destination, _)] = self.original;
        let is_exposed = matches!(destination, IpAddr::V4(address) if address.is_link_local());
        let is_proxied = matches!(source, IpAddr::V4(address) if PROXY.has(address));
        if is_exposed || is_proxied || balancers.contains(&destination) {
            self.original = [self.reply[1], self.reply[0]];
        }
        self
    }

    /// Encodes one direction of a flow as the attribute `kind`.
    fn tuple(protocol: u8, kind: u16, ends: [End; 2]) -> Vec<u8> {
        let [(source, source_port), (destination, destination_port)] = ends;
        let address = |kinds: EndAttributes, address| match address {
            IpAddr::V4(address) => attribute(kinds.ipv4, &address.octets()),
            IpAddr::V6(address) => attribute(kinds.ipv6, &address.octets()),
        };
        let ports = [
            attribute(PROTOCOL_NUMBER, &[protocol]),
            attribute(SOURCE.port, &source_port.to_be_bytes()),
            attribute(DESTINATION.port, &destination_port.to_be_bytes()),
        ];
        let addresses = [address(SOURCE, source), address(DESTINATION, destination)];
        nest(
            kind,
            &[
                nest(TUPLE_ADDRESSES, &addresses),
                nest(TUPLE_PROTOCOL, &ports),
            ],
        )
    }

    /// The attributes that may also be set on an existing entry.
    fn common(&self) -> Vec<u8> {
        let mut bytes = Self::tuple(self.protocol, ORIGINAL, self.original);
        bytes.extend(attribute(TIMEOUT, &self.timeout_s.to_be_bytes()));
        if let Some(state) = self.tcp_state {
            let tcp = [
                attribute(TCP_STATE, &[state]),
                attribute(TCP_FLAGS_ORIGINAL, &BE_LIBERAL),
                attribute(TCP_FLAGS_REPLY, &BE_LIBERAL),
            ];
            bytes.extend(nest(PROTOINFO, &[nest(PROTOINFO_TCP, &tcp)]));
        }
        bytes
    }

    /// Encodes the untranslated reply tuple and the NAT of a new entry, from which the kernel
    /// derives the real reply tuple. Only IPv4 is translated.
    fn translations(&self) -> Vec<u8> {
        let [source, destination] = self.original;
        let mut bytes = Self::tuple(self.protocol, REPLY, [destination, source]);
        let pairs = [
            (NAT_SOURCE, source, self.reply[1]),
            (NAT_DESTINATION, destination, self.reply[0]),
        ];
        for (kind, before, after) in pairs {
            if before != after
                && let (IpAddr::V4(address), port) = after
            {
                // The range of ports has the same minimum and maximum.
                let ports =
                    [NAT_PORT_MIN, NAT_PORT_MAX].map(|bound| attribute(bound, &port.to_be_bytes()));
                bytes.extend(nest(
                    kind,
                    &[
                        attribute(NAT_ADDRESS_MIN, &address.octets()),
                        nest(NAT_PORTS, &ports),
                    ],
                ));
            }
        }
        bytes
    }
}

struct Socket(OwnedFd);

impl Socket {
    fn open() -> io::Result<Self> {
        let family = AddressFamily::NETLINK;
        let protocol = Some(netlink::NETFILTER);
        let socket =
            rustix::net::socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol);
        Ok(Self(socket?))
    }

    /// Sends a request, and calls `on_message` with the attributes of each reply before the last.
    fn request(
        &self,
        (kind, flags, family): (u16, i32, i32),
        body: &[u8],
        mut on_message: impl FnMut(&[u8]),
    ) -> Result<(), Errno> {
        let length = (NETLINK_HEADER_BYTES + NETFILTER_HEADER_BYTES + body.len()) as u32;
        let flags = (flags | libc::NLM_F_REQUEST) as u16;
        let head = [
            &length.to_ne_bytes()[..],
            &kind.to_ne_bytes(),
            &flags.to_ne_bytes(),
            // The sequence number and the port ID are not used.
            &[0; 8],
        ];
        let message = [&head.concat()[..], &[family as u8, 0, 0, 0], body].concat();
        rustix::net::send(&self.0, &message, SendFlags::empty())?;
        let mut buffer = vec![0; 64 << 10];
        loop {
            let (count, _) = rustix::net::recv(&self.0, &mut buffer[..], RecvFlags::empty())?;
            let mut rest = &buffer[..count];
            while let Some(&[a, b, c, d, e, f]) = rest.first_chunk() {
                let length = u32::from_ne_bytes([a, b, c, d]) as usize;
                let message_type = i32::from(u16::from_ne_bytes([e, f]));
                let body = rest.get(NETLINK_HEADER_BYTES..length).ok_or(Errno::PROTO)?;
                // The last reply starts with an error code, and others with a `struct nfgenmsg`.
                let (code, attributes) = body.split_first_chunk().ok_or(Errno::PROTO)?;
                match (message_type, i32::from_ne_bytes(*code)) {
                    (libc::NLMSG_DONE | libc::NLMSG_ERROR, 0) => return Ok(()),
                    (libc::NLMSG_DONE | libc::NLMSG_ERROR, code) => {
                        return Err(Errno::from_raw_os_error(-code));
                    }
                    _ => on_message(attributes),
                }
                rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

fn family(address: IpAddr) -> i32 {
    if address.is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    }
}

/// Returns the value of the first flow that its source has opened. Each is looked up by itself,
/// because a dump walks the whole host's table.
pub fn first_opened<T>(candidates: impl IntoIterator<Item = (Tuple, T)>) -> io::Result<Option<T>> {
    let socket = Socket::open()?;
    for ((protocol, ends), value) in candidates {
        let request = (GET, libc::NLM_F_ACK, family(ends[0].0));
        let mut original = None;
        // The kernel finds an entry by either of its directions.
        let answer = socket.request(
            request,
            &Flow::tuple(protocol, ORIGINAL, ends),
            |attributes| {
                original = Flow::parse(attributes).map(|flow| flow.original);
            },
        );
        match answer {
            Ok(()) if original == Some(ends) => return Ok(Some(value)),
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(None)
}

pub fn read() -> io::Result<Vec<Flow>> {
    let mut flows = Vec::new();
    let request = (GET, libc::NLM_F_DUMP, libc::AF_UNSPEC);
    Socket::open()?.request(request, &[], |attributes| {
        flows.extend(Flow::parse(attributes))
    })?;
    Ok(flows)
}

/// Deletes flows. The kernel translates a flow once, and keeps it for as long as packets come.
pub fn forget(is_stale: impl Fn(&Flow) -> bool) -> io::Result<()> {
    let socket = Socket::open()?;
    for flow in read()?.into_iter().filter(is_stale) {
        let request = (DELETE, libc::NLM_F_ACK, family(flow.original[0].0));
        let tuple = Flow::tuple(flow.protocol, ORIGINAL, flow.original);
        match socket.request(request, &tuple, |_| {}) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Creates the entries, or updates those that exist. Returns the number that the kernel refused.
pub fn restore(flows: &[Flow]) -> io::Result<usize> {
    let socket = Socket::open()?;
    let put = |flow: &&Flow| {
        let family = family(flow.original[0].0);
        let send = |flags, body: &[u8]| {
            socket.request((NEW, flags | libc::NLM_F_ACK, family), body, |_| {})
        };
        // Try an update first, because only a new entry may have translations.
        match send(0, &flow.common()) {
            Err(Errno::NOENT) => send(
                libc::NLM_F_CREATE,
                &[flow.common(), flow.translations()].concat(),
            ),
            updated => updated,
        }
    };
    Ok(flows.iter().filter(|flow| put(flow).is_err()).count())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    #[ignore = "tests/run"]
    fn the_kernel_returns_the_flows_that_were_restored_and_who_opened_them() {
        let mut flows = vec![
            Flow::example(
                TCP,
                ["10.0.0.5:4000", "10.0.0.6:22"],
                ["10.0.0.6:22", "10.0.0.5:4000"],
            ),
            Flow::example(
                TCP,
                ["192.0.2.1:4001", "198.51.100.7:80"],
                ["10.0.0.6:8080", "192.0.2.1:4001"],
            ),
            Flow::example(
                UDP,
                ["10.0.0.6:4002", "192.0.2.1:53"],
                ["192.0.2.1:53", "198.51.100.7:4002"],
            ),
            Flow::example(
                TCP,
                ["[fd00::5]:4003", "[fd00::6]:22"],
                ["[fd00::6]:22", "[fd00::5]:4003"],
            ),
        ];
        let fresh: Vec<Flow> = flows
            .iter()
            .map(|flow| Flow {
                timeout_s: 100,
                ..flow.clone()
            })
            .collect();
        let in_namespace = std::thread::spawn(move || {
            // SAFETY: only the network namespace of this new thread changes.
            unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNET) }?;
            assert_eq!(first_opened([((TCP, fresh[0].original), "unknown")])?, None);
            let refused = restore(&fresh)? + restore(&fresh)?;
            for flow in &fresh {
                let both = [
                    ((flow.protocol, flow.reply), "server"),
                    ((flow.protocol, flow.original), "client"),
                ];
                assert_eq!(first_opened(both)?, Some("client"));
            }
            io::Result::Ok((refused, read()?))
        });
        let (refused, mut restored) = in_namespace.join().expect("no panic").expect("conntrack");
        restored.iter_mut().for_each(|flow| flow.timeout_s = 0);
        restored.sort_by_key(|flow| flow.original);
        flows.sort_by_key(|flow| flow.original);
        assert_eq!((refused, restored), (0, flows));
    }
}
