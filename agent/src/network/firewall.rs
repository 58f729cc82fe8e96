//! nftables rules that protect the host, the WireGuard namespace and testbeds. The policy of a
//! network is in `network::rules`.
//!
//! ```text
//!  network ─► veth nl-… ─► forward (own elastic addresses or the link's; not to
//!             the host's networks, not to other networks) ─► masquerade ─► world
//!  world ─► forward (public addresses and exposed ports only) ─► veth nl-… ─► network
//!  world ─► input (no packets of networks: they come through WireGuard)
//!  WireGuard ─► input of its namespace (known hosts, each with its own MAC)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use super::segment;
use nube_types::net::{IpPrefix, Ipv4Prefix, LINK_LOCAL, transit_mac};
use nube_types::net::{PROXY, SMTP_PORT};
use serde_json::{Value, json};

use crate::host::nft::word::{
    accept, any_of, back, between, concat, count, differs, direction, drop, established,
    first_destination, from_link, jump, lookup, masquerade, matches, meta, payload, prefix, raw,
    text, to_link, translated, within,
};
use crate::host::nft::{Rules, Table};
use crate::network::rules::UPLINK;
use crate::network::spec::outside::{Lan, OpenRange, Ways};

/// Matches the veths from the host's namespace into networks.
pub const UPLINK_PATTERN: &str = "nl-*";
/// Address range of those veths.
pub const UPLINK_PREFIX: Ipv4Prefix = Ipv4Prefix::fixed([169, 254, 64, 0], 18);
/// IANA's VXLAN port. Used only inside WireGuard.
pub const OVERLAY_PORT: u16 = 4789;
/// The table that filters packets from other hosts.
pub const OVERLAY_TABLE: &str = "nube_hosts";
const MULTICAST_AND_ABOVE: Ipv4Prefix = Ipv4Prefix::fixed([224, 0, 0, 0], 3);
/// The ICMPv6 types of neighbour discovery.
const NEIGHBOUR_SOLICITATION: u16 = 135;
const NEIGHBOUR_ADVERTISEMENT: u16 = 136;
/// The ends of Linux's default range of ephemeral ports.
const EPHEMERAL_PORT_FIRST: u16 = 32_768;
const EPHEMERAL_PORT_LAST: u16 = 60_999;

/// Inbound traffic that the host forwards.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPolicy {
    /// Elastic addresses that this host answers for, and the link to each.
    pub elastic: BTreeMap<Ipv4Addr, String>,
    /// Exposed ports, each with the inner address of its network's uplink.
    pub ports: BTreeMap<(SocketAddrV4, &'static str), Ipv4Addr>,
    pub open_ranges: BTreeSet<OpenRange>,
    pub proxy_sockets: BTreeSet<SocketAddr>,
    pub lans: BTreeMap<Ipv4Prefix, Lan>,
    pub has_ipv6: bool,
    /// The proxy connects to guests from this host.
    pub has_proxy: bool,
}

pub fn is_uplink(name: &str) -> bool {
    name.starts_with(UPLINK_PATTERN.trim_end_matches('*'))
}

/// Accepts TCP and UDP packets to these ranges of ports.
fn open_ports(rules: &mut Rules, chain: &str, ranges: &BTreeSet<OpenRange>) {
    for (address, first, last) in ranges {
        rules.rule(
            chain,
            vec![
                matches(payload("ip", "daddr"), text(address)),
                matches(meta("l4proto"), any_of(vec![json!("tcp"), json!("udp")])),
                matches(payload("th", "dport"), between(*first, *last)),
                accept(),
            ],
        );
    }
}

/// Accepts TCP packets to the proxy.
fn open_proxy(rules: &mut Rules, chain: &str, sockets: &BTreeSet<SocketAddr>) {
    for socket in sockets {
        let family = if socket.is_ipv4() { "ip" } else { "ip6" };
        rules.rule(
            chain,
            vec![
                matches(payload(family, "daddr"), text(socket.ip())),
                matches(payload("tcp", "dport"), json!(socket.port())),
                accept(),
            ],
        );
    }
}

/// Forwards exposed ports to their networks. Each network filters these flows itself.
fn exposed_ports(rules: &mut Rules, policy: &HostPolicy) {
    let inward = || to_link(UPLINK_PATTERN);
    let outward = || from_link(UPLINK_PATTERN);
    let pairs = Vec::from_iter(policy.ports.iter().map(|((public, protocol), inner)| {
        json!([
            concat(vec![
                text(public.ip()),
                json!(protocol),
                json!(public.port())
            ]),
            inner
        ])
    }));
    if !pairs.is_empty() {
        let key = concat(vec![
            payload("ip", "daddr"),
            meta("l4proto"),
            payload("th", "dport"),
        ]);
        rules.chain("exposed");
        rules.rule(
            "exposed",
            vec![json!({ "dnat": { "family": "ip", "addr": lookup(key, pairs) } })],
        );
        for hook in ["prerouting", "output"] {
            rules.base_chain(hook, "nat", hook, -100, "accept");
            rules.rule(hook, vec![jump("exposed")]);
        }
        rules.rule(
            "forward",
            vec![
                inward(),
                translated(),
                within("daddr", UPLINK_PREFIX),
                accept(),
            ],
        );
        rules.rule(
            "input",
            vec![outward(), translated(), direction("reply"), accept()],
        );
        // An uplink's address means something else on the target's host.
        let snat = json!({ "snat": { "family": "ip", "addr": first_destination() } });
        rules.rule(
            "postrouting",
            vec![inward(), translated(), within("saddr", UPLINK_PREFIX), snat],
        );
    }
    open_ports(rules, "forward", &policy.open_ranges);
    keep_offered_ports(rules, &policy.open_ranges);
}

/// Forwards the traffic of guests' own addresses in a LAN or an IPv6 prefix.
fn routed_addresses(rules: &mut Rules, policy: &HostPolicy) {
    let inward = || to_link(UPLINK_PATTERN);
    let outward = || from_link(UPLINK_PATTERN);
    for (range, lan) in &policy.lans {
        let elsewhere = |link| differs(meta(link), json!(lan.interface));
        let from = || within("saddr", *range);
        let to = || within("daddr", *range);
        // Guests of different networks in one LAN reach each other directly.
        rules.rule("forward", vec![outward(), from(), inward(), to(), accept()]);
        // Otherwise the range's traffic enters and leaves only through the LAN's interface.
        rules.rule(
            "forward",
            vec![inward(), to(), elsewhere("iifname"), drop()],
        );
        let beyond = differs(meta("oifname"), json!(UPLINK_PATTERN));
        rules.rule(
            "forward",
            vec![outward(), from(), elsewhere("oifname"), beyond, drop()],
        );
        rules.rule(
            "forward",
            vec![outward(), from(), within("daddr", lan.whole), accept()],
        );
    }
    if policy.has_ipv6 {
        rules.rule(
            "forward",
            vec![inward(), matches(meta("nfproto"), json!("ipv6")), accept()],
        );
        rules.rule("input", neighbour_discovery(UPLINK_PATTERN));
    }
}

/// Accepts neighbour discovery from the link's other end. A forwarded packet has a lower hop limit.
pub fn neighbour_discovery(link: &str) -> Vec<Value> {
    let is_near = matches(payload("ip6", "hoplimit"), json!(255));
    vec![
        from_link(link),
        is_near,
        matches(
            payload("icmpv6", "type"),
            between(NEIGHBOUR_SOLICITATION, NEIGHBOUR_ADVERTISEMENT),
        ),
        accept(),
    ]
}

/// Keeps masquerading away from the ports that can be exposed. A guest that left from such a port
/// would get, as replies, what a client sends to it.
fn keep_offered_ports(rules: &mut Rules, ranges: &BTreeSet<OpenRange>) {
    let ephemeral_ports = between(EPHEMERAL_PORT_FIRST, EPHEMERAL_PORT_LAST);
    let elsewhere = json!({ "masquerade": { "port": ephemeral_ports } });
    for (_, first, last) in ranges {
        for protocol in ["tcp", "udp"] {
            let is_offered = matches(payload(protocol, "sport"), between(*first, *last));
            rules.rule(
                "postrouting",
                vec![from(&[UPLINK_PREFIX]), is_offered, elsewhere.clone()],
            );
        }
    }
}

/// Rules of the agent's own namespace.
pub fn host_rules(table: &str, closed: &[IpPrefix], policy: &HostPolicy) -> Table {
    let mut rules = Rules::replacing("inet", table);
    let pair = |(address, link): (&Ipv4Addr, &String)| concat(vec![json!(link), text(address)]);
    let pairs = policy.elastic.iter().map(pair).collect();
    rules.set("elastic", &["ifname", "ipv4_addr"], pairs);
    rules.counter("foreign");
    rules.base_chain("forward", "filter", "forward", 0, "accept");
    // This rule comes first, so that established flows also stop using an address that has moved.
    rules.rule(
        "forward",
        vec![
            from_link(UPLINK_PATTERN),
            differs(payload("ip", "saddr"), prefixes(&[UPLINK_PREFIX])),
            differs(
                concat(vec![meta("iifname"), payload("ip", "saddr")]),
                json!("@elastic"),
            ),
            count("foreign"),
            drop(),
        ],
    );
    rules.rule("forward", vec![established(), accept()]);
    exposed_ports(&mut rules, policy);
    routed_addresses(&mut rules, policy);
    for chain in ["forward", "input"] {
        open_proxy(&mut rules, chain, &policy.proxy_sockets);
    }
    if policy.has_proxy {
        rules.rule(
            "input",
            vec![
                from_link(UPLINK_PATTERN),
                within("daddr", PROXY),
                direction("reply"),
                accept(),
            ],
        );
    }
    let inward = concat(vec![meta("oifname"), payload("ip", "daddr")]);
    rules.rule(
        "forward",
        vec![matches(inward, json!("@elastic")), accept()],
    );
    // Guests' IPv6 addresses lie within the host's subnets; the guard tells them apart.
    let closed = closed
        .iter()
        .copied()
        .filter(|range| range.address().is_ipv4());
    close(
        &mut rules,
        "forward",
        &[from_link(UPLINK_PATTERN)],
        closed.chain(always_closed()).collect(),
    );
    // Only replies may enter a network. This also isolates networks from each other.
    rules.rule("forward", vec![to_link(UPLINK_PATTERN), drop()]);
    rules.base_chain("input", "filter", "input", 0, "accept");
    // Nothing else on this host serves guests.
    rules.rule("input", vec![from_link(UPLINK_PATTERN), drop()]);
    // VXLAN arrives only through WireGuard, so a packet here is forged.
    rules.counter("overlay");
    let port = matches(payload("udp", "dport"), json!(OVERLAY_PORT));
    rules.rule("input", vec![port, count("overlay"), drop()]);
    rules.base_chain("postrouting", "nat", "postrouting", 100, "accept");
    rules.rule("postrouting", vec![from(&[UPLINK_PREFIX]), masquerade()]);
    rules.finish()
}

/// Destinations that guests may not connect to, for the rules inside each network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Closed {
    /// The host's own subnets, which may have a LAN or a prefix of guests in them.
    pub ranges: Vec<IpPrefix>,
    /// The host's addresses, the controllers, and what the operator has closed.
    pub always: Vec<IpPrefix>,
    /// Elastic addresses on this host, which are open also within those ranges.
    pub except: BTreeSet<Ipv4Addr>,
}

/// Closes the host a second time, from inside a network's namespace. `nft flush ruleset`
/// on the host, which Debian's nftables.service runs, does not reach there.
pub fn guard_rules(closed: &Closed, ways: &Ways) -> Table {
    let mut rules = Rules::replacing("inet", "nube_guard");
    rules.set(
        "elastic",
        &["ipv4_addr"],
        closed.except.iter().map(text).collect(),
    );
    rules.base_chain("forward", "filter", "forward", -10, "accept");
    let chain = "outward";
    rules.chain(chain);
    rules.rule(
        "forward",
        vec![to_link(UPLINK), direction("original"), jump(chain)],
    );
    // The first match decides, so each exception comes before the wider range that is closed.
    rules.rule(
        chain,
        vec![matches(payload("ip", "daddr"), json!("@elastic")), accept()],
    );
    open_ports(&mut rules, chain, &ways.open_ranges);
    open_proxy(&mut rules, chain, &ways.proxy_sockets);
    let broadcast = ways.lan.as_ref().map(|lan| IpAddr::from(lan.whole.last()));
    let machines = ways
        .closed
        .iter()
        .copied()
        .chain(broadcast)
        .map(IpPrefix::from);
    close(
        &mut rules,
        chain,
        &[],
        [closed.always.clone(), machines.collect(), always_closed()].concat(),
    );
    let guests = ways.open_prefixes.iter().map(|prefix| prefix.guests());
    for range in guests.chain(ways.lan.as_ref().map(|lan| lan.whole.into())) {
        rules.rule(chain, vec![within("daddr", range), accept()]);
    }
    let whole = ways.open_prefixes.iter().map(|prefix| prefix.whole());
    close(
        &mut rules,
        chain,
        &[],
        whole.chain(closed.ranges.iter().copied()).collect(),
    );
    // Only global unicast addresses are open. Unique local addresses are the operator's, and NAT64
    // would lead back to closed ranges.
    rules.rule(
        chain,
        vec![
            differs(payload("ip6", "daddr"), prefix("2000::", 3)),
            drop(),
        ],
    );
    if ways.blocks_mail {
        // A reset lets the sender fail at once.
        let reset = json!({ "reject": { "type": "tcp reset" } });
        let is_mail = matches(payload("tcp", "dport"), json!(SMTP_PORT));
        rules.rule(chain, vec![is_mail, reset]);
    }
    rules.finish()
}

/// Returns the ranges that are closed on every host.
fn always_closed() -> Vec<IpPrefix> {
    vec![LINK_LOCAL.into(), MULTICAST_AND_ABOVE.into()]
}

/// Drops what matches and goes to one of these ranges.
fn close(rules: &mut Rules, chain: &str, matching: &[Value], ranges: Vec<IpPrefix>) {
    let (v4, v6): (Vec<_>, _) = outermost(ranges)
        .into_iter()
        .partition(|range| range.address().is_ipv4());
    for (family, ranges) in [("ip", v4), ("ip6", v6)]
        .into_iter()
        .filter(|(_, ranges)| !ranges.is_empty())
    {
        rules.rule(
            chain,
            [
                matching,
                &[matches(payload(family, "daddr"), prefixes(&ranges)), drop()],
            ]
            .concat(),
        );
    }
}

/// Rules of the WireGuard namespace. WireGuard authenticates the outer source address. The inner
/// source MAC must match it, because networks identify the sending host by that MAC.
pub fn overlay_rules(peers: &BTreeSet<Ipv4Addr>) -> Table {
    // Bit offset, past the UDP and VXLAN headers and the inner destination MAC.
    const INNER_SOURCE: u32 = (8 + 8 + 6) * 8;
    let mut rules = Rules::replacing("inet", OVERLAY_TABLE);
    rules.counter("overlay");
    let chain = |peer: &Ipv4Addr| format!("peer_{:08x}", peer.to_bits());
    for peer in peers {
        let chain = chain(peer);
        rules.chain(&chain);
        let [a, b, c, d, e, f] = transit_mac(*peer);
        let mac = json!(format!("0x{a:02x}{b:02x}{c:02x}{d:02x}{e:02x}{f:02x}"));
        rules.rule(
            &chain,
            vec![matches(raw("th", INNER_SOURCE, 48), mac), accept()],
        );
        rules.rule(&chain, vec![back()]);
    }
    let verdict = |peer: &Ipv4Addr| json!([peer.to_string(), jump(&chain(peer))]);
    let verdicts = peers.iter().map(verdict).collect();
    rules.verdicts("peers", &["ipv4_addr"], verdicts);
    rules.base_chain("input", "filter", "input", 0, "drop");
    let port = matches(payload("udp", "dport"), json!(OVERLAY_PORT));
    let source = json!({ "vmap": { "key": payload("ip", "saddr"), "data": "@peers" } });
    rules.rule("input", vec![port, source]);
    let is_segment_port = matches(payload("udp", "dport"), json!(segment::PORT));
    let is_admitted = matches(meta("mark"), json!(segment::rules::ADMITTED));
    rules.rule("input", vec![is_segment_port, is_admitted, accept()]);
    rules.rule("input", vec![count("overlay"), drop()]);
    rules.finish()
}

/// Rules of a testbed in the namespace that carries its bridge.
pub fn testbed_rules(table: &str, bridge: &str, subnet: Ipv4Prefix, gateway: Ipv4Addr) -> Table {
    let mut rules = Rules::replacing("inet", table);
    rules.base_chain("postrouting", "nat", "postrouting", 100, "accept");
    let elsewhere = differs(meta("oifname"), json!(bridge));
    rules.rule(
        "postrouting",
        vec![from(&[subnet]), elsewhere, masquerade()],
    );
    rules.base_chain("input", "filter", "input", 0, "accept");
    // Guest traffic arrives here with its emulated host's address. The outer host's other addresses
    // must not bypass the rules that close the testbed's subnet.
    let other_address = differs(payload("ip", "daddr"), json!(gateway.to_string()));
    rules.rule("input", vec![from_link(bridge), established(), accept()]);
    rules.rule("input", vec![from_link(bridge), other_address, drop()]);
    rules.finish()
}

/// Returns the prefixes that no other prefix of the list contains, because nft refuses overlaps.
fn outermost(mut prefixes: Vec<IpPrefix>) -> Vec<IpPrefix> {
    prefixes.sort_by_key(|prefix| (prefix.address(), prefix.length()));
    prefixes.dedup_by(|next, outer| outer.contains(*next));
    prefixes
}

fn prefixes(list: &[impl Into<IpPrefix> + Copy]) -> Value {
    let ranges = list.iter().map(|range| (*range).into());
    any_of(
        ranges
            .map(|range: IpPrefix| prefix(range.address(), range.length()))
            .collect(),
    )
}

fn from(list: &[Ipv4Prefix]) -> Value {
    matches(payload("ip", "saddr"), prefixes(list))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn nested_prefixes_are_left_out() {
        let lan = IpPrefix::around(Ipv4Addr::new(10, 0, 0, 0), 8);
        let inside = IpPrefix::around(Ipv4Addr::new(10, 213, 7, 0), 24);
        let other = IpPrefix::around(Ipv4Addr::new(192, 0, 2, 0), 24);
        assert_eq!(outermost(vec![inside, other, lan, lan]), vec![lan, other]);
    }
}
