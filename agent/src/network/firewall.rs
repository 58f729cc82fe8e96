//! nftables rules that protect the host, the WireGuard namespace and testbeds. The policy of a
//! network is in `network::rules`.
//!
//! ```text
//!  network ─► veth nl-… ─► forward (own elastic addresses or the link's; not to
//!             the host's networks, not to other networks) ─► masquerade ─► world
//!  world ─► forward (elastic addresses only) ─► veth nl-… ─► network
//!  world ─► input (no packets of networks: they come through WireGuard)
//!  WireGuard ─► input of its namespace (known hosts, each with its own MAC)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use nube_types::net::{Ipv4Prefix, LINK_LOCAL, transit_mac};
use serde_json::{Value, json};

use crate::host::nft::word::{
    accept, back, concat, count, differs, direction, drop, established, from_link, jump,
    masquerade, matches, meta, payload, raw, text, to_link,
};
use crate::host::nft::{Rules, Table};
use crate::network::rules::UPLINK;

/// Matches the veths from the host's namespace into networks.
pub const UPLINK_PATTERN: &str = "nl-*";
/// Address range of those veths.
pub const UPLINK_PREFIX: Ipv4Prefix = Ipv4Prefix::fixed([169, 254, 64, 0], 18);
/// IANA's VXLAN port. Used only inside WireGuard.
pub const OVERLAY_PORT: u16 = 4789;
/// The table that filters packets from other hosts.
pub const OVERLAY_TABLE: &str = "nube_hosts";
const MULTICAST_AND_ABOVE: Ipv4Prefix = Ipv4Prefix::fixed([224, 0, 0, 0], 3);

/// Inbound traffic that the host forwards.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPolicy {
    /// Elastic addresses that this host answers for, and the link to each.
    pub elastic: BTreeMap<Ipv4Addr, String>,
}

/// Rules of the agent's own namespace.
pub fn host_rules(table: &str, closed: &[Ipv4Prefix], policy: &HostPolicy) -> Table {
    let mut rules = Rules::replacing("inet", table);
    let pair = |(address, link): (&Ipv4Addr, &String)| concat(vec![json!(link), text(address)]);
    let pairs = policy.elastic.iter().map(pair).collect();
    rules.set("elastic", &["ifname", "ipv4_addr"], pairs);
    rules.counter("foreign");
    rules.base_chain("forward", "filter", "forward", 0, "accept");
    // First, so that established flows also stop using an address that has moved.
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
    let inward = concat(vec![meta("oifname"), payload("ip", "daddr")]);
    rules.rule(
        "forward",
        vec![matches(inward, json!("@elastic")), accept()],
    );
    let mut closed = closed.to_vec();
    closed.extend([LINK_LOCAL, MULTICAST_AND_ABOVE]);
    let closed = outermost(closed);
    rules.rule(
        "forward",
        vec![from_link(UPLINK_PATTERN), to(&closed), drop()],
    );
    // Only replies may enter a network. This also isolates networks from each other.
    rules.rule("forward", vec![to_link(UPLINK_PATTERN), drop()]);
    rules.base_chain("input", "filter", "input", 0, "accept");
    // No address of this host serves guests.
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
    pub ranges: Vec<Ipv4Prefix>,
    /// Elastic addresses on this host, which are open also within those ranges.
    pub except: BTreeSet<Ipv4Addr>,
}

/// Closes the host a second time, from inside a network's namespace. `nft flush ruleset`
/// on the host, which Debian's nftables.service runs, does not reach there.
pub fn guard_rules(closed: &Closed) -> Table {
    let mut rules = Rules::replacing("inet", "nube_guard");
    rules.set(
        "elastic",
        &["ipv4_addr"],
        closed.except.iter().map(text).collect(),
    );
    rules.base_chain("forward", "filter", "forward", -10, "accept");
    let ranges = [&closed.ranges[..], &[LINK_LOCAL, MULTICAST_AND_ABOVE]].concat();
    rules.rule(
        "forward",
        vec![
            to_link(UPLINK),
            direction("original"),
            to(&outermost(ranges)),
            differs(payload("ip", "daddr"), json!("@elastic")),
            drop(),
        ],
    );
    rules.finish()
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

/// Prefixes that no other prefix of the list contains: nft refuses overlaps.
fn outermost(mut prefixes: Vec<Ipv4Prefix>) -> Vec<Ipv4Prefix> {
    prefixes.sort_by_key(|prefix| (prefix.length(), prefix.address()));
    let mut kept: Vec<Ipv4Prefix> = Vec::new();
    for prefix in prefixes {
        if !kept.iter().any(|outer| outer.contains(prefix)) {
            kept.push(prefix);
        }
    }
    kept
}

fn prefixes(list: &[Ipv4Prefix]) -> Value {
    let items: Vec<Value> = list
        .iter()
        .map(|prefix| {
            json!({ "prefix": { "addr": prefix.address().to_string(), "len": prefix.length() } })
        })
        .collect();
    json!({ "set": items })
}

fn to(list: &[Ipv4Prefix]) -> Value {
    matches(payload("ip", "daddr"), prefixes(list))
}

fn from(list: &[Ipv4Prefix]) -> Value {
    matches(payload("ip", "saddr"), prefixes(list))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn nested_prefixes_are_left_out() {
        let lan = Ipv4Prefix::around(Ipv4Addr::new(10, 0, 0, 0), 8);
        let inside = Ipv4Prefix::around(Ipv4Addr::new(10, 213, 7, 0), 24);
        let other = Ipv4Prefix::around(Ipv4Addr::new(192, 0, 2, 0), 24);
        assert_eq!(outermost(vec![inside, other, lan, lan]), vec![lan, other]);
    }
}
