//! Decides which frames on an instance's port count as use. Frames for the guest have passed its
//! security groups. Frames from it have not, so they count only as part of an open flow.

use std::net::{IpAddr, Ipv4Addr};

use nube_types::net::PROXY_WAKING;
use nube_types::net::{METADATA, METADATA_V6, RESOLVER};
use nube_types::sleep::Policy;

use crate::guest::PortSpec;
use crate::host::conntrack::{TCP, Tuple, UDP};

const ETHERNET_HEADER_BYTES: usize = 14;
const ETHERTYPE_OFFSET: usize = 12;
const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_IPV6: u16 = 0x86dd;
const IPV6_HEADER_BYTES: usize = 40;
const ECHO_REQUEST: u8 = 8;
const ECHO_REQUEST_V6: u8 = 128;
const ICMP: u8 = 1;
const ICMP_V6: u8 = 58;
const SYN: u8 = 2;
const RST: u8 = 4;
const ACK: u8 = 16;
/// Most guests ask for the time all day.
const NTP: u16 = 123;
const UDP_HEADER_BYTES: usize = 8;
/// Guests open their own connections from this port upwards.
const EPHEMERAL: u16 = 32_768;

/// A frame that counts as use of the instance.
#[derive(Debug, PartialEq, Eq)]
pub struct Traffic {
    /// The description that the owner sees.
    pub text: String,
    /// This is false for a bare acknowledgement or the end of a connection.
    pub wakes: bool,
    /// The frame seems to belong to a connection that the guest has opened.
    pub is_own: bool,
    /// The frame counts only if the guest has really opened this flow. It could also be an answer
    /// to a client that the policy excludes, or a datagram that the security groups drop.
    pub if_opened: Option<Tuple>,
    /// The ports and sequence numbers of a bare acknowledgement. A keepalive probe repeats them.
    pub acknowledgement: Option<[u8; 12]>,
}

struct Packet<'a> {
    from: IpAddr,
    to: IpAddr,
    protocol: u8,
    /// The part of the payload that was captured.
    payload: &'a [u8],
    /// The payload's full length, according to the IP header.
    payload_bytes: usize,
}

fn bytes_at<const N: usize>(data: &[u8], offset: usize) -> Option<[u8; N]> {
    data.get(offset..)?.first_chunk().copied()
}

fn u16_at(data: &[u8], offset: usize) -> Option<u16> {
    bytes_at(data, offset).map(u16::from_be_bytes)
}

fn parse_packet(frame: &[u8]) -> Option<Packet<'_>> {
    let ip = frame.get(ETHERNET_HEADER_BYTES..)?;
    match u16_at(frame, ETHERTYPE_OFFSET)? {
        // Only a first fragment has ports. The shift drops the three flags before the offset.
        ETHERTYPE_IPV4 if u16_at(ip, 6)? << 3 == 0 => {
            // The header's length is in the low four bits, in units of four bytes.
            let header_bytes = usize::from(ip.first()? & 15) * 4;
            let total_bytes = usize::from(u16_at(ip, 2)?);
            Some(Packet {
                from: bytes_at::<4>(ip, 12)?.into(),
                to: bytes_at::<4>(ip, 16)?.into(),
                protocol: *ip.get(9)?,
                payload: ip.get(header_bytes..)?,
                payload_bytes: total_bytes.saturating_sub(header_bytes),
            })
        }
        ETHERTYPE_IPV6 => Some(Packet {
            from: bytes_at::<16>(ip, 8)?.into(),
            to: bytes_at::<16>(ip, 24)?.into(),
            protocol: *ip.get(6)?,
            payload: ip.get(IPV6_HEADER_BYTES..)?,
            payload_bytes: u16_at(ip, 4)?.into(),
        }),
        _ => None,
    }
}

fn is_service(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => [METADATA, RESOLVER].contains(&address),
        IpAddr::V6(address) => address == METADATA_V6 || address.is_unicast_link_local(),
    }
}

fn is_multicast_or_broadcast(address: IpAddr) -> bool {
    address.is_multicast() || address == Ipv4Addr::BROADCAST
}

/// Clients may send from port 123 too. Modes 4 and 5 are a server's (RFC 5905).
fn is_ntp_answer(datagram: &[u8]) -> bool {
    datagram
        .get(UDP_HEADER_BYTES)
        .is_none_or(|first| matches!(first & 7, 4 | 5))
}

/// Returns `None` if this Ethernet frame does not count as use.
pub fn classify(
    frame: &[u8],
    port: &PortSpec,
    policy: &Policy,
    has_health_checks: bool,
) -> Option<Traffic> {
    let Packet {
        from,
        to,
        protocol,
        payload,
        payload_bytes,
    } = parse_packet(frame)?;
    let (from_port, to_port) = match protocol {
        TCP | UDP => (u16_at(payload, 0)?, u16_at(payload, 2)?),
        _ => (0, 0),
    };
    let mut flags = 0;
    let mut has_data = true;
    if protocol == TCP {
        // Byte 13 has the flags, and the high half of byte 12 the header's length in words.
        flags = *payload.get(13)?;
        let header_bytes = usize::from(payload.get(12)? >> 4) * 4;
        has_data = payload_bytes > header_bytes;
    }
    let is_for_guest = frame.starts_with(&port.mac);
    if !is_for_guest {
        // The guest's own frames never wake it, and count only on connections that it has opened.
        let counts = match protocol {
            TCP => flags & (SYN | RST) == 0 && from_port >= EPHEMERAL,
            UDP => to_port != NTP && !is_multicast_or_broadcast(to),
            _ => false,
        };
        let needs_proof = protocol == UDP || !policy.admits(to, from_port);
        let ends = [(from, from_port), (to, to_port)];
        return (counts && !is_service(to) && to != port.gateway).then(|| Traffic {
            text: format!("its connection to {to}"),
            wakes: false,
            is_own: true,
            if_opened: needs_proof.then_some((protocol, ends)),
            acknowledgement: None,
        });
    }
    let is_from_gateway = from == port.gateway;
    let is_from_host = (is_from_gateway && protocol != TCP) || is_service(from);
    // For ICMP, the payload's first byte is the message type.
    let text = match (protocol, *payload.first()?) {
        // Health checks send no data. Tunnels and a single host's balancers use that address too.
        (TCP, _) if is_from_gateway && !has_data && has_health_checks => return None,
        _ if is_from_host || !policy.admits(from, to_port) => return None,
        (UDP, _) if from_port == NTP && is_ntp_answer(payload) => return None,
        (TCP, _) if from == PROXY_WAKING => format!("a request by name to port {to_port}"),
        (TCP | UDP, _) => format!("traffic from {from} to port {to_port}"),
        (ICMP, ECHO_REQUEST) | (ICMP_V6, ECHO_REQUEST_V6) => format!("a ping from {from}"),
        (ICMP | ICMP_V6, _) => return None,
        _ => format!("traffic from {from}"),
    };
    Some(Traffic {
        text,
        wakes: has_data || flags & SYN != 0,
        is_own: to_port >= EPHEMERAL && flags & (SYN | ACK) != SYN,
        if_opened: None,
        acknowledgement: bytes_at(payload, 0).filter(|_| flags == ACK && !has_data),
    })
}

#[cfg(test)]
mod test {
    use super::*;

    const GATEWAY: [u8; 4] = [10, 0, 0, 1];
    const CLIENT: [u8; 4] = [192, 0, 2, 7];

    fn port() -> PortSpec {
        PortSpec {
            network: nube_types::NetworkId(1),
            network_number: 1,
            address: [10, 0, 0, 2].into(),
            prefix_length: 24,
            gateway: GATEWAY.into(),
            mac: [2; 6],
            mtu: 1370,
            address_v6: None,
            network_name: String::new(),
            is_eth0: false,
            is_confined: false,
        }
    }

    /// Returns a frame from port 123 to port 80 of the guest.
    fn frame(from: [u8; 4], protocol: u8, flags: u8, data_bytes: u8) -> Vec<u8> {
        let ip = [
            0x45,
            0,
            0,
            40 + data_bytes,
            0,
            0,
            0x40,
            0,
            64,
            protocol,
            0,
            0,
        ];
        let tcp = [0, 123, 0, 80, 0, 0, 0, 0, 0, 0, 0, 0, 0x50, flags];
        [&[2; 12][..], &[8, 0], &ip, &from, &[10, 0, 0, 2], &tcp].concat()
    }

    #[test]
    fn a_possible_answer_to_an_excluded_client_needs_proof() {
        let mut sent = frame([10, 0, 0, 2], TCP, ACK, 1);
        sent[..6].fill(4);
        sent[30..34].copy_from_slice(&CLIENT);
        sent[34..36].copy_from_slice(&EPHEMERAL.to_be_bytes());
        let ends: Tuple = (
            TCP,
            [(port().address.into(), EPHEMERAL), (CLIENT.into(), 80)],
        );
        for (number, source, expected) in [
            (EPHEMERAL, "192.0.2.0/24", None),
            (80, "192.0.2.0/24", Some(ends)),
            (EPHEMERAL, "10.0.0.0/24", Some(ends)),
        ] {
            let policy = Policy {
                ports: Some(vec![(number, number)]),
                sources: Some(vec![source.parse().expect("a range")]),
                ..Policy::default()
            };
            let traffic = classify(&sent, &port(), &policy, true).expect("it may count");
            assert_eq!(traffic.if_opened, expected);
        }
    }

    #[test]
    fn a_connection_or_its_data_wakes_and_background_traffic_does_not() {
        let wakes = |frame: &[u8], has_health_checks| {
            classify(frame, &port(), &Policy::default(), has_health_checks)
                .map(|traffic| traffic.wakes)
        };
        for (frame, expected) in [
            (frame(CLIENT, TCP, SYN, 0), Some(true)),
            (frame(CLIENT, TCP, ACK, 1), Some(true)),
            (frame(CLIENT, TCP, RST, 0), Some(false)),
            (frame(GATEWAY, TCP, SYN, 0), None),
            (frame(GATEWAY, TCP, ACK, 1), Some(true)),
            (frame(METADATA.octets(), TCP, ACK, 1), None),
        ] {
            assert_eq!(wakes(&frame, true), expected, "{frame:?}");
            assert!((0..frame.len()).all(|end| wakes(&frame[..end], true).is_none()));
        }
        assert_eq!(wakes(&frame(GATEWAY, TCP, SYN, 0), false), Some(true));
    }

    #[test]
    fn a_request_from_port_123_wakes_and_a_time_servers_answer_does_not() {
        for (first_byte, wakes) in [(0x23, Some(true)), (0x21, Some(true)), (0x24, None)] {
            let mut datagram = frame(CLIENT, UDP, 0, 1);
            datagram[34 + UDP_HEADER_BYTES] = first_byte;
            let traffic = classify(&datagram, &port(), &Policy::default(), true);
            assert_eq!(
                traffic.map(|traffic| traffic.wakes),
                wakes,
                "{first_byte:x}"
            );
        }
    }

    #[test]
    fn its_own_datagrams_count_except_to_services_and_time_servers() {
        for (to, to_port, counts) in [
            (CLIENT, 514, true),
            (CLIENT, NTP, false),
            (RESOLVER.octets(), 53, false),
            (GATEWAY, 67, false),
            ([224, 0, 0, 251], 5353, false),
        ] {
            let mut sent = frame([10, 0, 0, 2], UDP, 0, 1);
            sent[..6].fill(4);
            sent[30..34].copy_from_slice(&to);
            sent[36..38].copy_from_slice(&to_port.to_be_bytes());
            let traffic = classify(&sent, &port(), &Policy::default(), true);
            assert_eq!(
                traffic.is_some_and(|traffic| traffic.if_opened.is_some()),
                counts,
                "{to:?}"
            );
        }
    }
}
