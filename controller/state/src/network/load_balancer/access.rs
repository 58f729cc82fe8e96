//! Decides whether a load balancer with security groups of its own may reach a target.
//!
//! The load balancer connects as a member of those groups, from its private address. That is the
//! same for every client, so no host evaluates these rules: a blocked target is not sent to them.

use std::net::Ipv4Addr;

use nube_types::SecurityGroupId;

use super::{Listener, LoadBalancer};
use crate::network::security_group::{
    self, Direction, Peer, Protocol, SecurityGroup, SecurityRule,
};
use crate::{Instance, State};

/// One end of the connections between a load balancer and a target.
struct End {
    address: Ipv4Addr,
    groups: Vec<SecurityGroup>,
}

impl End {
    fn has_group(&self, id: SecurityGroupId) -> bool {
        self.groups.iter().any(|group| group.id == id)
    }

    /// Returns whether a rule of this end allows the listener's connections with `other`.
    fn allows(
        &self,
        state: &State,
        direction: Direction,
        listener: &Listener,
        other: &Self,
    ) -> bool {
        let is_other = |peer| match peer {
            Peer::Range(range) => range.has(other.address.into()),
            Peer::Group(id) => other.has_group(id),
            Peer::List(_) => false,
        };
        let mut rules = self.groups.iter().flat_map(|group| group.expanded(state));
        rules.any(|rule| {
            rule.direction == direction && covers(&rule, listener) && is_other(rule.peer)
        })
    }
}

/// Returns whether a rule is about the listener's protocol and target port.
fn covers(rule: &SecurityRule, listener: &Listener) -> bool {
    let has_protocol =
        rule.only.is_none() && [Protocol::Any, listener.protocol].contains(&rule.protocol);
    let has_all_ports = rule.port_max == 0;
    has_protocol
        && (has_all_ports || (rule.port_min..=rule.port_max).contains(&listener.target_port))
}

/// Returns which rule is missing for one of the listeners, or `None` if all reach the instance.
pub(super) fn why_blocked(
    state: &State,
    balancer: &LoadBalancer,
    instance: &Instance,
) -> Option<String> {
    if balancer.options.security_groups.is_empty() {
        return None;
    }
    let source = End {
        address: Ipv4Addr::from_bits(balancer.address),
        groups: super::security_groups(state, balancer),
    };
    let target = End {
        address: Ipv4Addr::from_bits(instance.address),
        groups: security_group::of_instance(state, instance),
    };
    balancer.listeners.iter().find_map(|listener| {
        let port = listener.target_port;
        if !source.allows(state, Direction::Egress, listener, &target) {
            Some(format!(
                "the load balancer's security groups allow no egress to its port {port}"
            ))
        } else if !target.allows(state, Direction::Ingress, listener, &source) {
            Some(format!(
                "its security groups do not allow port {port} from the load balancer"
            ))
        } else {
            None
        }
    })
}
