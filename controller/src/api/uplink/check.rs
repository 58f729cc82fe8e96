//! Compares the uplink's settings with what a host reports of its links. No I/O.

use std::net::{Ipv4Addr, SocketAddrV4};

use nube_proto::v1::{HostProblem, HostProblemEffect};
use nube_state::uplink::port_range::Ports;
use nube_state::uplink::{self, Change};
use nube_state::{State, address};
use nube_types::limits::LINK_MTU_MIN;
use nube_types::net::IpPrefix;

use crate::agents::links::Seen;

/// Kept free also while nothing listens: SSH, VXLAN, the API, the console, and WireGuard.
const RESERVED: [u16; 5] = [22, 4789, 7101, 8101, 61789];

pub fn problem(check: &str, cause: String, advice: &str) -> HostProblem {
    HostProblem {
        check: check.to_owned(),
        cause,
        advice: advice.to_owned(),
        effect: HostProblemEffect::Degraded.into(),
        ..Default::default()
    }
}

/// The current settings that the host no longer fits.
pub fn problems(state: &State, host: &Seen<'_>) -> Vec<HostProblem> {
    let now = uplink::of(state);
    let mut settings = Vec::from_iter(host.peer.map(|_| Change::LinkMtu(now.link_mtu())));
    settings.extend(
        now.port_ranges
            .iter()
            .map(|it| Change::AddPorts(it.ports, it.node)),
    );
    settings.extend(
        now.prefixes
            .iter()
            .map(|it| Change::AddPrefix(*it.0, *it.1)),
    );
    settings.extend(
        now.external
            .iter()
            .map(|it| Change::AddExternal(it.0.clone(), it.1.lan.clone())),
    );
    settings
        .iter()
        .filter_map(|it| conflict(state, host, it))
        .collect()
}

pub fn conflict(state: &State, host: &Seen<'_>, change: &Change) -> Option<HostProblem> {
    let (id, name) = (host.node.facts.id, &host.node.facts.name);
    let (check, cause, advice) = match change {
        Change::LinkMtu(wanted) => return mtu(host, *wanted),
        Change::AddPorts(ports, node)
            if *node == id && address::pool_of(state, ports.address.into()).is_none() =>
        {
            (
                "port ranges",
                format!("{ports}: host `{name}` {}", port_user(host, *ports)?),
                "choose other ports",
            )
        }
        Change::AddPorts(ports, node)
            if *node == id
                && host
                    .addresses()
                    .any(|it| it.0 == Ipv4Addr::from(ports.address)) =>
        {
            (
                "port ranges",
                format!("{ports} is in a pool, and on host `{name}`"),
                "remove that pool",
            )
        }
        Change::AddPrefix(prefix, node)
            if node.is_none_or(|it| it == id) && !host.addresses().any(|it| it.0.is_ipv6()) =>
        {
            (
                "IPv6",
                format!(
                    "host `{name}` has no IPv6 address, and cannot route {}",
                    prefix.whole()
                ),
                "configure IPv6 on it, or route the prefix to another host",
            )
        }
        Change::AddExternal(_, lan)
            if lan.includes(host.node) && !host.has_link(&lan.interface) =>
        {
            (
                "external networks",
                format!(
                    "host `{name}` has no interface `{}` that is up",
                    lan.interface
                ),
                "create it, or limit the network to a zone",
            )
        }
        Change::AddExternal(_, lan) => {
            let (own, _) = host
                .addresses()
                .find(|it| IpPrefix::from(lan.range).has(it.0))?;
            (
                "external networks",
                format!("{} contains {own} of host `{name}`", lan.range),
                "choose a part of the LAN that nothing uses",
            )
        }
        _ => return None,
    };
    Some(problem(check, cause, advice))
}

fn mtu(host: &Seen<'_>, wanted: u32) -> Option<HostProblem> {
    let (found, name) = (host.mtu().filter(|it| *it < wanted)?, &host.node.facts.name);
    let to = host
        .peer
        .map(|it| format!(" to `{}`", it.facts.name))
        .unwrap_or_default();
    let cause = format!("the path from `{name}`{to} carries {found} bytes, not {wanted}");
    let advice = match found < LINK_MTU_MIN {
        true => format!("the guests' IPv6 needs links of {LINK_MTU_MIN}, so enlarge them"),
        false => format!("run `cloudctl uplink set-mtu {found}`"),
    };
    Some(problem("path MTU", cause, &advice))
}

/// Why the host cannot offer these ports on its own address.
pub fn port_user(host: &Seen<'_>, ports: Ports) -> Option<String> {
    let (address, report) = (Ipv4Addr::from(ports.address), &host.report);
    let (first, last) = (report.ephemeral_first, report.ephemeral_last);
    let mut sockets = report
        .listening
        .iter()
        .filter_map(|it| it.parse::<SocketAddrV4>().ok());
    if let Some(it) =
        sockets.find(|it| ports.has(it.port()) && (it.ip().is_unspecified() || *it.ip() == address))
    {
        Some(format!("listens on port {}", it.port()))
    } else if let Some(port) = RESERVED.into_iter().find(|it| ports.has(*it)) {
        Some(format!("needs port {port} for SSH or for Nube"))
    } else if first <= u32::from(ports.last) && last >= u32::from(ports.first) {
        Some(format!("uses {first}-{last} for its own connections"))
    } else {
        let is_lost = !report.links.is_empty() && host.addresses().all(|it| it.0 != address);
        is_lost.then(|| "does not have this address".to_owned())
    }
}
