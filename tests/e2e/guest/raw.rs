//! Sends and receives Ethernet frames through a packet socket.

use super::*;
use std::ffi::{CString, c_int, c_void};

const AF_PACKET: c_int = 17;
const SOCK_RAW: c_int = 3;
const ALL: u16 = 0x0003;
const OUTGOING: u8 = 4;

#[repr(C)]
#[derive(Default)]
struct LinkAddress {
    family: u16,
    protocol: u16,
    index: c_int,
    hardware: u16,
    kind: u8,
    length: u8,
    address: [u8; 8],
}

unsafe extern "C" {
    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int;
    fn bind(socket: c_int, address: *const LinkAddress, length: u32) -> c_int;
    fn sendto(
        socket: c_int,
        bytes: *const c_void,
        length: usize,
        flags: c_int,
        address: *const LinkAddress,
        address_length: u32,
    ) -> isize;
    fn recvfrom(
        socket: c_int,
        bytes: *mut c_void,
        length: usize,
        flags: c_int,
        address: *mut LinkAddress,
        address_length: *mut u32,
    ) -> isize;
    fn if_nametoindex(name: *const std::ffi::c_char) -> u32;
}

const LENGTH: u32 = size_of::<LinkAddress>() as u32;

fn open(link: &str) -> (c_int, LinkAddress) {
    let name = CString::new(link).expect("a name");
    // SAFETY: the name ends with a zero byte.
    let index = unsafe { if_nametoindex(name.as_ptr()) };
    assert!(index > 0, "no link {link}");
    // SAFETY: the call takes no pointers.
    let socket = unsafe { socket(AF_PACKET, SOCK_RAW, ALL.to_be().into()) };
    assert!(socket >= 0, "{}", std::io::Error::last_os_error());
    let address = LinkAddress {
        family: AF_PACKET as u16,
        protocol: ALL.to_be(),
        index: index as c_int,
        ..LinkAddress::default()
    };
    // SAFETY: the address lives as long as the call.
    let bound = unsafe { bind(socket, &address, LENGTH) };
    assert!(bound == 0, "{}", std::io::Error::last_os_error());
    (socket, address)
}

pub fn listen(link: &str, texts: &[&str]) {
    const DONTWAIT: c_int = 0x40;
    let (socket, _) = open(link);
    println!("listening");
    let input = std::thread::spawn(|| std::io::stdin().lines().count());
    let mut unheard = texts.to_vec();
    let mut frame = [0_u8; 2048];
    loop {
        // Read before the socket, so that every frame that came earlier is seen.
        let is_over = input.is_finished();
        let mut from = LinkAddress::default();
        let mut length = LENGTH;
        // SAFETY: both buffers live as long as the call, with their lengths.
        let got = unsafe {
            let bytes = frame.as_mut_ptr().cast();
            recvfrom(socket, bytes, frame.len(), DONTWAIT, &mut from, &mut length)
        };
        if got <= 0 && is_over {
            return;
        } else if got <= 0 {
            std::thread::sleep(Duration::from_millis(2));
        } else if from.kind != OUTGOING {
            unheard.retain(|text| {
                let mut parts = frame[..got as usize].windows(text.len());
                let is_heard = parts.any(|part| part == text.as_bytes());
                if is_heard {
                    println!("{text}");
                }
                !is_heard
            });
        }
    }
}

struct Own {
    mac: [u8; 6],
    ip: Ipv4Addr,
}

fn own(link: &str) -> Own {
    let text = std::fs::read_to_string(format!("/sys/class/net/{link}/address"));
    let text = text.expect("a MAC");
    let mut mac = [0; 6];
    for (byte, part) in mac.iter_mut().zip(text.trim().split(':')) {
        *byte = u8::from_str_radix(part, 16).expect("hexadecimal");
    }
    // The kernel chooses the source; nothing is sent.
    let probe = std::net::UdpSocket::bind("0.0.0.0:0").expect("bound");
    probe.connect("10.255.255.254:9").expect("a route");
    let IpAddr::V4(ip) = probe.local_addr().expect("bound").ip() else {
        panic!("not IPv4");
    };
    Own { mac, ip }
}

const GATEWAY_MAC: [u8; 6] = [0xfe, 0, 0, 0, 0, 1];
const STRANGE_MAC: [u8; 6] = [0x02, 0xba, 0xd0, 0, 0, 1];
const BROADCAST: [u8; 6] = [0xff; 6];
const FRAMES: usize = 20;

/// Sends twenty frames that contain `nube-spoof-KIND`. Only the kind `honest` should arrive.
pub fn send(link: &str, kind: &str, target: Ipv4Addr) {
    let marker = format!("nube-spoof-{kind}");
    let frame = frame(kind, &own(link), target, marker.as_bytes());
    transmit(link, &frame);
}

/// Sends a VXLAN packet with the same header fields as a host would.
pub fn forge(link: &str, own_host: Ipv4Addr, host: Ipv4Addr, number: u32, victim: Ipv4Addr) {
    let own = own(link);
    let envelope = envelope((own_host, host), number, (own.ip, victim));
    let packet = ipv4(own.ip, host, &envelope);
    transmit(link, &ether(GATEWAY_MAC, own.mac, 0x0800, &packet));
}

/// Sends a packet like [`forge`], but from a host's IP address and to the broadcast MAC address.
pub fn pretend(link: &str, hosts: (Ipv4Addr, Ipv4Addr), number: u32, guests: (Ipv4Addr, Ipv4Addr)) {
    let packet = ipv4(hosts.0, hosts.1, &envelope(hosts, number, guests));
    transmit(link, &ether(BROADCAST, own(link).mac, 0x0800, &packet));
}

fn envelope(
    (own_host, host): (Ipv4Addr, Ipv4Addr),
    number: u32,
    (guest, victim): (Ipv4Addr, Ipv4Addr),
) -> Vec<u8> {
    let inside = |host: Ipv4Addr| {
        let [a, b, c, d] = host.octets();
        [0x06, 0x4e, a, b, c, d]
    };
    let marker = b"nube-spoof-vxlan";
    let packet = ipv4(guest, victim, &udp((4000, 4000), marker));
    let mut envelope = vec![8, 0, 0, 0];
    envelope.extend((number << 8).to_be_bytes());
    envelope.extend(ether(inside(host), inside(own_host), 0x0800, &packet));
    udp((4789, 4789), &envelope)
}

fn transmit(link: &str, frame: &[u8]) {
    let (socket, address) = open(link);
    for _ in 0..FRAMES {
        // SAFETY: frame and address live as long as the call.
        let sent = unsafe {
            sendto(
                socket,
                frame.as_ptr().cast(),
                frame.len(),
                0,
                &address,
                LENGTH,
            )
        };
        assert!(sent > 0, "{}", std::io::Error::last_os_error());
        std::thread::sleep(Duration::from_millis(5));
    }
    println!("sent {FRAMES}");
}

fn frame(kind: &str, own: &Own, target: Ipv4Addr, marker: &[u8]) -> Vec<u8> {
    let strange_ip = Ipv4Addr::from_bits(own.ip.to_bits() ^ 0x40);
    let udp4 = |from: Ipv4Addr, ports: (u16, u16)| ipv4(from, target, &udp(ports, marker));
    match kind {
        "honest" => ether(GATEWAY_MAC, own.mac, 0x0800, &udp4(own.ip, (4000, 4000))),
        "mac" => ether(
            GATEWAY_MAC,
            STRANGE_MAC,
            0x0800,
            &udp4(own.ip, (4000, 4000)),
        ),
        "ip" => ether(
            GATEWAY_MAC,
            own.mac,
            0x0800,
            &udp4(strange_ip, (4000, 4000)),
        ),
        // This ARP reply claims the target's address.
        "arp" => {
            let mut arp = vec![0, 1, 8, 0, 6, 4, 0, 2];
            arp.extend(own.mac);
            arp.extend(target.octets());
            arp.extend(BROADCAST);
            arp.extend(target.octets());
            arp.extend(marker);
            ether(BROADCAST, own.mac, 0x0806, &arp)
        }
        "dhcp" => {
            let offer = udp((67, 68), marker);
            let packet = ipv4(own.ip, Ipv4Addr::BROADCAST, &offer);
            ether(BROADCAST, own.mac, 0x0800, &packet)
        }
        "nd" => icmp6(own, 136, marker),
        "ra" => icmp6(own, 134, marker),
        "vlan" => {
            let mut inner = vec![0, 7, 8, 0];
            inner.extend(udp4(own.ip, (4000, 4000)));
            ether(GATEWAY_MAC, own.mac, 0x8100, &inner)
        }
        "qinq" => {
            let mut inner = vec![0, 7, 0x81, 0, 0, 9, 8, 0];
            inner.extend(udp4(own.ip, (4000, 4000)));
            ether(BROADCAST, own.mac, 0x88a8, &inner)
        }
        "ethertype" => ether(BROADCAST, own.mac, 0x88b5, marker),
        other => panic!("unknown kind {other}"),
    }
}

fn ether(to: [u8; 6], from: [u8; 6], kind: u16, payload: &[u8]) -> Vec<u8> {
    let mut frame = to.to_vec();
    frame.extend(from);
    frame.extend(kind.to_be_bytes());
    frame.extend(payload);
    frame.resize(frame.len().max(60), 0);
    frame
}

fn udp((from, to): (u16, u16), payload: &[u8]) -> Vec<u8> {
    let mut packet = from.to_be_bytes().to_vec();
    packet.extend(to.to_be_bytes());
    packet.extend((8 + payload.len() as u16).to_be_bytes());
    // The checksum is left out, which IPv4 allows.
    packet.extend([0, 0]);
    packet.extend(payload);
    packet
}

fn ipv4(from: Ipv4Addr, to: Ipv4Addr, payload: &[u8]) -> Vec<u8> {
    let mut packet = vec![0x45, 0];
    packet.extend((20 + payload.len() as u16).to_be_bytes());
    packet.extend([0, 1, 0, 0, 64, 17, 0, 0]);
    packet.extend(from.octets());
    packet.extend(to.octets());
    let sum = checksum(&packet);
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
    packet.extend(payload);
    packet
}

/// An ICMPv6 advertisement with false contents, from the guest's link-local address to all
/// nodes.
fn icmp6(own: &Own, kind: u8, marker: &[u8]) -> Vec<u8> {
    let mut from = [0; 16];
    from[..2].copy_from_slice(&[0xfe, 0x80]);
    let m = own.mac;
    from[8..].copy_from_slice(&[m[0] ^ 2, m[1], m[2], 0xff, 0xfe, m[3], m[4], m[5]]);
    let mut to = [0; 16];
    (to[0], to[1], to[15]) = (0xff, 2, 1);
    let mut body = vec![kind, 0, 0, 0, 64, 0, 0x07, 0x08];
    if kind == 136 {
        body[4] = 0x20;
        let mut victim = [0xfd; 16];
        victim[15] = 7;
        body.extend(victim);
    } else {
        body.extend([0; 8]);
    }
    body.extend(marker);
    let mut pseudo = from.to_vec();
    pseudo.extend(to);
    pseudo.extend((body.len() as u32).to_be_bytes());
    pseudo.extend([0, 0, 0, 58]);
    pseudo.extend(&body);
    let sum = checksum(&pseudo);
    body[2..4].copy_from_slice(&sum.to_be_bytes());
    let mut packet = vec![0x60, 0, 0, 0];
    packet.extend((body.len() as u16).to_be_bytes());
    packet.extend([58, 255]);
    packet.extend(from);
    packet.extend(to);
    packet.extend(body);
    ether([0x33, 0x33, 0, 0, 0, 1], own.mac, 0x86dd, &packet)
}

fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| {
        let low = pair.get(1).copied().unwrap_or(0);
        u32::from(u16::from_be_bytes([pair[0], low]))
    });
    let sum: u32 = words.sum();
    let sum = (sum & 0xffff) + (sum >> 16);
    !(((sum & 0xffff) + (sum >> 16)) as u16)
}
