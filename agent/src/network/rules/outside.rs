//! Rules for exposed ports, NAT gateways, public IPv6 addresses and external networks.
//!
//! ```text
//!  client ─► edge: DNAT to the uplink ─► up0: DNAT to the guest ─► vx0 ─► guest's host ─► tap
//!  reply  ─► marked with the edge's address, which selects a routing table ─► vx0 ─► edge
//! ```

use std::net::Ipv4Addr;

use nube_types::net::{IpPrefix, PROXY, TRANSIT, network_prefix_v6};
use serde_json::{Value, json};

use super::{OVERLAY, Policy, TAP_PATTERN, UPLINK, balance, client, groups};
use crate::host::nft::Rules;
use crate::host::nft::word::{
    accept, any_of, assign, back, concat, differs, direction, drop, first_destination, from_link,
    goto, lookup, matches, meta, payload, prefix, text, to_link, within,
};
use crate::network::firewall::UPLINK_PREFIX;
use crate::network::spec::outside::Forwarded;
use crate::network::spec::{ListenerSpec, LoadBalancerSpec};

/// The mark of a packet that an edge has forwarded to this host.
pub const FROM_EDGE: u32 = 1;

/// Returns whether the network has an edge, a public prefix or a LAN.
pub(super) fn is_used(policy: &Policy<'_>) -> bool {
    let ways = &policy.spec.outside.ways;
    !ways.edges.is_empty() || !ways.prefixes.is_empty() || ways.lan.is_some()
}

pub(super) fn marked(mark: u32) -> Value {
    matches(meta("mark"), json!(mark))
}

/// Returns the balancer that a port leads to, with its listener.
fn balancer<'a>(
    policy: &Policy<'a>,
    port: &Forwarded,
) -> Option<(&'a LoadBalancerSpec, &'a ListenerSpec)> {
    let balancer = policy
        .spec
        .load_balancers
        .values()
        .find(|balancer| balancer.address == *port.target.ip())?;
    let mut listeners = balancer.listeners.iter();
    let listener = listeners.find(|listener| {
        (balance::protocol_name(listener), listener.port) == (port.protocol, port.target.port())
    })?;
    Some((balancer, listener))
}

/// The port that a flow was sent to before its translation.
pub(super) fn first_port() -> Value {
    json!({ "ct": { "key": "proto-dst", "dir": "original" } })
}

/// Matches a port's flows at its edge, in both directions.
fn flows(port: &Forwarded, then: impl IntoIterator<Item = Value>) -> Vec<Value> {
    let port_matches = [
        matches(
            first_destination(),
            prefix(UPLINK_PREFIX.address(), UPLINK_PREFIX.length()),
        ),
        matches(meta("l4proto"), json!(port.protocol)),
        matches(first_port(), json!(port.public.port())),
    ];
    port_matches.into_iter().chain(then).collect()
}

/// Adds to the NAT chains.
pub(super) fn translate(rules: &mut Rules, policy: &Policy<'_>) {
    for port in policy
        .spec
        .outside
        .ports
        .iter()
        .filter(|port| Some(port.edge) == policy.overlay)
    {
        let (target, target_port) = match balancer(policy, port) {
            Some((balancer, listener)) => {
                if let Some(is_answered_here) = client::answered_here(policy, balancer, listener) {
                    rules.rule(
                        "to_postrouting",
                        flows(port, is_answered_here.into_iter().chain([accept()])),
                    );
                }
                rules.rule("to_postrouting", flows(port, [goto(balance::HIDE)]));
                (balance::pick(policy, balancer), listener.target_port)
            }
            None => (Some(text(port.target.ip())), port.target.port()),
        };
        if let Some(target) = target {
            let dnat = json!({ "dnat": { "family": "ip", "addr": target, "port": target_port } });
            rules.rule("to_prerouting", flows(port, [from_link(UPLINK), dnat]));
        }
    }
}

/// Matches packets that enter or leave through an edge. `None` is this host's own link.
pub(super) fn crosses(policy: &Policy<'_>, edge: Option<Ipv4Addr>, enters: bool) -> Value {
    match (edge.filter(|_| edge != policy.overlay), enters) {
        (None, true) => from_link(UPLINK),
        (None, false) => to_link(UPLINK),
        (Some(_), true) => marked(FROM_EDGE),
        (Some(edge), false) => marked(edge.to_bits()),
    }
}

/// Admits the flows of exposed ports. `way` is `first` for the original direction, and `answer` for
/// replies. A flow to a guest still has to pass its security groups.
fn admit_ports(rules: &mut Rules, policy: &Policy<'_>, way: &str, remember: &Value) {
    let spec = policy.spec;
    let chain = &format!("outside_{way}");
    let is_original = way == "first";
    let groups = || goto(&format!("groups_{way}"));
    let (address_field, port_field) = if is_original {
        ("daddr", "dport")
    } else {
        ("saddr", "sport")
    };
    let to = |edge, protocol, targets, target_port: u16| {
        vec![
            crosses(policy, Some(edge), is_original),
            matches(payload("ip", address_field), targets),
            matches(payload(protocol, port_field), json!(target_port)),
        ]
    };
    for ((protocol, guest), edge) in remote_reply_edges(policy) {
        rules.rule(
            chain,
            [
                to(edge, protocol, text(guest.ip()), guest.port()),
                vec![groups()],
            ]
            .concat(),
        );
    }
    for port in spec
        .outside
        .ports
        .iter()
        .filter(|port| Some(port.edge) == policy.overlay)
    {
        let Some((balancer, listener)) = balancer(policy, port) else {
            let direct = to(
                port.edge,
                port.protocol,
                text(port.target.ip()),
                port.target.port(),
            );
            rules.rule(chain, flows(port, direct.into_iter().chain([groups()])));
            continue;
        };
        if balancer.targets.is_empty() {
            continue;
        }
        let targets = balancer.targets.keys().filter_map(|id| spec.ports.get(id));
        let targets = any_of(targets.map(|target| text(target.address)).collect());
        let balanced = flows(
            port,
            to(port.edge, port.protocol, targets, listener.target_port),
        );
        let balanced_chain = &format!("balanced_{way}");
        let own_check = groups::check_client(balancer, listener, !is_original);
        if let Some(check) =
            own_check.or_else(|| groups::check_target(policy, balancer, !is_original))
        {
            rules.rule(balanced_chain, [balanced.clone(), drop_forged()].concat());
            rules.rule(balanced_chain, [balanced.clone(), vec![check]].concat());
        }
        rules.rule(
            balanced_chain,
            [balanced, vec![remember.clone(), accept()]].concat(),
        );
    }
}

/// Returns the services that answer through another host, each with that edge.
fn remote_reply_edges(policy: &Policy<'_>) -> impl Iterator<Item = (client::Service, Ipv4Addr)> {
    client::reply_edges(policy.spec)
        .into_iter()
        .filter(|(_, edge)| Some(*edge) != policy.overlay)
}

/// Drops packets from outside whose source is not routed there. With a guest's address, a client
/// would count as a member of its groups.
pub(super) fn drop_forged() -> Vec<Value> {
    let way_back = json!({ "fib": { "result": "oif", "flags": ["saddr", "iif"] } });
    vec![from_link(UPLINK), matches(way_back, json!(false)), drop()]
}

/// Admits the flows through NAT gateways. Only the guest's side opens one.
fn admit_nats(rules: &mut Rules, policy: &Policy<'_>, way: &str) {
    let (enters, field) = if way == "first" {
        (false, "saddr")
    } else {
        (true, "daddr")
    };
    for nat in &policy.spec.outside.nats {
        let rule = vec![
            crosses(policy, Some(nat.edge), enters),
            within(field, nat.range),
            goto(&format!("groups_{way}")),
        ];
        rules.rule(&format!("outside_{way}"), rule);
    }
}

/// Adds the chain `outside_first` or `outside_answer`. `remember` marks an accepted flow.
pub(super) fn admit(rules: &mut Rules, policy: &Policy<'_>, way: &str, remember: &Value) {
    let spec = policy.spec;
    let chain = &format!("outside_{way}");
    let groups = || goto(&format!("groups_{way}"));
    rules.chain(chain);
    rules.rule(chain, drop_forged());
    admit_ports(rules, policy, way, remember);
    admit_nats(rules, policy, way);
    for subnet in spec
        .subnets
        .iter()
        .filter(|subnet| spec.internet_gateway && !subnet.private)
    {
        for (public, edge) in &spec.outside.ways.prefixes {
            let range = public.subnet(spec.number, subnet.range);
            for (field, enters) in [("daddr", true), ("saddr", false)] {
                rules.rule(
                    chain,
                    vec![
                        crosses(policy, *edge, enters),
                        within(field, range),
                        groups(),
                    ],
                );
            }
        }
        if spec.outside.ways.lan.is_some() {
            let (from, to, field) = match way {
                "first" => (UPLINK, TAP_PATTERN, "daddr"),
                _ => (TAP_PATTERN, UPLINK, "saddr"),
            };
            rules.rule(
                chain,
                vec![
                    from_link(from),
                    to_link(to),
                    within(field, subnet.range),
                    groups(),
                ],
            );
        }
    }
    // A guest without a public address falls back to IPv4 at once.
    let no_route = json!({ "reject": { "type": "icmpv6", "expr": "no-route" } });
    rules.rule(
        chain,
        vec![
            to_link(UPLINK),
            matches(meta("nfproto"), json!("ipv6")),
            no_route,
        ],
    );
    rules.rule(
        chain,
        vec![
            from_link(UPLINK),
            matches(meta("nfproto"), json!("ipv6")),
            direction("reply"),
            drop(),
        ],
    );
    rules.rule(chain, vec![differs(meta("mark"), json!(0)), drop()]);
}

/// Marks what must leave through another host, and checks what such a host has forwarded.
pub(super) fn steer(rules: &mut Rules, policy: &Policy<'_>) {
    let spec = policy.spec;
    let ways = &spec.outside.ways;
    let chain = "to_edge";
    if ways.remote_edges(policy.overlay).next().is_none() {
        return;
    }
    rules.base_chain(chain, "filter", "prerouting", -80, "accept");
    let mut inside = vec![
        TRANSIT.into(),
        IpPrefix::around(network_prefix_v6(spec.id), 48),
    ];
    inside.extend(
        spec.subnets
            .iter()
            .map(|subnet| IpPrefix::from(subnet.range)),
    );
    inside.extend(
        ways.prefixes
            .keys()
            .map(|prefix| prefix.network(spec.number)),
    );
    for range in &inside {
        // A fenced edge must not go on sending as a guest that it has lost.
        rules.rule(
            chain,
            vec![marked(FROM_EDGE), within("saddr", *range), drop()],
        );
    }
    rules.rule(
        chain,
        vec![differs(meta("iifname"), json!(TAP_PATTERN)), back()],
    );
    for range in inside {
        rules.rule(chain, vec![within("daddr", range), back()]);
    }
    mark_outbound(rules, chain, policy);
}

/// Marks packets with the address of the remote edge that they must leave through: those of NAT
/// gateways, those of public prefixes, and the replies to the proxy and to outside clients.
fn mark_outbound(rules: &mut Rules, chain: &str, policy: &Policy<'_>) {
    let spec = policy.spec;
    let ways = &spec.outside.ways;
    for nat in spec
        .outside
        .nats
        .iter()
        .filter(|nat| Some(nat.edge) != policy.overlay)
    {
        let mark = assign(meta("mark"), json!(nat.edge.to_bits()));
        rules.rule(
            chain,
            vec![direction("original"), within("saddr", nat.range), mark],
        );
    }
    for (public, edge) in ways
        .prefixes
        .iter()
        .filter(|(_, edge)| **edge != policy.overlay)
    {
        if let Some(edge) = edge {
            let mark = assign(meta("mark"), json!(edge.to_bits()));
            rules.rule(
                chain,
                vec![within("saddr", public.network(spec.number)), mark],
            );
        }
    }
    if let Some(edge) = ways.proxy.filter(|edge| Some(*edge) != policy.overlay) {
        rules.rule(
            chain,
            vec![
                within("daddr", PROXY),
                assign(meta("mark"), json!(edge.to_bits())),
            ],
        );
    }
    let pairs = Vec::from_iter(remote_reply_edges(policy).map(|((protocol, guest), edge)| {
        json!([
            concat(vec![text(guest.ip()), json!(protocol), json!(guest.port())]),
            edge.to_bits()
        ])
    }));
    if !pairs.is_empty() {
        // A flow to an elastic address has another first destination, and leaves here.
        let key = concat(vec![
            first_destination(),
            meta("l4proto"),
            payload("th", "sport"),
        ]);
        rules.rule(
            chain,
            vec![direction("reply"), assign(meta("mark"), lookup(key, pairs))],
        );
    }
}

/// Clamps TCP's segment size to the route's MTU, because guests keep the MTU of their launch.
pub(super) fn clamp(rules: &mut Rules) {
    rules.base_chain("clamp", "filter", "forward", 1, "accept");
    let syn = json!({ "match": { "op": "in", "left": payload("tcp", "flags"), "right": "syn" } });
    let size = json!({ "tcp option": { "name": "maxseg", "field": "size" } });
    rules.rule(
        "clamp",
        vec![syn, assign(size, json!({ "rt": { "key": "mtu" } }))],
    );
}

/// Matches, in each direction, the internet traffic of a guest that passes another host.
pub(super) fn relayed() -> [[Value; 2]; 2] {
    [
        [to_link(OVERLAY), differs(meta("mark"), json!(0))],
        [from_link(OVERLAY), marked(FROM_EDGE)],
    ]
}
