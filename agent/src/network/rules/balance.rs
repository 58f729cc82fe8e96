//! Rules for load balancers: DNAT to a target, and acceptance of the translated flows. Targets need
//! no security group rule for them, unless the load balancer applies their groups.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use super::super::spec::{ElasticTarget, ListenerSpec, LoadBalancerSpec, Protocol};
use super::{Policy, TAP_PATTERN, client, groups, outside};
use crate::host::nft::Rules;
use crate::host::nft::word::{
    accept, any_of, back, between, concat, differs, drop, first_destination, from_link, goto,
    lookup, matches, meta, payload, text, to_link, translated,
};

/// The chain that gives a balanced flow this host's address.
pub(super) const HIDE: &str = "hide_client";
/// Flows from the internet get these source ports, by which a target's host meters them. Others get
/// higher ones, as they usually did from older agents.
pub(super) const INTERNET_PORTS: (u16, u16) = (1024, 32767);

/// A balancer with every address that leads to it.
pub(super) fn all<'a>(
    policy: &Policy<'a>,
) -> impl Iterator<Item = (Vec<Ipv4Addr>, &'a LoadBalancerSpec)> {
    let spec = policy.spec;
    spec.load_balancers.iter().map(move |(id, balancer)| {
        let is_this_balancer = |target| target == ElasticTarget::LoadBalancer(*id);
        let public = spec
            .elastic
            .iter()
            .filter(|(_, to)| is_this_balancer(to.target));
        let public = public.filter(|_| spec.internet_gateway);
        let mut addresses = vec![balancer.address];
        addresses.extend(
            public
                .map(|(address, _)| *address)
                .filter(|address| *address != balancer.address),
        );
        (addresses, balancer)
    })
}

/// The protocol's name in nftables.
pub(super) fn protocol_name(listener: &ListenerSpec) -> &'static str {
    match listener.protocol {
        Protocol::Udp => "udp",
        _ => "tcp",
    }
}

/// Adds the sets of targets, including draining ones.
pub(super) fn sets(rules: &mut Rules, policy: &Policy<'_>) {
    let spec = policy.spec;
    let mut flows = Vec::new();
    let mut ports = Vec::new();
    let mut addresses = Vec::new();
    for (frontend_addresses, balancer) in all(policy) {
        addresses.extend(frontend_addresses.iter().map(text));
        for target in balancer.targets.keys().filter_map(|id| spec.ports.get(id)) {
            for listener in &balancer.listeners {
                let protocol_name = protocol_name(listener);
                let port = concat(vec![
                    json!(protocol_name),
                    text(target.address),
                    json!(listener.target_port),
                ]);
                if !ports.contains(&port) {
                    ports.push(port);
                }
                for address in &frontend_addresses {
                    let flow = vec![
                        json!(protocol_name),
                        text(address),
                        text(target.address),
                        json!(listener.target_port),
                    ];
                    flows.push(concat(flow));
                }
            }
        }
    }
    flows.dedup();
    let kinds = ["inet_proto", "ipv4_addr", "ipv4_addr", "inet_service"];
    rules.set("balanced", &kinds, flows);
    let kinds = ["inet_proto", "ipv4_addr", "inet_service"];
    rules.set("target_ports", &kinds, ports);
    rules.set("balancers", &["ipv4_addr"], addresses);
}

/// Adds the chain that accepts the original direction of balanced flows.
pub(super) fn first(rules: &mut Rules, policy: &Policy<'_>, mark: &Value) {
    let chain = "balanced_first";
    rules.chain(chain);
    let flow = flow("daddr", "dport");
    rules.rule(chain, vec![differs(flow, json!("@balanced")), back()]);
    // The client's egress rules still apply.
    let egress_rules = json!({ "vmap": { "key": meta("iifname"), "data": "@leaving" } });
    rules.rule(chain, vec![from_link(TAP_PATTERN), egress_rules]);
    apply_groups(rules, chain, policy, false);
    rules.rule(chain, vec![mark.clone(), accept()]);
}

/// Adds the chain that accepts the replies of balanced flows.
pub(super) fn answer(rules: &mut Rules, policy: &Policy<'_>, mark: &Value) {
    let chain = "balanced_answer";
    rules.chain(chain);
    let flow = flow("saddr", "sport");
    rules.rule(chain, vec![differs(flow, json!("@balanced")), back()]);
    let egress_rules = json!({ "vmap": { "key": meta("oifname"), "data": "@left" } });
    rules.rule(chain, vec![to_link(TAP_PATTERN), egress_rules]);
    apply_groups(rules, chain, policy, true);
    rules.rule(chain, vec![mark.clone(), accept()]);
}

/// Sends balanced flows through the security groups of their load balancer, or those of its targets.
fn apply_groups(rules: &mut Rules, chain: &str, policy: &Policy<'_>, is_reply: bool) {
    for (addresses, balancer) in all(policy) {
        let to_balancer = matches(
            first_destination(),
            any_of(addresses.iter().map(text).collect()),
        );
        let mut checks = Vec::from_iter(
            groups::check_target(policy, balancer, is_reply).map(|check| vec![check]),
        );
        for listener in &balancer.listeners {
            checks.extend(
                groups::check_client(balancer, listener, is_reply).map(|check| {
                    vec![
                        matches(meta("l4proto"), json!(protocol_name(listener))),
                        matches(outside::first_port(), json!(listener.port)),
                        check,
                    ]
                }),
            );
        }
        if !checks.is_empty() {
            rules.rule(
                chain,
                [vec![to_balancer.clone()], outside::drop_forged()].concat(),
            );
        }
        for check in checks {
            rules.rule(chain, [vec![to_balancer.clone()], check].concat());
        }
    }
}

/// Returns the key of the set `balanced`. The arguments name the target's address and port fields.
fn flow(target: &str, port: &str) -> Value {
    concat(vec![
        meta("l4proto"),
        first_destination(),
        payload("ip", target),
        payload("th", port),
    ])
}

/// Rejects packets to a balancer that were not translated because it has no target.
pub(super) fn refuse(rules: &mut Rules) {
    let chain = "no_target";
    rules.base_chain(chain, "filter", "prerouting", -90, "accept");
    let to_balancer = || matches(payload("ip", "daddr"), json!("@balancers"));
    let reset = json!({ "reject": { "type": "tcp reset" } });
    rules.rule(
        chain,
        vec![to_balancer(), matches(meta("l4proto"), json!("tcp")), reset],
    );
    let unreachable = json!({ "reject": { "type": "icmp", "expr": "port-unreachable" } });
    rules.rule(
        chain,
        vec![
            to_balancer(),
            matches(meta("l4proto"), json!("udp")),
            unreachable,
        ],
    );
    rules.rule(chain, vec![to_balancer(), drop()]);
}

/// A random target that is not draining, if there is one.
pub(super) fn pick(policy: &Policy<'_>, balancer: &LoadBalancerSpec) -> Option<Value> {
    let active = balancer.targets.iter().filter(|(_, takes_new)| **takes_new);
    let active = active.filter_map(|(id, _)| policy.spec.ports.get(id));
    let targets = Vec::from_iter(
        active
            .enumerate()
            .map(|(number, port)| json!([number, port.address])),
    );
    let random = json!({ "numgen": { "mode": "random", "mod": targets.len(), "offset": 0 } });
    (!targets.is_empty()).then(|| lookup(random, targets))
}

/// Adds a DNAT rule for each listener and address of each balancer that has a target.
pub(super) fn translate(rules: &mut Rules, chain: &str, policy: &Policy<'_>) {
    for (addresses, balancer) in all(policy) {
        let Some(target) = pick(policy, balancer) else {
            continue;
        };
        for listener in &balancer.listeners {
            for address in &addresses {
                let port = listener.target_port;
                rules.rule(
                    chain,
                    vec![
                        differs(meta("iifname"), json!(super::OVERLAY)),
                        matches(payload("ip", "daddr"), text(address)),
                        matches(
                            payload(protocol_name(listener), "dport"),
                            json!(listener.port),
                        ),
                        json!({ "dnat": { "family": "ip", "addr": target, "port": port } }),
                    ],
                );
            }
        }
    }
}

/// SNATs balanced flows, so that replies return through this host's conntrack entry.
pub(super) fn hide_client(rules: &mut Rules, chain: &str, policy: &Policy<'_>) {
    let gateway = policy.spec.subnets.first().map(|subnet| subnet.gateway);
    if let Some(host_address) = policy.transit().or(gateway) {
        client::keep(rules, chain, policy);
        let to_balancer = matches(first_destination(), json!("@balancers"));
        rules.rule(chain, vec![translated(), to_balancer, goto(HIDE)]);
        rules.chain(HIDE);
        let snat = |(first, last)| json!({ "snat": { "family": "ip", "addr": host_address, "port": between(first, last) } });
        for protocol_name in ["tcp", "udp"] {
            let is_protocol = || matches(meta("l4proto"), json!(protocol_name));
            rules.rule(
                HIDE,
                vec![
                    is_protocol(),
                    from_link(super::UPLINK),
                    snat(INTERNET_PORTS),
                ],
            );
            rules.rule(
                HIDE,
                vec![is_protocol(), snat((INTERNET_PORTS.1 + 1, u16::MAX))],
            );
        }
    }
}
