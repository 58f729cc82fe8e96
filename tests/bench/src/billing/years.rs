//! Compares the RSS of real controllers, restored after 2 and after 24 closed months of one steady
//! workload. A third has further invoices, because the RSS of a few thousand is lost in the noise.

use std::time::Duration;

use anyhow::Context;
use nube_billing::UtcMonth;
use nube_state::State;
use nube_state::billing::invoice;
use nube_types::TimestampMs;
use nube_types::limits::NODE_UNREACHABLE_MS;

use super::controller::Controller;
use super::history::History;
use crate::measurement::{Aim, Measurement};

const PROJECTS: u64 = 100;
const HOSTS: u64 = 20;
/// Per project, for the whole history.
const RUNNING: u64 = 50;
const DAY_MS: u64 = 86_400_000;
const MIB: f64 = 1_048_576.0;
const RATIO_MAX: f64 = 1.2;

pub async fn run(last: UtcMonth, quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let (jobs, copies) = if quick { (10, 20_000) } else { (50, 50_000) };
    let young = steady(last, 2, jobs)?;
    let old = steady(last, 24, jobs)?;
    let controllers = [
        Controller::restore(&young).await?,
        Controller::restore(&old).await?,
        Controller::restore(&with_copies(old.clone(), copies)?).await?,
    ];
    // The last change is that the silent hosts become unreachable.
    tokio::time::sleep(Duration::from_millis(NODE_UNREACHABLE_MS + 2_000)).await;
    let mut young_mib = Vec::new();
    let mut old_mib = Vec::new();
    let mut per_invoice = Vec::new();
    for _ in 0..5 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let [young, old, copied] = controllers.each_ref().map(Controller::resident_bytes);
        let young = young?;
        let old = old?;
        let copied = copied?;
        young_mib.push(young / MIB);
        old_mib.push(old / MIB);
        per_invoice.push((copied - old) / f64::from(copies));
    }
    let name = "controller memory after 24 closed months";
    let memory = Measurement::beside(name, "MiB", &old_mib, "2 months", &young_mib)?;
    let workload = format!(
        "{PROJECTS} projects, {} running instances, {} more a month; restored, with {} invoices",
        PROJECTS * RUNNING,
        PROJECTS * jobs,
        old.invoices.len()
    );
    let each = Measurement::alone("controller memory per invoice", "B", &per_invoice)?;
    Ok(vec![
        memory.aim(Aim::AtMost(RATIO_MAX)).note(workload),
        each.note(format!("from {copies} more, with a seller and a buyer")),
    ])
}

/// Each month, every project also launches `jobs` instances and deletes them a day later.
fn steady(last: UtcMonth, months: u32, jobs: u64) -> anyhow::Result<State> {
    let first = UtcMonth(last.0 + 1 - months);
    let mut history = History::new(first, PROJECTS)?;
    history.add_hosts(HOSTS)?;
    history.launch(RUNNING)?;
    for month in first.through(last) {
        let day = |day: u64| TimestampMs(month.start().0 + day * DAY_MS);
        history.tick(day(1))?;
        let launched = history.launch(jobs)?;
        history.tick(day(2))?;
        history.delete(&launched)?;
        // These purge the deleted instances and the remembered requests.
        for number in 4..28 {
            history.tick(day(number))?;
        }
        history.close(month)?;
    }
    let instances = history.state.instances.len();
    let invoices = history.state.invoices.len();
    anyhow::ensure!(
        (instances as u64, invoices as u64) == (PROJECTS * RUNNING, PROJECTS * u64::from(months)),
        "{instances} instances and {invoices} invoices after {months} months"
    );
    Ok(history.state)
}

/// Extends the chain of invoices with copies of the newest.
fn with_copies(mut state: State, copies: u32) -> anyhow::Result<State> {
    let newest = state.invoices.iter().next_back();
    let mut copy = newest.context("an invoice")?.clone();
    for _ in 0..copies {
        copy.document.number.0 += 1;
        copy.document.previous_hash = copy.hash;
        copy.hash = invoice::hash(&copy.document);
        state.invoices.put(copy.clone());
    }
    Ok(state)
}
