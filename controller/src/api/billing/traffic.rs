//! Converts traffic rows for rating and verifies them against the totals that hosts reported.

use std::collections::BTreeMap;

use nube_billing::verify::amount_again;
use nube_billing::{TrafficRow, Unit, UtcDay, rate_traffic};
use nube_state::{State, TrafficUsage};
use nube_types::{InstanceId, ProjectId, TimestampMs};

pub fn row(usage: &TrafficUsage) -> TrafficRow {
    TrafficRow {
        instance: usage.instance,
        project: usage.project,
        day: UtcDay(usage.day.into()),
        price_version: usage.price_version,
        bytes_out: usage.bytes_out,
        bytes_in: usage.bytes_in,
        first_index: usage.first_index,
        last_index: usage.last_index,
    }
}

pub struct Verified {
    /// Summed over the ledger's rows.
    pub bytes_ledger: u64,
    /// Summed over what hosts reported.
    pub bytes_recomputed: u64,
    pub findings: Vec<String>,
}

/// Checks that each instance's rows add up to its reported totals, and recomputes each amount
/// independently.
pub fn verify(state: &State, only: Option<ProjectId>) -> Verified {
    let mut sums: BTreeMap<InstanceId, (u64, u64)> = BTreeMap::new();
    let mine = |usage: &&TrafficUsage| only.is_none_or(|only| only == usage.project);
    for usage in state.traffic_usage.iter().filter(mine) {
        let sum = sums.entry(usage.instance).or_default();
        sum.0 = sum.0.saturating_add(usage.bytes_out);
        sum.1 = sum.1.saturating_add(usage.bytes_in);
    }
    let mut verified = Verified {
        bytes_ledger: 0,
        bytes_recomputed: 0,
        findings: Vec::new(),
    };
    for (instance, (out, received)) in &sums {
        let counter = state.traffic_counters.get(instance);
        // The counter is removed with its instance, which leaves only the ledger.
        let totals = counter.map_or((*out, *received), |counter| {
            (counter.bytes_out, counter.bytes_in)
        });
        verified.bytes_ledger = verified.bytes_ledger.saturating_add(*out);
        verified.bytes_recomputed = verified.bytes_recomputed.saturating_add(totals.0);
        if totals != (*out, *received) {
            let text = format!(
                "traffic of {instance}: {totals:?} reported, {out} and {received} in the ledger"
            );
            verified.findings.push(text);
        }
    }
    let all = TimestampMs(0)..TimestampMs(u64::MAX);
    let rows = state.traffic_usage.iter().filter(mine).map(row);
    for line in rate_traffic(rows, &state.prices, all) {
        if line.amount != amount_again(line.quantity, line.price_nanos, Unit::Byte) {
            verified
                .findings
                .push(format!("amount of {} differs", line.id()));
        }
    }
    verified
}
