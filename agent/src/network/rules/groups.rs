//! Rules for security groups.
//!
//! The first packet of a flow passes the egress chain of its sender's groups and the ingress chain
//! of its receiver's. Replies pass the same rules with source and destination swapped. There is one
//! chain per set of groups, not per port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nube_types::SecurityGroupId;
use serde_json::{Value, json};

use super::Policy;
use crate::host::nft::word::{
    back, between, count, drop, jump, matches, meta, payload, prefix, text,
};
use crate::host::nft::{Element, Rules};
use crate::network::spec::ListenerSpec;
use crate::network::spec::{
    LoadBalancerSpec, NetworkPortSpec, NetworkSpec, Peer, Protocol, RuleSpec,
};

pub(super) fn set_name(group: SecurityGroupId, family: u8) -> String {
    format!("g{:016x}_{family}", group.0)
}

/// The groups that rules refer to. Each has sets of its members' addresses.
pub fn named(spec: &NetworkSpec) -> BTreeSet<SecurityGroupId> {
    let peer = |rule: &RuleSpec| match rule.peer {
        Peer::Group(group) => Some(group),
        Peer::Range(_) => None,
    };
    spec.groups.values().flatten().filter_map(peer).collect()
}

/// A port's elements in the sets of the `named` groups.
pub fn members(named: &BTreeSet<SecurityGroupId>, port: &NetworkPortSpec) -> Vec<Element> {
    let groups = port.groups.iter().filter(|group| named.contains(group));
    let elements = groups.flat_map(|group| {
        let addresses = [
            (4, Some(text(port.address))),
            (6, port.address_v6.map(text)),
        ];
        addresses.into_iter().filter_map(|(family, value)| {
            let set = set_name(*group, family);
            value.map(|value| Element { set, value })
        })
    });
    elements.collect()
}

/// One of the four chain kinds: ingress or egress, for the original or the reply direction.
struct Way {
    map: &'static str,
    chain: &'static str,
    ingress: bool,
    mirrored: bool,
    counter: &'static str,
}

const WAYS: [Way; 4] = [
    Way {
        map: "leaving",
        chain: "out",
        ingress: false,
        mirrored: false,
        counter: "denied_out",
    },
    Way {
        map: "entering",
        chain: "in",
        ingress: true,
        mirrored: false,
        counter: "denied_in",
    },
    Way {
        map: "left",
        chain: "out_back",
        ingress: false,
        mirrored: true,
        counter: "denied_out",
    },
    Way {
        map: "entered",
        chain: "in_back",
        ingress: true,
        mirrored: true,
        counter: "denied_in",
    },
];

/// Returns the targets, on any host, whose security groups a load balancer applies.
fn filtered_targets<'a>(
    spec: &'a NetworkSpec,
    balancer: &'a LoadBalancerSpec,
) -> impl Iterator<Item = &'a NetworkPortSpec> {
    let targets = balancer
        .targets
        .keys()
        .filter(|_| balancer.applies_security_groups);
    targets.filter_map(|id| spec.ports.get(id))
}

/// Numbers each set of groups that this host evaluates.
fn chain_numbers<'a>(policy: &Policy<'a>) -> BTreeMap<&'a [SecurityGroupId], usize> {
    let spec = policy.spec;
    let targets = spec
        .load_balancers
        .values()
        .flat_map(|balancer| filtered_targets(spec, balancer));
    let ports = policy.local().into_values().chain(targets);
    let sets: BTreeSet<&[SecurityGroupId]> = ports.map(|port| port.groups.as_slice()).collect();
    sets.into_iter().zip(0..).collect()
}

/// Returns the statement that sends a balanced packet through its target's ingress rules, or `None`
/// if the load balancer does not apply them. Only the balancing host sees the client's address.
pub(super) fn check_target(
    policy: &Policy<'_>,
    balancer: &LoadBalancerSpec,
    is_reply: bool,
) -> Option<Value> {
    let (chain, field) = if is_reply {
        ("in_back", "saddr")
    } else {
        ("in", "daddr")
    };
    let mut targets = filtered_targets(policy.spec, balancer).peekable();
    targets.peek()?;
    let numbers = chain_numbers(policy);
    let verdicts = targets.map(|port| {
        let number = numbers[port.groups.as_slice()];
        json!([text(port.address), jump(&format!("{chain}_{number}"))])
    });
    Some(
        json!({ "vmap": { "key": payload("ip", field), "data": { "set": Vec::from_iter(verdicts) } } }),
    )
}

/// Returns the ingress rules of these groups that cover a port.
pub fn rules_for_port<'a>(
    spec: &'a NetworkSpec,
    groups: &'a [SecurityGroupId],
    protocol: Protocol,
    port: u16,
) -> impl Iterator<Item = &'a RuleSpec> {
    let rules = groups
        .iter()
        .filter_map(|group| spec.groups.get(group))
        .flatten();
    rules.filter(move |rule| {
        rule.ingress
            && [Protocol::Any, protocol].contains(&rule.protocol)
            && rule
                .ports
                .is_none_or(|(first, last)| (first..=last).contains(&port))
    })
}

fn listener_chain(balancer: &LoadBalancerSpec, listener: &ListenerSpec, is_reply: bool) -> String {
    let way = if is_reply { "client_back" } else { "client" };
    let protocol = super::balance::protocol_name(listener);
    format!(
        "{way}_{:08x}_{protocol}{}",
        balancer.address.to_bits(),
        listener.port
    )
}

/// Returns the statement that sends a balanced packet through its load balancer's own ingress
/// rules, or `None` if that has no groups.
pub(super) fn check_client(
    balancer: &LoadBalancerSpec,
    listener: &ListenerSpec,
    is_reply: bool,
) -> Option<Value> {
    (!balancer.security_groups.is_empty())
        .then(|| jump(&listener_chain(balancer, listener, is_reply)))
}

/// Adds the chains of the listeners whose load balancers have groups. A translated packet no longer
/// has the listener's port, so each chain has only the peers of the rules that cover it.
pub(super) fn listener_chains(rules: &mut Rules, spec: &NetworkSpec) {
    for balancer in spec
        .load_balancers
        .values()
        .filter(|balancer| !balancer.security_groups.is_empty())
    {
        for listener in &balancer.listeners {
            for is_reply in [false, true] {
                let chain = listener_chain(balancer, listener, is_reply);
                rules.chain(&chain);
                let peers = rules_for_port(
                    spec,
                    &balancer.security_groups,
                    listener.protocol,
                    listener.port,
                )
                .map(|rule| RuleSpec {
                    protocol: Protocol::Any,
                    ports: None,
                    ..*rule
                });
                for statements in peers.flat_map(|rule| statements(&rule, is_reply)) {
                    rules.rule(&chain, statements);
                }
                rules.rule(&chain, vec![count("denied_in"), drop()]);
            }
        }
    }
}

/// Adds the chains for each set of groups, and returns which tap has which.
pub(super) fn group_chains(
    rules: &mut Rules,
    policy: &Policy<'_>,
) -> Vec<(&'static str, Vec<Value>)> {
    let local = policy.local();
    let numbers = chain_numbers(policy);
    let mut verdicts = Vec::new();
    for way in &WAYS {
        for (groups, number) in &numbers {
            let chain = format!("{}_{number}", way.chain);
            rules.chain(&chain);
            let group_rules = groups
                .iter()
                .filter_map(|group| policy.spec.groups.get(group));
            for rule in group_rules
                .flatten()
                .filter(|rule| rule.ingress == way.ingress)
            {
                for statements in statements(rule, way.mirrored) {
                    rules.rule(&chain, statements);
                }
            }
            rules.rule(&chain, vec![count(way.counter), drop()]);
        }
        let tap_verdict = |(tap, port): (&String, &&NetworkPortSpec)| {
            let number = numbers[port.groups.as_slice()];
            json!([tap, jump(&format!("{}_{number}", way.chain))])
        };
        verdicts.push((way.map, local.iter().map(tap_verdict).collect()));
    }
    verdicts
}

/// Renders a rule as statements that return on a match, one list per address family.
fn statements(rule: &RuleSpec, mirrored: bool) -> Vec<Vec<Value>> {
    // The peer is the source for ingress and the destination for egress; mirroring swaps them.
    let field = if rule.ingress == mirrored {
        "daddr"
    } else {
        "saddr"
    };
    let port = if mirrored { "sport" } else { "dport" };
    let families = match rule.protocol {
        Protocol::IcmpType(..) => &[(4, "ip")][..],
        _ => &[(4, "ip"), (6, "ip6")],
    };
    let peers: Vec<(u8, Value)> = match rule.peer {
        Peer::Range(range) => vec![range_of(range.address(), range.length(), field)],
        Peer::Group(group) => families
            .iter()
            .map(|&(number, family)| {
                let set = json!(format!("@{}", set_name(group, number)));
                (number, matches(payload(family, field), set))
            })
            .collect(),
    };
    let with_protocol = |(family, peer): (u8, Value)| {
        let mut statements = vec![peer];
        let protocol = match (rule.protocol, family) {
            (Protocol::Any | Protocol::Number(_), _) => None,
            (Protocol::Tcp, _) => Some("tcp"),
            (Protocol::Udp, _) => Some("udp"),
            (Protocol::Icmp | Protocol::IcmpType(..), 4) => Some("icmp"),
            // nft finds the name `ipv6-icmp` only in /etc/protocols, which a minimal host lacks.
            (Protocol::Icmp | Protocol::IcmpType(..), _) => Some("icmpv6"),
        };
        statements.extend(protocol.map(|word| matches(meta("l4proto"), json!(word))));
        statements.extend(numbers(rule.protocol, family, mirrored));
        if let (Some((first, last)), Some(word)) = (rule.ports, protocol) {
            statements.push(matches(payload(word, port), between(first, last)));
        }
        statements.push(back());
        statements
    };
    peers.into_iter().map(with_protocol).collect()
}

/// Matches a protocol number, or an ICMP type and code.
fn numbers(protocol: Protocol, family: u8, mirrored: bool) -> Vec<Value> {
    let (header, echo_request, echo_reply) = match family {
        4 => ("icmp", 8, 0),
        _ => ("icmpv6", 128, 129),
    };
    let has = |field, value: u8| matches(payload(header, field), json!(value));
    match protocol {
        Protocol::Number(number) => vec![matches(meta("l4proto"), json!(number))],
        // A reply has a type of its own: echo reply, or the next one for the other queries.
        Protocol::IcmpType(kind, _) if mirrored && kind == echo_request => {
            vec![has("type", echo_reply)]
        }
        Protocol::IcmpType(kind, _) if mirrored => vec![has("type", kind.wrapping_add(1))],
        Protocol::IcmpType(kind, None) => vec![has("type", kind)],
        Protocol::IcmpType(kind, Some(code)) => vec![has("type", kind), has("code", code)],
        _ => Vec::new(),
    }
}

/// Returns a range's IP version, and the match for it in this address field.
fn range_of(address: IpAddr, length: u8, field: &str) -> (u8, Value) {
    let (number, family, word) = match address {
        IpAddr::V4(_) => (4, "ip", "ipv4"),
        IpAddr::V6(_) => (6, "ip6", "ipv6"),
    };
    let peer = match length {
        // Match /0 by address family.
        0 => matches(meta("nfproto"), json!(word)),
        32 if number == 4 => matches(payload(family, field), text(address)),
        128 => matches(payload(family, field), text(address)),
        length => matches(payload(family, field), prefix(address, length)),
    };
    (number, peer)
}
