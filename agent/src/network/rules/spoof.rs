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

// The offsets of fields in their headers.
const ETHERNET_SOURCE_AT: u32 = 6;
const ETHERNET_TYPE_AT: u32 = 12;
const IP4_SOURCE_AT: u32 = 12;
const IP4_DESTINATION_AT: u32 = 16;
const ARP_SENDER_MAC_AT: u32 = 8;
const ARP_SENDER_ADDRESS_AT: u32 = 14;
const IP6_SOURCE_AT: u32 = 8;
const IP6_DESTINATION_AT: u32 = 24;
const ND_TARGET_AT: u32 = 8;
const ND_OPTIONS_AT: u32 = 24;

// UDP ports as they appear in a header, where the source comes first and then the destination.
const DHCP_SERVER: [u8; 2] = 67_u16.to_be_bytes();
const DHCP_CLIENT: [u8; 2] = 68_u16.to_be_bytes();
const DHCP6_CLIENT: [u8; 2] = 546_u16.to_be_bytes();
const DHCP6_SERVER: [u8; 2] = 547_u16.to_be_bytes();

// ICMPv6 types.
const ROUTER_SOLICITATION: u8 = 133;
const ROUTER_ADVERTISEMENT: u8 = 134;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const REDIRECT: u8 = 137;
const MLD_TYPES: [u8; 4] = [130, 131, 132, 143];

/// The head of the option "target link-layer address": type 2, and a length of 8 bytes.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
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
    /// A confined guest may send only to this gateway, and to the metadata service.
    pub confined_to: Option<Ipv4Addr>,
}

/// Returns the port's rules. The first rule that matches a frame decides.
pub fn frames(port: &GuardedPort) -> Frames {
    let mut frames = Frames::default();
    // The kernel strips the VLAN tag before it reports the protocol, so match the raw bytes.
    for tag in [[0x81, 0x00], [0x88, 0xa8]] {
        frames.refuse("vlan", [holds(Link, ETHERNET_TYPE_AT, &tag)]);
    }
    frames.refuse("mac", [not(holds(Link, ETHERNET_SOURCE_AT, &port.mac))]);
    ip4(&mut frames, port);
    arp(&mut frames, port);
    frames.refuse("ethertype", [not(protocol(IP6))]);
    ip6(&mut frames, port);
    frames
}

fn ip4(frames: &mut Frames, port: &GuardedPort) {
    let from = |address: Ipv4Addr| {
        [
            protocol(IP4),
            holds(Network, IP4_SOURCE_AT, &address.octets()),
        ]
    };
    let from_dhcp_server = [
        protocol(IP4),
        carries(UDP),
        holds(Transport, 0, &DHCP_SERVER),
    ];
    frames.refuse("dhcp", from_dhcp_server);
    match port.confined_to {
        None => frames.accept(from(port.address)),
        Some(gateway) => {
            for destination in [gateway, nube_types::net::METADATA, Ipv4Addr::BROADCAST] {
                let to = holds(Network, IP4_DESTINATION_AT, &destination.octets());
                frames.accept(from(port.address).into_iter().chain([to]));
            }
        }
    }
    // A guest without an address may only broadcast DHCP requests.
    let dhcp_request = [
        holds(Network, IP4_DESTINATION_AT, &Ipv4Addr::BROADCAST.octets()),
        carries(UDP),
        holds(Transport, 0, &[DHCP_CLIENT, DHCP_SERVER].concat()),
    ];
    frames.accept(from(Ipv4Addr::UNSPECIFIED).into_iter().chain(dhcp_request));
    frames.refuse("ip4", [protocol(IP4)]);
}

fn arp(frames: &mut Frames, port: &GuardedPort) {
    // ARP probes come from 0.0.0.0.
    for address in [port.address, Ipv4Addr::UNSPECIFIED] {
        frames.accept([
            protocol(ARP),
            holds(Network, ARP_SENDER_MAC_AT, &port.mac),
            holds(Network, ARP_SENDER_ADDRESS_AT, &address.octets()),
        ]);
    }
    frames.refuse("arp", [protocol(ARP)]);
}

/// Only IPv6 frames get this far.
fn ip6(frames: &mut Frames, port: &GuardedPort) {
    let from = |address: &[u8]| holds(Network, IP6_SOURCE_AT, address);
    frames.refuse("dhcp", [carries(UDP), holds(Transport, 0, &DHCP6_SERVER)]);
    let routed = port.address_v6.filter(|_| port.confined_to.is_none());
    if let Some(address) = routed {
        // Most frames end here.
        frames.accept([not(carries(ICMP6)), from(&address.octets())]);
    }
    for kind in [ROUTER_ADVERTISEMENT, REDIRECT] {
        frames.refuse("ra", message(kind));
    }
    neighbours(frames, port);
    if let Some(address) = routed {
        frames.accept([from(&address.octets())]);
    }
    for server in [GATEWAY_V6, DHCP6_SERVERS] {
        frames.accept([
            from(&LINK_LOCAL),
            holds(Network, IP6_DESTINATION_AT, &server.octets()),
            carries(UDP),
            holds(Transport, 0, &[DHCP6_CLIENT, DHCP6_SERVER].concat()),
        ]);
    }
    // Every guest sends MLD messages. Drop them without counting.
    for kind in MLD_TYPES {
        frames.ignore(message(kind));
    }
    frames.refuse("ip6", []);
}

/// Solicitations and advertisements about the guest's own addresses.
fn neighbours(frames: &mut Frames, port: &GuardedPort) {
    let from = |address: &[u8]| holds(Network, IP6_SOURCE_AT, address);
    let about = |address: &[u8]| holds(Transport, ND_TARGET_AT, address);
    let unspecified = Ipv6Addr::UNSPECIFIED.octets();
    // The guest must not pose as the gateway.
    frames.refuse("nd", [from(&GATEWAY_V6.octets())]);
    let gateway = || about(&GATEWAY_V6.octets());
    frames.refuse(
        "nd",
        message(NEIGHBOUR_ADVERTISEMENT)
            .into_iter()
            .chain([gateway()]),
    );
    // No duplicate address detection for the gateway's address.
    let probes_gateway = [from(&unspecified), gateway()];
    frames.refuse(
        "nd",
        message(NEIGHBOUR_SOLICITATION)
            .into_iter()
            .chain(probes_gateway),
    );
    let routed = port.address_v6.map(|address| address.octets());
    let routed: Vec<&[u8]> = routed.iter().map(<[u8; 16]>::as_slice).collect();
    let sources = || routed.iter().copied().chain([LINK_LOCAL.as_slice()]);
    for kind in [ROUTER_SOLICITATION, NEIGHBOUR_SOLICITATION] {
        for source in sources().chain([unspecified.as_slice()]) {
            frames.accept(message(kind).into_iter().chain([from(source)]));
        }
    }
    // An advertisement names the guest's MAC as the target's.
    let option = [TARGET_MAC_OPTION.as_slice(), port.mac.as_slice()].concat();
    for source in sources() {
        for target in sources() {
            let parts = [
                from(source),
                about(target),
                holds(Transport, ND_OPTIONS_AT, &option),
            ];
            frames.accept(message(NEIGHBOUR_ADVERTISEMENT).into_iter().chain(parts));
        }
    }
    for kind in [
        ROUTER_SOLICITATION,
        NEIGHBOUR_SOLICITATION,
        NEIGHBOUR_ADVERTISEMENT,
    ] {
        frames.refuse("nd", message(kind));
    }
}

/// Whether the packet is this message of ICMPv6.
fn message(kind: u8) -> [Question; 2] {
    [carries(ICMP6), holds(Transport, 0, &[kind])]
}
