//! The `uplink` commands that fit a host's addresses. No I/O.

use std::net::{IpAddr, Ipv4Addr};

use nube_state::uplink::port_range::Ports;
use nube_types::limits::LINK_MTU_MIN;
use nube_types::net::{Ipv4Prefix, PublicPrefix, is_interface_name, is_public};

use super::check::port_conflict;
use crate::agents::links::{HostLinks, addresses};

/// Returns suggestions, each of which is a shell comment followed by its commands.
pub fn commands(host: &HostLinks<'_>) -> Vec<String> {
    let mut suggestions = Vec::new();
    let mut add = |comment: &str, commands: &[String]| {
        suggestions.push(format!(
            "# {comment}\ncloudctl {}",
            commands.join("\ncloudctl ")
        ))
    };
    let outward = host
        .report
        .links
        .iter()
        .find(|link| !link.router.is_empty())
        .or(host.main_link());
    let Some(link) = outward.filter(|link| is_interface_name(&link.name)) else {
        return suggestions;
    };
    if let Some(mtu @ LINK_MTU_MIN..1500) = host.mtu() {
        add(
            "The links are smaller than usual. Set this before the first launch.",
            &[format!("uplink set-mtu {mtu}")],
        );
    }
    if let Some((IpAddr::V4(own), length)) = addresses(link).find(|(address, _)| address.is_ipv4())
    {
        let ranges = [20_000, 10_000].map(|first| Ports {
            address: own.to_bits(),
            first,
            last: first + 9_999,
        });
        if let Some(free) = ranges
            .into_iter()
            .find(|ports| port_conflict(host, *ports).is_none())
        {
            add(
                "Let tenants expose ports on this host's address.",
                &[format!("uplink add-ports {own} {}", free.numbers())],
            );
        }
        if let Ok(router) = link.router.parse()
            && let Some(range) = spare_range(own, length, router)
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
    if let Some((IpAddr::V6(own), _)) = addresses(link)
        .find(|&(address, length)| address.is_ipv6() && length <= 64 && is_public(address))
    {
        let comment = format!(
            "Public IPv6. If the prefix is routed to this host, add --node {}.",
            host.node.facts.name
        );
        add(
            &comment,
            &[
                format!("uplink add-ipv6 {}", PublicPrefix::containing(own).whole()),
                "subnet update default --public-ipv6".to_owned(),
            ],
        );
    }
    suggestions
}

/// Returns a /27 near the end of a private LAN that contains neither the host nor the router.
fn spare_range(own: Ipv4Addr, length: u8, router: Ipv4Addr) -> Option<Ipv4Prefix> {
    let lan = (own.is_private() && length <= 25).then(|| Ipv4Prefix::around(own, length))?;
    let ranges =
        [0, 32, 64].map(|back| Ipv4Prefix::around((lan.last().to_bits() - back).into(), 27));
    ranges
        .into_iter()
        .find(|range| !range.has(own) && !range.has(router))
}
