//! Closes a small and a ten times larger month in process, without disk or replication. The sums
//! are timed first, and then DuckDB's over the same rows; both must agree.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use nube_billing::UtcMonth;
use nube_billing::statement::{Charge, Item};
use nube_state::State;
use nube_state::billing::closing;
use nube_types::ProjectId;

use super::duckdb::{self, Sums};
use super::history::History;
use super::rows::Rows;
use super::{DELAY_MS_MAX, PROJECTS, ms};
use crate::measurement::{Aim, Measurement};

/// Runs of each instance, each of which is one usage row.
const RUNS: u32 = 10;
const ROUNDS: u64 = 3;
/// Of the time per row. Deeper trees and more cache misses still count as linear growth.
const GROWTH_MAX: f64 = 1.2;

pub fn run(month: UtcMonth, python: &Path, quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    let mut per_row = Vec::new();
    for instances in if quick { [1, 10] } else { [10, 100] } {
        let mut history = History::new(month, PROJECTS)?;
        let rows = Rows {
            month,
            projects: 1..PROJECTS + 1,
            instances,
            runs: RUNS,
        };
        rows.fill(&mut history.state)?;
        history.pass(month)?;
        let count = history.state.usage.len();
        measurements.push(sums(&history.state, month, python)?);

        history.longest = Duration::ZERO;
        let begun = Instant::now();
        history.close(month)?;
        let seconds = begun.elapsed().as_secs_f64();
        let state = &history.state;
        let left = state.usage.len() + state.transitions.len() + state.descriptions.len();
        anyhow::ensure!(left == 0, "{left} rows stay in memory");

        let invoices = state.invoices.len();
        let files = state.archives.len();
        let note = format!("{invoices} invoices; {files} files encoded and hashed, not written");
        let name = format!("close a month, {count} rows, in process");
        measurements.push(Measurement::alone(&name, "s", &[seconds])?.note(note));
        let name = format!("longest entry of closing, {count} rows");
        let longest = Measurement::alone(&name, "ms", &[ms(history.longest)])?;
        measurements.push(longest.aim(Aim::AtMost(DELAY_MS_MAX)));
        per_row.push((count, seconds * 1e6 / count as f64));
    }
    let (small, small_us) = per_row[0];
    let (large, large_us) = per_row[1];
    let name = format!("closing time per row, {large} rows");
    let peer = format!("{small} rows");
    let growth = Measurement::beside(&name, "us", &[large_us], &peer, &[small_us])?;
    measurements.push(growth.aim(Aim::AtMost(GROWTH_MAX)));
    Ok(measurements)
}

fn sums(state: &State, month: UtcMonth, python: &Path) -> anyhow::Result<Measurement> {
    let mut ours = Vec::new();
    let mut found = Sums::new();
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        let statements = closing::statements(state, month);
        ours.push(ms(begun.elapsed()));
        found = quantities(statements);
    }
    let theirs = duckdb::sums(python, state, month, ROUNDS)?;
    if let Some(sum) = found.symmetric_difference(&theirs.sums).next() {
        anyhow::bail!("Nube and DuckDB disagree about {sum:?}");
    }
    let name = format!("sums of a month, {} rows", state.usage.len());
    let peer = format!("DuckDB {}", duckdb::VERSION);
    let measurement = Measurement::beside(&name, "ms", &ours, &peer, &theirs.times_ms)?;
    let note = format!("{} sums agree; one thread against two", found.len());
    Ok(measurement.aim(Aim::AtMost(1.0)).note(note))
}

fn quantities(statements: BTreeMap<ProjectId, Vec<Item>>) -> Sums {
    let mut sums = Sums::new();
    for (project, items) in statements {
        sums.extend(items.into_iter().filter_map(|item| match item.charge {
            Charge::Usage {
                resource, quantity, ..
            } => Some((project.0, resource, quantity)),
            _ => None,
        }));
    }
    sums
}
