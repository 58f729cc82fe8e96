//! Measures billing on states that are built in process, and restored into real controllers where
//! a process or a client matters. All histories end with the newest month that can close today.

mod close;
mod controller;
mod duckdb;
pub mod growth;
mod history;
mod rows;
mod serve;
mod years;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nube_billing::UtcMonth;
use nube_types::TimestampMs;

use crate::measurement::Measurement;

/// The most that a cluster can have.
const PROJECTS: u64 = nube_types::limits::PROJECTS_MAX as u64;
/// How long closing a month may delay a write.
const DELAY_MS_MAX: f64 = 100.0;

pub fn last_month() -> anyhow::Result<UtcMonth> {
    let now_ms = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    let open = UtcMonth::containing(TimestampMs(now_ms - history::GRACE_MS));
    Ok(UtcMonth(open.0 - 1))
}

pub async fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let python = duckdb::install()?;
    let month = last_month()?;
    let mut measurements = years::run(month, quick).await?;
    measurements.extend(serve::run(month, quick).await?);
    measurements.extend(close::run(month, &python, quick)?);
    Ok(measurements)
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
