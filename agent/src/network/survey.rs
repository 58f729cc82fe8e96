//! Reports the host's links, its listening ports and the path to another host. Changes nothing.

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

impl Networks {
    pub async fn survey(&self, asked: LinksTarget) -> Result<LinkReport, DriverError> {
        let report = self.host().run_async(move || report(asked)).await;
        report.map_err(|error| DriverError::host("read links", error))
    }
}

/// Blocks while it waits for answers.
async fn report(asked: LinksTarget) -> io::Result<LinkReport> {
    let (mut report, routes) = (LinkReport::default(), table("route")?);
    for it in Links::open()?.devices().await? {
        if it.name == "lo" || is_uplink(&it.name) || !it.is_up {
            continue;
        }
        if let Some(wire) = it.wire().filter(|_| it.name == asked.interface) {
            let owners = wire.probe(&asked.probed)?.into_iter();
            report.answers = owners
                .map(|(address, mac)| (address, mac_text(mac)))
                .collect();
        }
        let router = routes.iter().find_map(|row| match &row[..] {
            [name, to, via, ..] if *name == it.name && to == "00000000" => address(via),
            _ => None,
        });
        report.links.push(HostLink {
            addresses: it
                .routable()
                .map(|(address, length)| format!("{address}/{length}"))
                .collect(),
            router: router.map(|it| it.to_string()).unwrap_or_default(),
            name: it.name,
            mtu: it.mtu,
        });
    }
    for (name, waiting) in [("tcp", "0A"), ("tcp6", "0A"), ("udp", "07"), ("udp6", "07")] {
        report
            .listening
            .extend(table(name)?.iter().filter_map(|row| {
                let (own, port) = row
                    .get(3)
                    .filter(|it| *it == waiting)
                    .and(row.get(1))?
                    .split_once(':')?;
                Some(format!(
                    "{}:{}",
                    address(own)?,
                    u16::from_str_radix(port, 16).ok()?
                ))
            }));
    }
    let ports = get_sysctl("ipv4/ip_local_port_range")?;
    if let [Ok(first), Ok(last)] = Vec::from_iter(ports.split_whitespace().map(str::parse))[..] {
        (report.ephemeral_first, report.ephemeral_last) = (first, last);
    }
    if let Ok(peer) = asked.peer.parse() {
        report.path_mtu = path_mtu(peer)?;
    }
    Ok(report)
}

fn table(name: &str) -> io::Result<Vec<Vec<String>>> {
    match std::fs::read_to_string(format!("/proc/thread-self/net/{name}")) {
        // The kernel has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => Ok(text?
            .lines()
            .map(|it| it.split_whitespace().map(str::to_owned).collect())
            .collect()),
    }
}

/// An address in `/proc`. Of IPv6, only the wildcard and mapped addresses take IPv4 clients.
fn address(digits: &str) -> Option<IpAddr> {
    let digits = digits
        .strip_prefix("0000000000000000FFFF0000")
        .unwrap_or(digits);
    let is_v4 = digits.len() == 8 || digits.bytes().all(|it| it == b'0');
    Some(
        u32::from_str_radix(digits, 16)
            .ok()
            .filter(|_| is_v4)?
            .to_ne_bytes()
            .into(),
    )
}

/// The largest ping that arrives unfragmented, or 0. It relies on no ICMP error, because those are
/// what a broken path loses.
fn path_mtu(peer: Ipv4Addr) -> io::Result<u32> {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?;
    let (fd, mode) = (socket.as_raw_fd(), libc::IP_PMTUDISC_PROBE);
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
        let mut echo = [&[8, 0][..], &checksum(&[&[8, 0][..], &tag].concat()), &tag].concat();
        echo.resize(size as usize - 20, 0);
        let lost = [
            libc::EMSGSIZE,
            libc::ENOBUFS,
            libc::ENETUNREACH,
            libc::EHOSTUNREACH,
            libc::EPERM,
        ];
        match socket.send_to(&echo, &SocketAddrV4::new(peer, 0).into()) {
            Err(error) if lost.map(Some).contains(&error.raw_os_error()) => Ok(false),
            Err(error) => Err(error),
            Ok(_) => receive(&socket, wait, |it| {
                it.get(20) == Some(&0) && it.get(24..28) == Some(&tag)
            }),
        }
    };
    let begun = Instant::now();
    if !ping(PING_MIN, PING_WAIT)? && !ping(PING_MIN, PING_WAIT)? {
        return Ok(0);
    }
    let wait = (begun.elapsed() * 2 + PING_WAIT / 5).min(PING_WAIT);
    let (mut passes, mut fails) = (PING_MIN, LINK_MTU_MAX + 1);
    while passes + 1 < fails {
        match passes.midpoint(fails) {
            size if ping(size, wait)? || ping(size, wait)? => passes = size,
            size => fails = size,
        }
    }
    Ok(passes)
}
