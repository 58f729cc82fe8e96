//! Which guests may ask for outside names. A query reaches the name's own server, so it is a
//! channel to the internet in both directions.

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

#[cfg(test)]
mod test {
    use nube_types::{SecurityGroupId, SecurityRuleId};

    use super::*;
    use crate::network::service::{fuzzing, test::guest};
    use crate::network::spec::{Protocol, RuleSpec};

    #[test]
    fn only_a_guest_that_may_reach_the_internet_resolves_outside_names() {
        let guest = guest(5);
        let group = SecurityGroupId(1);
        let forwards = |is_restricted, is_private, egress_to: Option<&str>| {
            let mut spec = fuzzing::network(&guest, true);
            spec.restrict_dns = is_restricted;
            spec.subnets[0].private = is_private;
            spec.ports[&guest.instance].groups.push(group);
            let rule = egress_to.map(|range| RuleSpec {
                id: SecurityRuleId(1),
                ingress: false,
                protocol: Protocol::Any,
                ports: None,
                peer: Peer::Range(range.parse().expect("a range")),
            });
            spec.groups.insert(group, Vec::from_iter(rule));
            may_forward(&spec, guest.instance)
        };
        assert!(forwards(false, true, None), "an existing network");
        assert!(forwards(true, false, Some("0.0.0.0/0")));
        assert!(forwards(true, false, Some("9.9.9.0/24")));
        assert!(!forwards(true, true, Some("0.0.0.0/0")));
        assert!(!forwards(true, false, Some("10.0.0.0/8")));
        assert!(!forwards(true, false, None));
    }
}
