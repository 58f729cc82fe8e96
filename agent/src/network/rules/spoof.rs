//! Anti-spoofing rules: a guest may send only from its own addresses, plus DHCP and neighbour
//! discovery. Each port has its own chain, which is replaced only when the port changes. Drops are
//! counted by reason.

use std::net::{Ipv4Addr, Ipv6Addr};

use nube_types::net::GATEWAY_V6;

use crate::host::nft::frames::Header::{Link, Network, Transport};
use crate::host::nft::frames::{Frames, Question, carries, holds, not, protocol};

/// The table of all ports of a network, in the family `netdev`.
pub const TABLE: &str = "nube_ports";
/// Drop reasons, as they appear in the rules' comments.
#[cfg(test)]
pub const REASONS: [&str; 9] = [
    "mac",
    "arp",
    "ip4",
    "ip6",
    "nd",
    "ra",
    "dhcp",
    "vlan",
    "ethertype",
];

const IP4: u16 = 0x0800;
const ARP: u16 = 0x0806;
const IP6: u16 = 0x86dd;
const UDP: u8 = 17;
const ICMP6: u8 = 58;
/// The upper half of link-local addresses.
const LINK_LOCAL: [u8; 8] = [0xfe, 0x80, 0, 0, 0, 0, 0, 0];
/// All servers and relays of DHCPv6 on the link.
const DHCP6_SERVERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2);

/// The only source addresses that a guest may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardedPort {
    pub mac: [u8; 6],
    pub address: Ipv4Addr,
    /// Link-local addresses are allowed too.
    pub address_v6: Option<Ipv6Addr>,
}

pub fn frames(port: &GuardedPort) -> Frames {
    let mut frames = Frames::default();
    // The kernel strips the VLAN tag before it reports the protocol, so match the raw bytes.
    for tag in [[0x81, 0x00], [0x88, 0xa8]] {
        frames.refuse("vlan", [holds(Link, 12, &tag)]);
    }
    frames.refuse("mac", [not(holds(Link, 6, &port.mac))]);
    ip4(&mut frames, port);
    arp(&mut frames, port);
    frames.refuse("ethertype", [not(protocol(IP6))]);
    ip6(&mut frames, port);
    frames
}

fn ip4(frames: &mut Frames, port: &GuardedPort) {
    let from = |address: Ipv4Addr| [protocol(IP4), holds(Network, 12, &address.octets())];
    let server = [protocol(IP4), carries(UDP), holds(Transport, 0, &[0, 67])];
    frames.refuse("dhcp", server);
    frames.accept(from(port.address));
    let asks = [
        holds(Network, 16, &Ipv4Addr::BROADCAST.octets()),
        carries(UDP),
        holds(Transport, 0, &[0, 68, 0, 67]),
    ];
    frames.accept(from(Ipv4Addr::UNSPECIFIED).into_iter().chain(asks));
    frames.refuse("ip4", [protocol(IP4)]);
}

fn arp(frames: &mut Frames, port: &GuardedPort) {
    // ARP probes come from 0.0.0.0.
    for address in [port.address, Ipv4Addr::UNSPECIFIED] {
        frames.accept([
            protocol(ARP),
            holds(Network, 8, &port.mac),
            holds(Network, 14, &address.octets()),
        ]);
    }
    frames.refuse("arp", [protocol(ARP)]);
}

/// Only IPv6 frames get this far.
fn ip6(frames: &mut Frames, port: &GuardedPort) {
    let from = |address: &[u8]| holds(Network, 8, address);
    frames.refuse("dhcp", [carries(UDP), holds(Transport, 0, &[0x02, 0x23])]);
    if let Some(own) = port.address_v6 {
        // Most frames end here.
        frames.accept([not(carries(ICMP6)), from(&own.octets())]);
    }
    // Router advertisements and redirects.
    for kind in [134, 137] {
        frames.refuse("ra", message(kind));
    }
    neighbours(frames, port);
    if let Some(own) = port.address_v6 {
        frames.accept([from(&own.octets())]);
    }
    for server in [GATEWAY_V6, DHCP6_SERVERS] {
        frames.accept([
            from(&LINK_LOCAL),
            holds(Network, 24, &server.octets()),
            carries(UDP),
            holds(Transport, 0, &[0x02, 0x22, 0x02, 0x23]),
        ]);
    }
    // Every guest sends MLD messages. Drop them without counting.
    for kind in [130, 131, 132, 143] {
        frames.ignore(message(kind));
    }
    frames.refuse("ip6", []);
}

/// Solicitations and advertisements about the guest's own addresses.
fn neighbours(frames: &mut Frames, port: &GuardedPort) {
    let from = |address: &[u8]| holds(Network, 8, address);
    let about = |address: &[u8]| holds(Transport, 8, address);
    let anonymous = Ipv6Addr::UNSPECIFIED.octets();
    frames.refuse("nd", [from(&GATEWAY_V6.octets())]);
    let gateway = || about(&GATEWAY_V6.octets());
    frames.refuse("nd", message(136).into_iter().chain([gateway()]));
    // No duplicate address detection for the gateway's address.
    let takes = [from(&anonymous), gateway()];
    frames.refuse("nd", message(135).into_iter().chain(takes));
    let own = port.address_v6.map(|address| address.octets());
    let own: Vec<&[u8]> = own.iter().map(<[u8; 16]>::as_slice).collect();
    let sources = || own.iter().copied().chain([LINK_LOCAL.as_slice()]);
    for kind in [133, 135] {
        for source in sources().chain([anonymous.as_slice()]) {
            frames.accept(message(kind).into_iter().chain([from(source)]));
        }
    }
    // An advertisement names the guest's MAC as the target's.
    let option = [&[2, 1], port.mac.as_slice()].concat();
    for source in sources() {
        for target in sources() {
            let parts = [from(source), about(target), holds(Transport, 24, &option)];
            frames.accept(message(136).into_iter().chain(parts));
        }
    }
    for kind in [133, 135, 136] {
        frames.refuse("nd", message(kind));
    }
}

/// Whether the packet is this message of ICMPv6.
fn message(kind: u8) -> [Question; 2] {
    [carries(ICMP6), holds(Transport, 0, &[kind])]
}
