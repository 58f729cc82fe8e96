//! ARP and neighbour discovery messages that the kernel does not send for proxied addresses.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

const ARP: u16 = 0x0806;
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
/// The sender's MAC and IPv4 address in an Ethernet frame with an ARP message.
const ARP_SENDER: std::ops::Range<usize> = 22..32;
const BROADCAST_MAC: [u8; 6] = [0xff; 6];
/// The Ethernet address of the multicast group `ff02::1`.
const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
const ICMP_V6: u8 = 58;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
const OVERRIDE_FLAG: u8 = 0x20;
/// The size of an advertisement with one option.
const ADVERTISEMENT_BYTES: u8 = 32;
/// The type of the option with the target's MAC, and its length in units of eight bytes.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
/// Receivers drop neighbour discovery messages with any other hop limit.
const HOP_LIMIT: u8 = 255;
/// Each round of probes waits this long.
const ANSWER_WAIT: Duration = Duration::from_millis(150);
const ROUNDS: usize = 3;

/// An Ethernet interface.
#[derive(Debug, Clone, Copy)]
pub struct Wire {
    pub index: u32,
    pub mac: [u8; 6],
}

impl Wire {
    /// Opens a socket that receives ARP and sends any frame.
    fn open(self) -> io::Result<Socket> {
        let socket = Socket::new(Domain::PACKET, Type::RAW, None)?;
        // SAFETY: all bytes zero is a value of this plain struct.
        let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = ARP.to_be();
        address.sll_ifindex = i32::try_from(self.index).map_err(io::Error::other)?;
        let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
        // SAFETY: the address outlives the call and has this length.
        match unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) } {
            0 => Ok(socket),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Returns a broadcast frame with an ARP message.
    fn arp(self, operation: u8, from: Ipv4Addr, about: Ipv4Addr) -> Vec<u8> {
        // The EtherType, the types of Ethernet and IPv4, their address lengths, and the operation.
        let head = [0x08, 0x06, 0, 1, 8, 0, 6, 4, 0, operation];
        [
            &BROADCAST_MAC[..],
            &self.mac,
            &head,
            &self.mac,
            &from.octets(),
            &BROADCAST_MAC,
            &about.octets(),
        ]
        .concat()
    }

    /// Returns an unsolicited advertisement to all nodes, with the override flag.
    fn advertisement(self, address: Ipv6Addr) -> Vec<u8> {
        let ends = [address, Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1)]
            .map(|address| address.octets())
            .concat();
        let mut body = [
            &[NEIGHBOUR_ADVERTISEMENT, 0, 0, 0, OVERRIDE_FLAG, 0, 0, 0][..],
            &address.octets(),
            &TARGET_MAC_OPTION,
            &self.mac,
        ]
        .concat();
        // The checksum also covers both addresses, the length and the protocol.
        let sum = checksum(&[&ends[..], &[0, ADVERTISEMENT_BYTES, 0, ICMP_V6], &body].concat());
        body[2..4].copy_from_slice(&sum);
        // The EtherType of IPv6, and the IPv6 header up to its addresses.
        let head = [
            0x86,
            0xdd,
            0x60,
            0,
            0,
            0,
            0,
            ADVERTISEMENT_BYTES,
            ICMP_V6,
            HOP_LIMIT,
        ];
        [&ALL_NODES_MAC[..], &self.mac, &head, &ends, &body].concat()
    }

    /// Tells the neighbours that these addresses are here now.
    pub fn announce(self, addresses: &[IpAddr]) -> io::Result<()> {
        let socket = self.open()?;
        let mut frames = addresses.iter().flat_map(|address| match *address {
            // Some hosts accept only a request, and some only a reply.
            IpAddr::V4(address) => vec![
                self.arp(ARP_REQUEST, address, address),
                self.arp(ARP_REPLY, address, address),
            ],
            IpAddr::V6(address) => vec![self.advertisement(address)],
        });
        match frames.try_for_each(|frame| socket.send(&frame).map(drop)) {
            // A device that is down has no neighbours to update.
            Err(error) if error.raw_os_error() == Some(libc::ENETDOWN) => Ok(()),
            sent => sent,
        }
    }

    /// Returns the MAC of each of these addresses that is in use (RFC 5227). It blocks for 450 ms.
    pub fn probe(self, addresses: &[u32]) -> io::Result<BTreeMap<u32, [u8; 6]>> {
        let socket = self.open()?;
        let mut owners = BTreeMap::new();
        for _ in 0..ROUNDS {
            for address in addresses {
                socket.send(&self.arp(ARP_REQUEST, Ipv4Addr::UNSPECIFIED, (*address).into()))?;
            }
            receive(&socket, ANSWER_WAIT, |frame| {
                if let Some(&[a, b, c, d, e, f, w, x, y, z]) = frame.get(ARP_SENDER) {
                    owners.insert(u32::from_be_bytes([w, x, y, z]), [a, b, c, d, e, f]);
                }
                false
            })?;
        }
        owners.retain(|address, _| addresses.contains(address));
        Ok(owners)
    }
}

/// Passes the start of each packet to `is_last`. Returns whether that accepted one within `wait`.
pub fn receive(
    mut socket: &Socket,
    wait: Duration,
    mut is_last: impl FnMut(&[u8]) -> bool,
) -> io::Result<bool> {
    let begun = Instant::now();
    let mut buffer = [0; 128];
    while let Some(left) = wait.checked_sub(begun.elapsed()) {
        // A timeout of zero would mean no timeout.
        socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        match socket.read(&mut buffer) {
            Ok(count) if is_last(&buffer[..count]) => return Ok(true),
            Err(error)
                if !matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) =>
            {
                return Err(error);
            }
            _ => {}
        }
    }
    Ok(false)
}

/// The internet checksum (RFC 1071) of an even number of bytes.
pub fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes
        .as_chunks()
        .0
        .iter()
        .map(|pair| u16::from_be_bytes(*pair));
    let sum = words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}
