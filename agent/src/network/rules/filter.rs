//! Decides what a network's namespace accepts and forwards. Each way in admits its own flows, and
//! the others must pass the security groups of both ends.

use std::net::{IpAddr, Ipv4Addr};

use nube_types::net::{LINK_LOCAL, METADATA, METADATA_V6, RESOLVER, TRANSIT};
use serde_json::{Value, json};

use super::groups::{group_chains, named, set_name};
use super::{OVERLAY, Policy, TAP_PATTERN, UPLINK, balance, outside, proxy};
use crate::host::nft::Rules;
use crate::host::nft::word::{
    accept, any_of, assign, concat, count, differs, direction, drop, established,
    first_destination, from_link, goto, invalid, jump, matches, meta, payload, prefix, state, text,
    to_link, translated,
};

/// Conntrack entries per guest. The host's table holds 262,144 by default.
const FLOWS_PER_GUEST_MAX: u32 = 16_384;
/// The limit on the flows through a NAT gateway from a network's guests on other hosts.
const FLOWS_PER_NAT_MAX: u32 = 65_536;

/// The chain with one rule for each guest. The order of its rules does not matter.
pub const GUEST_FLOWS: &str = "guest_flows";

/// Adds the drop counters, which are for debugging.
pub fn counters(rules: &mut Rules) {
    for name in [
        "link_local",
        "denied_out",
        "denied_in",
        "unknown_port",
        "flows",
    ] {
        rules.counter(name);
    }
}

/// Lets guests reach the host's services and nothing else on it.
pub fn input(rules: &mut Rules) {
    let chain = "to_host";
    rules.base_chain(chain, "filter", "input", 0, "drop");
    rules.rule(chain, vec![established(), accept()]);
    rules.rule(chain, vec![from_link("lo"), accept()]);
    rules.rule(chain, crate::network::firewall::neighbour_discovery(UPLINK));
    let mut guests = |mut statements: Vec<Value>| {
        statements.insert(0, from_link(TAP_PATTERN));
        statements.push(accept());
        rules.rule(chain, statements);
    };
    let port = |protocol: &str, number: u16| matches(payload(protocol, "dport"), json!(number));
    let to = |family: &str, address: IpAddr| matches(payload(family, "daddr"), text(address));
    // Users ping their gateway.
    guests(vec![matches(
        payload("icmp", "type"),
        json!("echo-request"),
    )]);
    // Echo request, router solicitation and neighbour discovery.
    let allowed_types = any_of([128, 133, 135, 136].map(|kind: u8| json!(kind)).to_vec());
    guests(vec![matches(payload("icmpv6", "type"), allowed_types)]);
    guests(vec![port("udp", 67)]);
    guests(vec![port("udp", 547)]);
    guests(vec![to("ip", METADATA.into()), port("tcp", 80)]);
    guests(vec![to("ip6", METADATA_V6.into()), port("tcp", 80)]);
    guests(vec![to("ip", RESOLVER.into()), port("udp", 53)]);
    guests(vec![to("ip", RESOLVER.into()), port("tcp", 53)]);
}

/// Raises the hop limit of metadata replies, which is 1, for the ports that ask for more.
pub fn metadata_hops(rules: &mut Rules, policy: &Policy<'_>) {
    let mut local = policy.local();
    let chain = "metadata_hops";
    local.retain(|_, port| port.metadata_hop_limit > 1);
    if !local.is_empty() {
        rules.base_chain(chain, "filter", "output", 0, "accept");
    }
    for (tap, port) in local {
        for (family, source, field) in [
            ("ip", text(METADATA), "ttl"),
            ("ip6", text(METADATA_V6), "hoplimit"),
        ] {
            let raise = assign(payload(family, field), json!(port.metadata_hop_limit));
            rules.rule(
                chain,
                vec![
                    to_link(&tap),
                    matches(payload(family, "saddr"), source),
                    matches(meta("l4proto"), json!("tcp")),
                    raise,
                ],
            );
        }
    }
}

/// Diverts the internet traffic of private subnets, unless this host translates it.
fn private_subnets(rules: &mut Rules, chain: &str, policy: &Policy<'_>) {
    for subnet in policy.spec.subnets.iter().filter(|subnet| subnet.private) {
        let range = || prefix(subnet.range.address(), subnet.range.length());
        let has_nat = policy.nats().any(|nat| nat.range == subnet.range);
        for (link, field, inbound) in [
            (to_link(UPLINK), "saddr", "reply"),
            (from_link(UPLINK), "daddr", "original"),
        ] {
            let mut rule = vec![link, matches(payload("ip", field), range())];
            rule.extend(has_nat.then(|| direction(inbound)));
            rule.push(goto("private"));
            rules.rule(chain, rule);
        }
    }
}

/// Everything that passes through the network's namespace.
pub fn forward(rules: &mut Rules, policy: &Policy<'_>, generation: u32) {
    let local = policy.local();
    let mut known_links: Vec<Value> = local.keys().map(|tap| json!(tap)).collect();
    if policy.overlay.is_some() {
        known_links.push(json!(OVERLAY));
    }
    if policy.spec.internet_gateway {
        known_links.push(json!(UPLINK));
    }
    rules.set("known", &["ifname"], known_links);
    for group in named(policy.spec) {
        rules.filled_set(&set_name(group, 4), &["ipv4_addr"]);
        rules.filled_set(&set_name(group, 6), &["ipv6_addr"]);
    }
    balance::sets(rules, policy);
    elastic_pairs(rules, policy);
    let verdicts = group_chains(rules, policy);
    super::groups::listener_chains(rules, policy.spec);
    for (name, elements) in verdicts {
        rules.verdicts(name, &["ifname"], elements);
    }
    let marked = || json!({ "ct": { "key": "mark" } });
    let mark = assign(marked(), json!(generation));
    first_packets(rules, &mark, policy);
    answers(rules, &mark, policy);
    if policy.spec.subnets.iter().any(|subnet| subnet.private) {
        // Between the internet and a private subnet, only a load balancer's flows pass.
        rules.chain("private");
        for (way, chain) in [("original", "balanced_first"), ("reply", "balanced_answer")] {
            rules.rule("private", vec![direction(way), translated(), jump(chain)]);
        }
        rules.rule("private", vec![drop()]);
    }

    let chain = "to_forward";
    rules.base_chain(chain, "filter", "forward", 0, "drop");
    // This rule comes first, because every packet of a flow but the first matches here.
    let is_current = matches(marked(), json!(generation));
    rules.rule(chain, vec![is_current, established(), accept()]);
    for link in ["iifname", "oifname"] {
        let unknown = differs(meta(link), json!("@known"));
        rules.rule(chain, vec![unknown, count("unknown_port"), drop()]);
    }
    proxy::admit(rules, chain, policy, &mark);
    private_subnets(rules, chain, policy);
    // Never forward to the metadata or uplink addresses.
    let link_local = [
        ("ip", prefix(LINK_LOCAL.address(), LINK_LOCAL.length())),
        ("ip6", prefix("fe80::", 10)),
        ("ip6", prefix("fd00:ec2::", 32)),
    ];
    for (family, range) in link_local {
        let to = matches(payload(family, "daddr"), range);
        rules.rule(chain, vec![to, count("link_local"), drop()]);
    }
    rules.rule(chain, vec![invalid(), drop()]);
    // Drop ICMP errors about a flow until it has been evaluated again.
    rules.rule(chain, vec![state(json!("related")), drop()]);
    rules.rule(chain, vec![direction("original"), goto("first")]);
    rules.rule(chain, vec![goto("answer")]);
}

/// Evaluates the security groups of both ends, and accepts the flow.
fn groups(rules: &mut Rules, way: &str, maps: [&str; 2], mark: &Value) {
    let chain = &format!("groups_{way}");
    rules.chain(chain);
    for (link, map) in ["iifname", "oifname"].into_iter().zip(maps) {
        rules.rule(
            chain,
            vec![json!({ "vmap": { "key": meta(link), "data": map } })],
        );
    }
    rules.rule(chain, vec![mark.clone(), accept()]);
    rules.rule(way, vec![goto(chain)]);
}

/// Lets load balancers, and then the ways in from outside, take their flows.
fn entries(rules: &mut Rules, policy: &Policy<'_>, way: &str, mark: &Value) {
    rules.rule(way, vec![translated(), jump(&format!("balanced_{way}"))]);
    if outside::is_used(policy) {
        outside::admit(rules, policy, way, mark);
        rules.rule(way, vec![jump(&format!("outside_{way}"))]);
    }
}

/// Limits new flows per guest and NAT gateway, because the host has one conntrack table for all.
fn limit_flows(rules: &mut Rules, chain: &str, policy: &Policy<'_>) {
    rules.chain(GUEST_FLOWS);
    rules.rule(chain, vec![jump(GUEST_FLOWS)]);
    for tap in policy.local().keys() {
        let over = json!({ "ct count": { "val": FLOWS_PER_GUEST_MAX, "inv": true } });
        rules.rule(
            GUEST_FLOWS,
            vec![from_link(tap), over, count("flows"), drop()],
        );
    }
    if policy.nats().next().is_some() {
        let over = json!({ "ct count": { "val": FLOWS_PER_NAT_MAX, "inv": true } });
        rules.rule(
            chain,
            vec![
                from_link(OVERLAY),
                to_link(UPLINK),
                over,
                count("flows"),
                drop(),
            ],
        );
    }
}

/// Rules for the original direction of a flow.
fn first_packets(rules: &mut Rules, mark: &Value, policy: &Policy<'_>) {
    let chain = "first";
    rules.chain(chain);
    limit_flows(rules, chain, policy);
    entries(rules, policy, chain, mark);
    // From the internet, accept otherwise only traffic to elastic addresses.
    let translation = concat(vec![first_destination(), payload("ip", "daddr")]);
    let not_elastic = differs(translation, json!("@elastic_pairs"));
    rules.rule(chain, vec![from_link(UPLINK), not_elastic, drop()]);
    rules.rule(
        chain,
        vec![
            from_link(UPLINK),
            differs(meta("nfproto"), json!("ipv4")),
            drop(),
        ],
    );
    rules.rule(
        chain,
        vec![
            to_link(UPLINK),
            differs(meta("nfproto"), json!("ipv4")),
            drop(),
        ],
    );
    // No transit traffic between other hosts and the internet.
    let outer = || json!({ "set": [OVERLAY, UPLINK] });
    let passing = vec![
        matches(meta("iifname"), outer()),
        matches(meta("oifname"), outer()),
        drop(),
    ];
    rules.rule(chain, passing);
    // Transit addresses accept no new flows.
    let to_hosts = matches(
        payload("ip", "daddr"),
        prefix(TRANSIT.address(), TRANSIT.length()),
    );
    rules.rule(chain, vec![to_hosts, count("link_local"), drop()]);
    // Other hosts use their transit address as source only for load balancing.
    let from_host = matches(
        payload("ip", "saddr"),
        prefix(TRANSIT.address(), TRANSIT.length()),
    );
    rules.rule(
        chain,
        vec![from_link(OVERLAY), from_host, goto("transit_first")],
    );
    groups(rules, chain, ["@leaving", "@entering"], mark);
    rules.chain("transit_first");
    let pair = concat(vec![
        meta("l4proto"),
        payload("ip", "daddr"),
        payload("th", "dport"),
    ]);
    let target = matches(pair, json!("@target_ports"));
    rules.rule("transit_first", vec![target, mark.clone(), accept()]);
    rules.rule("transit_first", vec![count("denied_in"), drop()]);
    balance::first(rules, policy, mark);
}

/// The other direction: the same rules, mirrored.
fn answers(rules: &mut Rules, mark: &Value, policy: &Policy<'_>) {
    let chain = "answer";
    rules.chain(chain);
    entries(rules, policy, chain, mark);
    let translation = concat(vec![first_destination(), payload("ip", "saddr")]);
    let not_elastic = differs(translation, json!("@elastic_pairs"));
    rules.rule(chain, vec![to_link(UPLINK), not_elastic, drop()]);
    let to_host = matches(
        payload("ip", "daddr"),
        prefix(TRANSIT.address(), TRANSIT.length()),
    );
    rules.rule(
        chain,
        vec![to_link(OVERLAY), to_host, goto("transit_answer")],
    );
    groups(rules, chain, ["@entered", "@left"], mark);
    rules.chain("transit_answer");
    let pair = concat(vec![
        meta("l4proto"),
        payload("ip", "saddr"),
        payload("th", "sport"),
    ]);
    let target = matches(pair, json!("@target_ports"));
    rules.rule("transit_answer", vec![target, mark.clone(), accept()]);
    rules.rule("transit_answer", vec![drop()]);
    balance::answer(rules, policy, mark);
}

fn elastic_pairs(rules: &mut Rules, policy: &Policy<'_>) {
    let pair = |(public, private, _): (Ipv4Addr, Ipv4Addr, bool)| {
        concat(vec![text(public), text(private)])
    };
    let pairs = policy.elastic().map(pair).collect();
    rules.set("elastic_pairs", &["ipv4_addr", "ipv4_addr"], pairs);
}
