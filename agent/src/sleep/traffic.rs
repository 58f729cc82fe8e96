//! Which frames on an instance's port count as use. Those for the guest have passed its security
//! groups. Those from it have not, so only an open flow's count.

use std::net::{IpAddr, Ipv4Addr};

use nube_types::net::{METADATA, METADATA_V6, RESOLVER};
use nube_types::sleep::Policy;

use crate::guest::PortSpec;
use crate::host::conntrack::{TCP, Tuple, UDP};

const ICMP: u8 = 1;
const ICMP_V6: u8 = 58;
const SYN: u8 = 2;
const RST: u8 = 4;
const ACK: u8 = 16;
/// Most guests ask for the time all day.
const NTP: u16 = 123;
const UDP_HEADER_BYTES: usize = 8;
/// Guests open their own connections from here on.
const EPHEMERAL: u16 = 32_768;

#[derive(Debug, PartialEq, Eq)]
pub struct Traffic {
    pub text: String,
    /// A bare acknowledgement or the end of a connection is worth no wake.
    pub wakes: bool,
    /// It seems to belong to a connection that the guest has opened.
    pub is_own: bool,
    /// It counts only if the guest has really opened this flow. It could also be an answer to a
    /// client that the policy excludes, or a datagram that the security groups drop.
    pub if_opened: Option<Tuple>,
}

fn bytes<const N: usize>(of: &[u8], at: usize) -> Option<[u8; N]> {
    of.get(at..)?.first_chunk().copied()
}

fn number(of: &[u8], at: usize) -> Option<u16> {
    bytes(of, at).map(u16::from_be_bytes)
}

/// The source and destination, the protocol, and the payload with its full length.
fn packet(frame: &[u8]) -> Option<([IpAddr; 2], u8, &[u8], usize)> {
    let ip = frame.get(14..)?;
    match number(frame, 12)? {
        // Only a first fragment has ports.
        0x0800 if number(ip, 6)? << 3 == 0 => {
            let header = usize::from(ip.first()? & 15) * 4;
            let length = usize::from(number(ip, 2)?).saturating_sub(header);
            Some((
                [bytes::<4>(ip, 12)?.into(), bytes::<4>(ip, 16)?.into()],
                *ip.get(9)?,
                ip.get(header..)?,
                length,
            ))
        }
        0x86dd => Some((
            [bytes::<16>(ip, 8)?.into(), bytes::<16>(ip, 24)?.into()],
            *ip.get(6)?,
            ip.get(40..)?,
            number(ip, 4)?.into(),
        )),
        _ => None,
    }
}

fn is_service(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(it) => [METADATA, RESOLVER].contains(&it),
        IpAddr::V6(it) => it == METADATA_V6 || it.is_unicast_link_local(),
    }
}

fn is_for_many(address: IpAddr) -> bool {
    address.is_multicast() || address == Ipv4Addr::BROADCAST
}

/// Clients may send from port 123 too. Modes 4 and 5 are a server's (RFC 5905).
fn is_ntp_answer(datagram: &[u8]) -> bool {
    datagram
        .get(UDP_HEADER_BYTES)
        .is_none_or(|first| matches!(first & 7, 4 | 5))
}

/// `None` if this Ethernet frame does not count. `is_checked` if health checks may run.
pub fn of(frame: &[u8], port: &PortSpec, policy: &Policy, is_checked: bool) -> Option<Traffic> {
    let ([from, to], protocol, payload, length) = packet(frame)?;
    let (mut ports, mut flags, mut has_data) = ([0; 2], 0, true);
    if matches!(protocol, TCP | UDP) {
        ports = [number(payload, 0)?, number(payload, 2)?];
    }
    if protocol == TCP {
        (flags, has_data) = (
            *payload.get(13)?,
            length > usize::from(payload.get(12)? >> 4) * 4,
        );
    }
    if !frame.starts_with(&port.mac) {
        let counts = match protocol {
            TCP => flags & (SYN | RST) == 0 && ports[0] >= EPHEMERAL,
            UDP => ports[1] != NTP && !is_for_many(to),
            _ => false,
        };
        let needs_proof = protocol == UDP || !policy.admits(to, ports[0]);
        let ends = [(from, ports[0]), (to, ports[1])];
        return (counts && !is_service(to) && to != port.gateway).then(|| Traffic {
            text: format!("its connection to {to}"),
            wakes: false,
            is_own: true,
            if_opened: needs_proof.then_some((protocol, ends)),
        });
    }
    let text = match (protocol, *payload.first()?) {
        // Health checks send no data. Tunnels come from there too, and a single host's balancers.
        (TCP, _) if from == port.gateway && !has_data && is_checked => return None,
        _ if from == port.gateway && protocol != TCP
            || is_service(from)
            || !policy.admits(from, ports[1]) =>
        {
            return None;
        }
        (UDP, _) if ports[0] == NTP && is_ntp_answer(payload) => return None,
        (TCP | UDP, _) => format!("traffic from {from} to port {}", ports[1]),
        (ICMP, 8) | (ICMP_V6, 128) => format!("a ping from {from}"),
        (ICMP | ICMP_V6, _) => return None,
        _ => format!("traffic from {from}"),
    };
    Some(Traffic {
        text,
        wakes: has_data || flags & SYN != 0,
        is_own: ports[1] >= EPHEMERAL && flags & (SYN | ACK) != SYN,
        if_opened: None,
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
        }
    }

    /// From port 123 to port 80 of the guest.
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
            let traffic = of(&sent, &port(), &policy, true).expect("it may count");
            assert_eq!(traffic.if_opened, expected);
        }
    }

    #[test]
    fn a_connection_or_its_data_wakes_and_background_traffic_does_not() {
        let wakes = |frame: &[u8], is_checked| {
            of(frame, &port(), &Policy::default(), is_checked).map(|it| it.wakes)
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
            let traffic = of(&datagram, &port(), &Policy::default(), true);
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
            let traffic = of(&sent, &port(), &Policy::default(), true);
            assert_eq!(
                traffic.is_some_and(|traffic| traffic.if_opened.is_some()),
                counts,
                "{to:?}"
            );
        }
    }
}
