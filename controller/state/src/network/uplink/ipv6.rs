//! The operator's IPv6 prefixes, and the addresses that instances get from them.

use std::net::Ipv6Addr;

use nube_types::limits::UPLINK_ENTRIES_MAX;
use nube_types::net::PublicPrefix;
use nube_types::{NetworkId, NodeId};

use super::{Entry, Uplink};
use crate::network::subnet;
use crate::{Instance, Refusal, State, resource};

pub fn instance_count(state: &State, prefix: PublicPrefix) -> u32 {
    super::users(state, Entry::Prefix(prefix))
        .map(|(_, count)| count)
        .sum()
}

/// Returns whether an instance of the network has a public IPv6 address.
pub fn is_used(state: &State, network: NetworkId) -> bool {
    let mut prefixes = super::current(state).prefixes.keys();
    prefixes.any(|prefix| super::uses(state, network, Entry::Prefix(*prefix)))
}

/// Returns the public address of a new instance, if its subnet has public IPv6. It prefers a prefix
/// whose traffic needs no second host.
pub(crate) fn at_launch(state: &State, instance: &Instance) -> Option<Ipv6Addr> {
    let usable = super::current(state)
        .prefixes
        .iter()
        .filter_map(|(prefix, edge)| {
            // The lowest distance wins. A prefix without an edge is on the hosts' own link.
            let distance = match edge.and_then(|id| state.nodes.get(&id)) {
                None => 0,
                Some(edge) if edge.trust.gone => return None,
                Some(edge) if edge.facts.id == instance.node => 1,
                Some(edge) if edge.reachable => 2,
                Some(_) => 3,
            };
            Some((distance, prefix))
        });
    let (_, prefix) = usable.min()?;
    let network = state.networks.get(&instance.network)?;
    let is_public = subnet::around(state, network, instance.address)?.public_ipv6;
    is_public.then(|| prefix.address(network.number, instance.address.into()))
}

pub(super) fn add(
    state: &State,
    uplink: &mut Uplink,
    prefix: PublicPrefix,
    node: Option<NodeId>,
) -> Result<(), Refusal> {
    // Global unicast addresses start with the bits 001.
    let is_global = prefix.0 >> 61 == 1;
    if !is_global {
        let rule = format!(
            "{} is not global; choose a prefix in 2000::/3",
            prefix.whole()
        );
        return Err(Refusal::invalid("cidr", rule));
    }
    if let Some(edge) = node {
        super::check_edge(state, edge)?;
    }
    uplink.prefixes.insert(prefix, node);
    // `check_room` makes room for one more, but the new prefix is counted already.
    resource::check_room(
        "IPv6 prefixes",
        uplink.prefixes.len() - 1,
        UPLINK_ENTRIES_MAX,
    )
}

pub(super) fn remove(
    state: &State,
    uplink: &mut Uplink,
    prefix: PublicPrefix,
) -> Result<(), Refusal> {
    let absent = || Refusal::not_found(crate::Kind::Uplink, prefix.whole());
    uplink.prefixes.remove(&prefix).ok_or_else(absent)?;
    match instance_count(state, prefix) {
        0 => Ok(()),
        count => Err(super::in_use(
            prefix.whole(),
            format!("is used by instances ({count}); have them deleted first"),
        )),
    }
}
