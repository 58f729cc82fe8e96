//! Filters packets from other hosts: each source address is accepted only from the host where its
//! port is placed. A host that lost an instance can no longer send as it.

use std::net::{IpAddr, Ipv4Addr};

use nube_types::net::{transit_address, transit_mac};
use serde_json::json;

use super::OVERLAY;
use crate::host::nft::word::{
    accept, assign, concat, count, drop, mac, matches, meta, payload, text,
};
use crate::host::nft::{Element, Rules, Table};
use crate::network::spec::NetworkPortSpec;

/// Name of the table, in the family `netdev`.
pub const TABLE: &str = "nube_overlay";

/// The rules without their sources. An edge also sends as any client outside.
pub fn table(edges: impl Iterator<Item = Ipv4Addr>) -> Table {
    let mut rules = Rules::replacing("netdev", TABLE);
    rules.counter("fenced");
    rules.filled_set("sources_4", &["ether_addr", "ipv4_addr"]);
    rules.filled_set("sources_6", &["ether_addr", "ipv6_addr"]);
    rules.ingress_chain("c_in", OVERLAY);
    for (family, set) in [("ip", "@sources_4"), ("ip6", "@sources_6")] {
        let source = concat(vec![payload("ether", "saddr"), payload(family, "saddr")]);
        rules.rule("c_in", vec![matches(source, json!(set)), accept()]);
    }
    for edge in edges {
        let mark = assign(meta("mark"), json!(super::outside::FROM_EDGE));
        rules.rule(
            "c_in",
            vec![
                matches(payload("ether", "saddr"), mac(transit_mac(edge))),
                mark,
                accept(),
            ],
        );
    }
    rules.rule("c_in", vec![count("fenced"), drop()]);
    rules.finish()
}

/// The sources that a port adds on the host with the overlay address `own`.
pub fn port_sources(own: Ipv4Addr, port: &NetworkPortSpec) -> Vec<Element> {
    let Some(host) = port.remote_host(own) else {
        return Vec::new();
    };
    let v6 = port.address_v6.map(|address| source(host, address.into()));
    [source(host, port.address.into())]
        .into_iter()
        .chain(v6)
        .collect()
}

/// The source that a host has for itself.
pub fn host_source(host: Ipv4Addr) -> Element {
    source(host, transit_address(host).into())
}

fn source(host: Ipv4Addr, address: IpAddr) -> Element {
    let set = if address.is_ipv4() {
        "sources_4"
    } else {
        "sources_6"
    };
    Element {
        set: set.to_owned(),
        value: concat(vec![mac(transit_mac(host)), text(address)]),
    }
}
