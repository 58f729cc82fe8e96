//! The rules that make a segment a hub, and those that admit its frames from other hosts.
//!
//! A hub learns no addresses, so no guest can fill a table, and a move leaves nothing stale. Each
//! frame ends at the ingress hook, so the host's own stack never sees one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use nube_types::limits::{SEGMENT_BROADCASTS_PER_SECOND_MAX, SEGMENT_FRAMES_PER_SECOND_MAX};
use serde_json::{Value, json};

use super::plan::Plan;
use crate::host::nft::word::{any_of, assign, drop, matches, meta, payload, raw, text};
use crate::host::nft::{Rules, Table};
use crate::network::rules::limit::over_bandwidth;

pub const TABLE: &str = "nube_segments";
/// The mark of a packet whose sender has an interface on its segment.
pub const ADMITTED: u32 = 1;
/// The bit of a frame that makes its destination a broadcast or multicast address.
const GROUP_BIT: u32 = 7;
/// The bit offset of the VXLAN identifier, from the start of the UDP header. A reserved byte
/// follows the identifier.
const IDENTIFIER_AT: u32 = (8 + 4) * 8;
/// A burst may have this fraction (1/n) of a second's frames.
const BURSTS_PER_SECOND: u32 = 10;

/// Returns the table of a network's segments. `indexes` has the devices that exist.
pub fn hub(plan: &Plan, indexes: &BTreeMap<String, u32>) -> Table {
    let mut rules = Rules::replacing("netdev", TABLE);
    for (number, segment) in &plan.0 {
        let ports = segment
            .ports
            .iter()
            .filter_map(|port| Some((port, *indexes.get(&port.device)?)));
        let ports = Vec::from_iter(ports);
        let local = Vec::from_iter(ports.iter().map(|(_, index)| *index));
        let tunnel_name = super::tunnel_name(*number);
        let tunnel = indexes
            .get(&tunnel_name)
            .copied()
            .filter(|_| !segment.hosts.is_empty());
        // The copies on other hosts count too, as far as this host knows of them.
        let copies = (local.len().saturating_sub(1) + segment.hosts.len()).max(1);
        let share = |limit: u32| limit / u32::try_from(copies).unwrap_or(limit);

        for (port, index) in &ports {
            let chain = format!("from_{index}");
            rules.ingress_chain(&chain, &port.device);
            let is_to_group = matches(raw("ll", GROUP_BIT, 1), json!(1));
            rules.rule(
                &chain,
                vec![
                    is_to_group,
                    over_rate(share(SEGMENT_BROADCASTS_PER_SECOND_MAX)),
                    drop(),
                ],
            );
            rules.rule(
                &chain,
                vec![over_rate(share(SEGMENT_FRAMES_PER_SECOND_MAX)), drop()],
            );
            if port.bandwidth_mbit > 0 {
                rules.rule(&chain, vec![over_bandwidth(port.bandwidth_mbit), drop()]);
            }
            let others = local.iter().copied().filter(|other| other != index);
            copy_to(&mut rules, &chain, &Vec::from_iter(others.chain(tunnel)));
        }
        if let Some(index) = tunnel {
            // The sender's host has sent the frame to all other hosts already.
            let chain = format!("from_{index}");
            rules.ingress_chain(&chain, &tunnel_name);
            copy_to(&mut rules, &chain, &local);
        }
    }
    rules.finish()
}

/// Matches the frames beyond this rate.
fn over_rate(frames_per_second: u32) -> Value {
    let burst = frames_per_second / BURSTS_PER_SECOND;
    json!({ "limit": { "rate": frames_per_second, "per": "second", "burst": burst, "inv": true } })
}

/// Sends a frame to these devices. The last one gets the original, which saves a copy.
fn copy_to(rules: &mut Rules, chain: &str, devices: &[u32]) {
    let Some((last, others)) = devices.split_last() else {
        return;
    };
    for index in others {
        rules.rule(chain, vec![json!({ "dup": { "addr": index } })]);
    }
    rules.rule(chain, vec![json!({ "fwd": { "dev": last } })]);
}

/// Returns the table of the WireGuard namespace that marks the packets of hosts on their own segments.
/// WireGuard has authenticated the source address, and the namespace drops what has no mark.
pub fn senders(segments_by_host: &BTreeMap<Ipv4Addr, BTreeSet<u32>>) -> Table {
    let mut rules = Rules::replacing("inet", TABLE);
    rules.base_chain("input", "filter", "input", -10, "accept");
    for (host, segments) in segments_by_host {
        let identifiers = segments.iter().map(|segment| json!(segment << 8));
        rules.rule(
            "input",
            vec![
                matches(payload("udp", "dport"), json!(super::PORT)),
                matches(payload("ip", "saddr"), text(host)),
                matches(raw("th", IDENTIFIER_AT, 32), any_of(identifiers.collect())),
                assign(meta("mark"), json!(ADMITTED)),
            ],
        );
    }
    rules.finish()
}
