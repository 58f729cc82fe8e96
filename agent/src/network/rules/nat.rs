//! NAT rules: elastic addresses, load balancers, and masquerading for all other traffic.

use serde_json::{Value, json};

use super::{OVERLAY, Policy, UPLINK, balance};
use crate::host::nft::Rules;
use crate::host::nft::word::{
    any_of, concat, differs, masquerade, matches, meta, payload, text, to_link, within,
};

/// Adds the chains for DNAT before routing and for SNAT after it.
pub fn chains(rules: &mut Rules, policy: &Policy<'_>) {
    let chain = "to_prerouting";
    rules.base_chain(chain, "nat", "prerouting", -100, "accept");
    balance::translate(rules, chain, policy);
    // The translation also applies to the network's own guests (hairpin NAT).
    let inward = policy
        .elastic()
        .map(|(public, private, _)| (public, private));
    if let Some(dnat) = translation("dnat", "daddr", inward) {
        let inside = differs(meta("iifname"), json!(OVERLAY));
        rules.rule(chain, vec![inside, dnat]);
    }
    balance::refuse(rules);

    let chain = "to_postrouting";
    rules.base_chain(chain, "nat", "postrouting", 100, "accept");
    balance::hide_client(rules, chain, policy);
    // A guest drops a packet that comes from its own address, so a flow to its own elastic address
    // gets that address as its source.
    let self_pair = |(_, private, _)| concat(vec![text(private), text(private)]);
    let outward = policy
        .elastic()
        .map(|(public, private, _)| (private, public));
    if let Some(snat) = translation("snat", "saddr", outward) {
        let ends = concat(vec![payload("ip", "saddr"), payload("ip", "daddr")]);
        let to_itself = matches(ends, any_of(policy.elastic().map(self_pair).collect()));
        rules.rule(chain, vec![to_itself, snat]);
    }
    if policy.spec.internet_gateway && policy.spec.outside.ways.lan.is_none() {
        // The first match decides: a NAT gateway, then an elastic address, then masquerading.
        for nat in policy.nats() {
            let snat = json!({ "snat": { "family": "ip", "addr": text(nat.address) } });
            rules.rule(
                chain,
                vec![to_link(UPLINK), within("saddr", nat.range), snat],
            );
        }
        let announced = policy.elastic().filter(|(_, _, announced)| *announced);
        let outward = announced.map(|(public, private, _)| (private, public));
        if let Some(snat) = translation("snat", "saddr", outward) {
            rules.rule(chain, vec![to_link(UPLINK), snat]);
        }
        rules.rule(
            chain,
            vec![
                to_link(UPLINK),
                matches(meta("nfproto"), json!("ipv4")),
                masquerade(),
            ],
        );
    }
}

/// Returns a `dnat` or `snat` statement that maps an address field, or `None` without any pairs.
fn translation(
    verb: &str,
    field: &str,
    pairs: impl Iterator<Item = (std::net::Ipv4Addr, std::net::Ipv4Addr)>,
) -> Option<Value> {
    let pairs: Vec<Value> = pairs
        .map(|(from, to)| json!([from.to_string(), to.to_string()]))
        .collect();
    let map = json!({ "map": { "key": payload("ip", field), "data": { "set": pairs } } });
    (!pairs.is_empty()).then(|| json!({ verb: { "family": "ip", "addr": map } }))
}
