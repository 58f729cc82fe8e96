//! Reports the host's links, its listening ports and the path to another host. It changes nothing.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nube_proto::agent::v1::{HostLink, LinkReport, LinksTarget};
use nube_types::limits::LINK_MTU_MAX;
use socket2::{Domain, Protocol, Socket, Type};

use super::firewall::is_uplink;
use super::port::Networks;
use crate::error::DriverError;
use crate::guest::seed::mac_text;
use crate::host::link::{Links, get_sysctl};
use crate::host::neighbours::{checksum, receive};

/// Every IPv4 link carries so many bytes.
const PING_MIN: u32 = 68;
const PING_WAIT: Duration = Duration::from_millis(500);
const IP_HEADER_BYTES: usize = 20;
/// The ICMP types of a ping and of its reply.
const ECHO_REQUEST: u8 = 8;
const ECHO_REPLY: u8 = 0;
/// Where a reply has its identifier and sequence number, which together hold a ping's random tag.
const TAG_AT: usize = IP_HEADER_BYTES + 4;
/// The state of a listening TCP socket, as `/proc` prints it.
const TCP_LISTEN: &str = "0A";
/// The state of a UDP socket that is not connected, as `/proc` prints it.
const UDP_UNCONNECTED: &str = "07";

impl Networks {
    pub async fn survey(&self, request: LinksTarget) -> Result<LinkReport, DriverError> {
        let report = self.host().run_async(move || report(request)).await;
        report.map_err(|error| DriverError::host("read links", error))
    }
}

/// Blocks while it waits for answers.
async fn report(request: LinksTarget) -> io::Result<LinkReport> {
    let mut report = LinkReport::default();
    let routes = proc_table("route")?;
    for device in Links::open()?.devices().await? {
        if device.name == "lo" || is_uplink(&device.name) || !device.is_up {
            continue;
        }
        if let Some(wire) = device.wire().filter(|_| device.name == request.interface) {
            let owners = wire.probe(&request.probed)?.into_iter();
            report.answers = owners
                .map(|(address, mac)| (address, mac_text(mac)))
                .collect();
        }
        // The default route has the destination 0.0.0.0.
        let router = routes.iter().find_map(|row| match &row[..] {
            [name, to, via, ..] if *name == device.name && to == "00000000" => parse_address(via),
            _ => None,
        });
        report.links.push(HostLink {
            addresses: device
                .routable()
                .map(|(address, length)| format!("{address}/{length}"))
                .collect(),
            router: router.map(|router| router.to_string()).unwrap_or_default(),
            name: device.name,
            mtu: device.mtu,
        });
    }
    for (name, state) in [
        ("tcp", TCP_LISTEN),
        ("tcp6", TCP_LISTEN),
        ("udp", UDP_UNCONNECTED),
        ("udp6", UDP_UNCONNECTED),
    ] {
        let sockets = proc_table(name)?;
        let listening = sockets.iter().filter_map(|row| local_endpoint(row, state));
        report.listening.extend(listening);
    }
    let ports = get_sysctl("ipv4/ip_local_port_range")?;
    if let [Ok(first), Ok(last)] = Vec::from_iter(ports.split_whitespace().map(str::parse))[..] {
        report.ephemeral_first = first;
        report.ephemeral_last = last;
    }
    if let Ok(peer) = request.peer.parse() {
        report.path_mtu = path_mtu(peer)?;
    }
    Ok(report)
}

/// Returns the local address and port in a row of a socket table, if the socket has this state.
fn local_endpoint(row: &[String], wanted_state: &str) -> Option<String> {
    let [_, local, _, state, ..] = row else {
        return None;
    };
    if state != wanted_state {
        return None;
    }
    let (address, port) = local.split_once(':')?;
    Some(format!(
        "{}:{}",
        parse_address(address)?,
        u16::from_str_radix(port, 16).ok()?
    ))
}

/// Returns the words of each line of a table in `/proc/net`, for the thread's namespace.
fn proc_table(name: &str) -> io::Result<Vec<Vec<String>>> {
    match std::fs::read_to_string(format!("/proc/thread-self/net/{name}")) {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => Ok(text?
            .lines()
            .map(|line| line.split_whitespace().map(str::to_owned).collect())
            .collect()),
    }
}

/// Parses an address in `/proc`. Of IPv6, only the wildcard and mapped addresses take IPv4 clients.
fn parse_address(digits: &str) -> Option<IpAddr> {
    let digits = digits
        .strip_prefix("0000000000000000FFFF0000")
        .unwrap_or(digits);
    let is_v4 = digits.len() == 8 || digits.bytes().all(|digit| digit == b'0');
    let bits = u32::from_str_radix(digits, 16).ok().filter(|_| is_v4)?;
    Some(bits.to_ne_bytes().into())
}

/// Returns the size of the largest ping that arrives unfragmented, or 0. The search relies on no
/// ICMP error, because those are what a broken path loses.
fn path_mtu(peer: Ipv4Addr) -> io::Result<u32> {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?;
    let fd = socket.as_raw_fd();
    let mode = libc::IP_PMTUDISC_PROBE;
    // SAFETY: the option is an int, which outlives the call.
    if unsafe {
        libc::setsockopt(
            fd,
            libc::IPPROTO_IP,
            libc::IP_MTU_DISCOVER,
            (&raw const mode).cast(),
            4,
        )
    } < 0
    {
        return Err(io::Error::last_os_error());
    }
    let ping = |size: u32, wait| {
        let tag: [u8; 4] = rand::random();
        let type_and_code = [ECHO_REQUEST, 0];
        let sum = checksum(&[&type_and_code[..], &tag].concat());
        let mut echo = [&type_and_code[..], &sum, &tag].concat();
        echo.resize(size as usize - IP_HEADER_BYTES, 0);
        let not_delivered = [
            libc::EMSGSIZE,
            libc::ENOBUFS,
            libc::ENETUNREACH,
            libc::EHOSTUNREACH,
            libc::EPERM,
        ];
        match socket.send_to(&echo, &SocketAddrV4::new(peer, 0).into()) {
            Err(error) if not_delivered.map(Some).contains(&error.raw_os_error()) => Ok(false),
            Err(error) => Err(error),
            Ok(_) => receive(&socket, wait, |reply| {
                reply.get(IP_HEADER_BYTES) == Some(&ECHO_REPLY)
                    && reply.get(TAG_AT..TAG_AT + tag.len()) == Some(&tag)
            }),
        }
    };
    let begun = Instant::now();
    if !ping(PING_MIN, PING_WAIT)? && !ping(PING_MIN, PING_WAIT)? {
        return Ok(0);
    }
    // Wait a little over two round trips for each ping.
    let wait = (begun.elapsed() * 2 + PING_WAIT / 5).min(PING_WAIT);
    // Search by bisection. A size fails only if two pings are lost.
    let mut largest_passing = PING_MIN;
    let mut smallest_failing = LINK_MTU_MAX + 1;
    while largest_passing + 1 < smallest_failing {
        match largest_passing.midpoint(smallest_failing) {
            size if ping(size, wait)? || ping(size, wait)? => largest_passing = size,
            size => smallest_failing = size,
        }
    }
    Ok(largest_passing)
}
