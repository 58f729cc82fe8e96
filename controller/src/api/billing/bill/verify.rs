//! Compares the live ledger with a replay of the log, with the usage recomputed from the committed
//! transitions, with the hosts' traffic totals, and with the invoices.

use std::collections::BTreeMap;

use nube_billing::verify::amount_again;
use nube_billing::{Transition, Unit, rate_traffic};
use nube_proto::v1;
use nube_state::TrafficUsage;
use nube_state::billing::invoice;
use nube_state::billing::ledger::Ledger;
use nube_types::{InstanceId, ProjectId, TimestampMs};
use tonic::Status;

use crate::archive::Reader;
use crate::replica::replay::Proof;

/// Limit on the findings in one response.
const FINDINGS_MAX: usize = 100;

/// Runs all checks, and lists what they find. With `only`, the ledger and invoices of other
/// projects are left out, but the state hashes always cover the whole state.
pub fn verify(
    reader: &mut Reader<'_>,
    proof: &Proof,
    only: Option<ProjectId>,
) -> Result<v1::BillVerification, Status> {
    let state = reader.state;
    let mut result = v1::BillVerification {
        index: state.index,
        snapshot_index: proof.snapshot_index,
        entries_replayed: proof.entries_replayed,
        state_hash: hex::encode(proof.live),
        replayed_state_hash: hex::encode(proof.replayed),
        ..v1::BillVerification::default()
    };
    if proof.live != proof.replayed {
        let text = "the replayed state has another hash";
        result.findings.push(text.to_owned());
    }
    if !proof.same_ledger {
        let text = "the replayed ledger differs";
        result.findings.push(text.to_owned());
    }
    let is_own = |project| only.is_none_or(|only| only == project);
    // The hash chain links the invoices of all projects, so every invoice must be read.
    let mut chain = invoice::Chain::default();
    let mut with_children = Vec::new();
    for invoice in reader.invoices(None, None, 0) {
        let invoice = invoice?;
        if !chain.link(&invoice) && is_own(invoice.document.project) {
            let text = format!("the hash chain breaks at {}", invoice.document.number);
            result.findings.push(text);
        }
        let document = invoice.document;
        if is_own(document.project) && document.children().next().is_some() {
            with_children.push(document);
        }
    }
    for document in with_children {
        verify_children(reader, &document, &mut result)?;
    }
    // Check each project's ledger against its own transitions, traffic and invoices.
    let projects = reader.projects(only, TimestampMs(0)).into_iter();
    let mut histories: BTreeMap<_, _> = projects.map(|project| (project, Vec::new())).collect();
    for transition in state
        .transitions
        .iter()
        .filter(|transition| is_own(transition.project))
    {
        let history = histories.entry(transition.project).or_default();
        history.push(transition);
    }
    for (project, history) in histories {
        reader.ledger(project, TimestampMs(0), |ledger| {
            verify_time(ledger, history, &mut result);
            verify_traffic(ledger, &mut result);
            verify_invoices(ledger, &mut result);
        })?;
        result.findings.truncate(FINDINGS_MAX);
    }
    result.exact = result.findings.is_empty();
    Ok(result)
}

/// Recomputes the usage intervals from the state transitions, and compares them with the ledger.
fn verify_time(ledger: Ledger<'_>, live: Vec<&Transition>, result: &mut v1::BillVerification) {
    let book = &ledger.state.prices;
    let now = ledger.state.time;
    let archived = ledger.archived.iter().flat_map(|rows| &rows.transitions);
    let mut transitions: Vec<_> = archived.chain(live).cloned().collect();
    transitions.sort_by_key(|transition| transition.index);
    let intervals: Vec<_> = ledger.intervals().into_iter().cloned().collect();
    let report = nube_billing::verify(&transitions, &intervals, book, now);
    let findings = report.findings.iter().take(FINDINGS_MAX);
    result
        .findings
        .extend(findings.map(|finding| format!("{finding:?}")));
    result.intervals += intervals.len() as u64;
    result.transitions += transitions.len() as u64;
    result.seconds_ledger += intervals
        .iter()
        .map(|interval| interval.seconds(now))
        .sum::<u64>();
    result.seconds_recomputed += report.seconds;
}

/// Checks that each instance's rows add up to its reported totals, and recomputes each amount
/// independently.
fn verify_traffic(ledger: Ledger<'_>, result: &mut v1::BillVerification) {
    let mut sums: BTreeMap<InstanceId, (u64, u64)> = BTreeMap::new();
    for usage in ledger.traffic() {
        let (out, received) = sums.entry(usage.instance).or_default();
        *out = out.saturating_add(usage.bytes_out);
        *received = received.saturating_add(usage.bytes_in);
    }
    for (instance, (out, received)) in sums {
        let counter = ledger.state.traffic_counters.get(&instance);
        // The counter is removed with its instance, which leaves only the ledger.
        let totals = counter.map_or((out, received), |counter| {
            (counter.bytes_out, counter.bytes_in)
        });
        result.bytes_ledger = result.bytes_ledger.saturating_add(out);
        let (reported_out, _) = totals;
        result.bytes_recomputed = result.bytes_recomputed.saturating_add(reported_out);
        if totals != (out, received) {
            result.findings.push(format!(
                "traffic of {instance}: {totals:?} reported, {out} and {received} in the ledger"
            ));
        }
    }
    let all_time = TimestampMs(0)..TimestampMs(u64::MAX);
    let rows = ledger.traffic().map(TrafficUsage::row);
    for line in rate_traffic(rows, &ledger.state.prices, all_time) {
        if line.amount != amount_again(line.quantity, line.price_nanos, Unit::Byte) {
            let text = format!("amount of {} differs", line.id());
            result.findings.push(text);
        }
    }
}

/// Checks that each invoice lists the usage that the ledger has for its month.
fn verify_invoices(ledger: Ledger<'_>, result: &mut v1::BillVerification) {
    for invoice in ledger.invoices() {
        let document = &invoice.document;
        result.invoices += 1;
        if !document.is_credit_note() && document.usage() != ledger.recount(document.month) {
            let text = format!("{} differs from the usage of its month", document.number);
            result.findings.push(text);
        }
    }
}

/// Checks that each child's line equals the usage in that child's ledger.
fn verify_children(
    reader: &mut Reader<'_>,
    document: &nube_billing::invoice::Document,
    result: &mut v1::BillVerification,
) -> Result<(), Status> {
    let month = document.month;
    for (child, billed) in document.children() {
        let items = reader.ledger(child, month.start(), |ledger| ledger.recount(month))?;
        if nube_billing::statement::net(&items) != billed {
            result.findings.push(format!(
                "{} differs from the usage of {child}",
                document.number
            ));
        }
    }
    Ok(())
}
