//! Bandwidth limits. They have a table of their own, because replacing one refills its buckets.

use serde_json::json;

use super::Policy;
use crate::host::nft::word::{drop, goto, meta};
use crate::host::nft::{Rules, Standing, Table};

const TABLE: &str = "nube_limits";
const BYTES_PER_MBIT: u64 = 125_000;

/// Matches the packets beyond this rate. The kernel's bucket holds one second of traffic.
pub fn over_bandwidth(mbit_per_s: u32) -> serde_json::Value {
    let kib = u64::from(mbit_per_s) * BYTES_PER_MBIT / 1024;
    json!({ "limit": { "rate": kib, "rate_unit": "kbytes", "per": "second", "inv": true } })
}

/// The limited taps of a network on this host, with their Mbit/s.
pub struct Limits(Vec<(String, u32)>);

impl Limits {
    pub fn for_network(policy: &Policy<'_>) -> Self {
        let taps = policy
            .local()
            .into_iter()
            .map(|(tap, port)| (tap, port.bandwidth_mbit));
        Self(taps.filter(|(_, mbit)| *mbit > 0).collect())
    }

    /// Returns `None` if the network has never had a limit.
    pub fn table(&self, standing: &Standing) -> Option<Table> {
        if self.0.is_empty() && !standing.has("inet", TABLE) {
            return None;
        }
        let mut rules = Rules::replacing("inet", TABLE);
        // The chains come after the filter and before the meter, so that a drop costs nothing.
        for (link, priority) in [("iifname", 5), ("oifname", 6)] {
            let mut taps = Vec::new();
            for (tap, mbit) in &self.0 {
                let chain = format!("{link}_{tap}");
                rules.chain(&chain);
                rules.rule(&chain, vec![over_bandwidth(*mbit), drop()]);
                taps.push(json!([tap, goto(&chain)]));
            }
            let name = format!("by_{link}");
            rules.verdicts(&name, &["ifname"], taps);
            rules.base_chain(&name, "filter", "forward", priority, "accept");
            rules.rule(
                &name,
                vec![json!({ "vmap": { "key": meta(link), "data": format!("@{name}") } })],
            );
        }
        Some(rules.finish())
    }
}
