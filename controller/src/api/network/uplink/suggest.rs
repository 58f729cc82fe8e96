//! The `uplink` commands that fit a host's addresses. No I/O.

use std::net::{IpAddr, Ipv4Addr};

use nube_state::network::uplink::port_range::Ports;
use nube_types::limits::LINK_MTU_MIN;
use nube_types::net::{Ipv4Prefix, PublicPrefix, is_interface_name, is_public};

use super::check::port_conflict;
use crate::agents::links::{HostLinks, addresses};

const ETHERNET_MTU: u32 = 1500;

/// Returns suggestions, each of which is a shell comment followed by its commands.
pub fn commands(host: &HostLinks<'_>) -> Vec<String> {
    let mut suggestions = Vec::new();
    let mut add = |comment: &str, commands: &[String]| {
        suggestions.push(format!(
            "# {comment}\ncloudctl {}",
            commands.join("\ncloudctl ")
        ))
    };
    let links = &host.report.links;
    let link_with_router = links.iter().find(|link| !link.router.is_empty());
    let outward = link_with_router.or(host.main_link());
    let Some(link) = outward.filter(|link| is_interface_name(&link.name)) else {
        return suggestions;
    };
    if let Some(mtu @ LINK_MTU_MIN..ETHERNET_MTU) = host.mtu() {
        add(
            "The links are smaller than usual. Set this before the first launch.",
            &[format!("uplink set-mtu {mtu}")],
        );
    }
    if let Some((IpAddr::V4(host_address), length)) =
        addresses(link).find(|(address, _)| address.is_ipv4())
    {
        if let Some(free) = free_ports(host, host_address) {
            add(
                "Let tenants expose ports on this host's address.",
                &[format!(
                    "uplink add-ports {host_address} {}",
                    free.numbers()
                )],
            );
        }
        if let Ok(router) = link.router.parse()
            && let Some(range) = spare_range(host_address, length, router)
        {
            let network = format!(
                "uplink add-network lan {range} --interface {} --router {router}",
                link.name
            );
            add(
                "Give guests addresses in the LAN. Take the range out of DHCP first.",
                &[network, "uplink grant lan default".to_owned()],
            );
        }
    }
    if let Some((IpAddr::V6(host_address), _)) = addresses(link)
        .find(|&(address, length)| address.is_ipv6() && length <= 64 && is_public(address))
    {
        let comment = format!(
            "Public IPv6. If the prefix is routed to this host, add --node {}.",
            host.node.facts.name
        );
        add(
            &comment,
            &[
                format!(
                    "uplink add-ipv6 {}",
                    PublicPrefix::containing(host_address).whole()
                ),
                "subnet update default --public-ipv6".to_owned(),
            ],
        );
    }
    suggestions
}

/// Returns ports 20000-29999 or, if the host needs one of those, 10000-19999.
fn free_ports(host: &HostLinks<'_>, address: Ipv4Addr) -> Option<Ports> {
    let ranges = [20_000, 10_000].map(|first| Ports {
        address: address.to_bits(),
        first,
        last: first + 9_999,
    });
    ranges
        .into_iter()
        .find(|ports| port_conflict(host, *ports).is_none())
}

/// Returns a /27 near the end of a private LAN that contains neither the host nor the router.
fn spare_range(host: Ipv4Addr, length: u8, router: Ipv4Addr) -> Option<Ipv4Prefix> {
    const RANGE_LENGTH: u8 = 27;
    const RANGE_SIZE: u32 = 32;
    /// A smaller LAN has room for fewer than four such ranges.
    const LAN_LENGTH_MAX: u8 = 25;
    let lan = (host.is_private() && length <= LAN_LENGTH_MAX)
        .then(|| Ipv4Prefix::around(host, length))?;
    // The host and the router rule out at most two of the last three ranges.
    let ranges = [0, RANGE_SIZE, 2 * RANGE_SIZE]
        .map(|back| Ipv4Prefix::around((lan.last().to_bits() - back).into(), RANGE_LENGTH));
    ranges
        .into_iter()
        .find(|range| !range.has(host) && !range.has(router))
}
