//! Lets the targets of a load balancer see their clients' addresses.
//!
//! Replies must pass the host that has translated the flow. A guest's host chooses that edge by the
//! guest's address and port alone, so each such port has one edge. Flows through a further one get
//! that edge's address as their source, as without this option.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

use serde_json::{Value, json};

use super::balance::{self, protocol_name};
use super::{Policy, TAP_PATTERN, UPLINK};
use crate::host::nft::Rules;
use crate::host::nft::word::{
    accept, any_of, concat, differs, first_destination, from_link, matches, payload, text,
    translated,
};
use crate::network::spec::{ListenerSpec, LoadBalancerSpec, NetworkSpec};

/// The protocol's name in nftables, and a guest's address and port.
pub(super) type Service = (&'static str, SocketAddrV4);

/// Returns the edge through which each service answers the clients whose addresses it sees.
pub(super) fn reply_edges(spec: &NetworkSpec) -> BTreeMap<Service, Ipv4Addr> {
    let exposed = spec
        .outside
        .ports
        .iter()
        .map(|port| ((port.protocol, port.target), port.edge));
    let mut edges = BTreeMap::from_iter(exposed);
    for balancer in spec.load_balancers.values() {
        for listener in &balancer.listeners {
            let protocol = protocol_name(listener);
            // A balancer's exposed port is no guest's service, but leads to those of its targets.
            let exposed_edge =
                edges.remove(&(protocol, SocketAddrV4::new(balancer.address, listener.port)));
            let Some(edge) = balancer
                .edge
                .or(exposed_edge)
                .filter(|_| balancer.keeps_client_address)
            else {
                continue;
            };
            for target in balancer.targets.keys().filter_map(|id| spec.ports.get(id)) {
                edges
                    .entry((
                        protocol,
                        SocketAddrV4::new(target.address, listener.target_port),
                    ))
                    .or_insert(edge);
            }
        }
    }
    edges
}

/// Matches the packets of a listener whose targets would answer an outside client through this
/// host. Returns `None` if there is no such target.
pub(super) fn answered_here(
    policy: &Policy<'_>,
    balancer: &LoadBalancerSpec,
    listener: &ListenerSpec,
) -> Option<[Value; 3]> {
    if !balancer.keeps_client_address {
        return None;
    }
    let edges = reply_edges(policy.spec);
    let protocol = protocol_name(listener);
    let targets = balancer
        .targets
        .keys()
        .filter_map(|id| policy.spec.ports.get(id))
        .filter(|target| {
            let service = (
                protocol,
                SocketAddrV4::new(target.address, listener.target_port),
            );
            target.local
                || (policy.overlay.is_some() && edges.get(&service).copied() == policy.overlay)
        });
    let targets = Vec::from_iter(targets.map(|target| text(target.address)));
    (!targets.is_empty()).then(|| {
        [
            from_link(UPLINK),
            matches(payload("ip", "daddr"), any_of(targets)),
            matches(payload(protocol, "dport"), json!(listener.target_port)),
        ]
    })
}

/// Adds the rules that let a balanced flow keep its client's address. They accept the flow in the
/// chain for SNAT, so they must come before the rule that hides the client.
pub(super) fn keep(rules: &mut Rules, chain: &str, policy: &Policy<'_>) {
    for (addresses, balancer) in
        balance::all(policy).filter(|(_, balancer)| balancer.keeps_client_address)
    {
        let to_balancer = [
            translated(),
            matches(
                first_destination(),
                any_of(addresses.iter().map(text).collect()),
            ),
        ];
        for listener in &balancer.listeners {
            if let Some(is_answered_here) = answered_here(policy, balancer, listener) {
                rules.rule(
                    chain,
                    [&to_balancer[..], &is_answered_here, &[accept()]].concat(),
                );
            }
        }
        // A client that is a guest keeps its address too, because the replies are routed to its host.
        // The exception is a target that has reached itself.
        let targets = balancer
            .targets
            .keys()
            .filter_map(|id| policy.spec.ports.get(id));
        let self_pairs = Vec::from_iter(
            targets.map(|target| concat(vec![text(target.address), text(target.address)])),
        );
        if !self_pairs.is_empty() {
            let ends = concat(vec![payload("ip", "saddr"), payload("ip", "daddr")]);
            let from_another_guest = [
                from_link(TAP_PATTERN),
                differs(ends, any_of(self_pairs)),
                accept(),
            ];
            rules.rule(chain, [&to_balancer[..], &from_another_guest].concat());
        }
    }
}
