//! Which guests may ask for outside names. A query reaches the name's own server, so it is a channel
//! to the internet in both directions.

use nube_types::InstanceId;
use nube_types::net::is_public;

use crate::network::spec::{NetworkPortSpec, NetworkSpec, Peer};

pub fn may_forward(spec: &NetworkSpec, instance: InstanceId) -> bool {
    let reaches_internet = |port| has_route(spec, port) && has_egress_rule(spec, port);
    !spec.restrict_dns || spec.ports.get(&instance).is_some_and(reaches_internet)
}

fn has_route(spec: &NetworkSpec, port: &NetworkPortSpec) -> bool {
    let is_in_public_subnet = spec
        .subnets
        .iter()
        .any(|subnet| !subnet.private && subnet.range.has(port.address));
    let has_nat = spec
        .outside
        .nats
        .iter()
        .any(|nat| nat.range.has(port.address));
    let is_denied = spec
        .outside
        .denied
        .iter()
        .any(|(is_egress, is_ipv6)| *is_egress && !is_ipv6);
    (is_in_public_subnet || has_nat) && !is_denied
}

fn has_egress_rule(spec: &NetworkSpec, port: &NetworkPortSpec) -> bool {
    let rules = port
        .groups
        .iter()
        .filter_map(|id| spec.groups.get(id))
        .flatten();
    rules
        .filter(|rule| !rule.ingress)
        .any(|rule| match rule.peer {
            Peer::Range(range) => range.length() == 0 || is_public(range.address()),
            Peer::Group(_) => false,
        })
}
