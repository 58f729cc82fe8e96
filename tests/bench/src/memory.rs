//! Measures the controller's resident memory per idle, running instance, as the growth of RSS. This
//! includes the record, indexes and ledger.
//!
//! The audit log and the request history have fixed limits, and are filled first. The lower bound
//! is the encoded size of the same rows in the store.

use std::{fs, process};

use anyhow::Context;

use crate::cluster::Cluster;
use crate::measurement::{Aim, Measurement};

const NODES: u64 = 1_000;
const BYTES_MAX: f64 = 264.0;

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let sizes: &[u64] = if quick {
        &[100_000]
    } else {
        &[100_000, 1_000_000]
    };
    let mut cluster = Cluster::new(NODES)?;
    cluster.fill_histories()?;
    let empty = resident_bytes(process::id())?;
    let mut measurements = Vec::new();
    for &size in sizes {
        cluster.launch_to(size)?;
        cluster.run_all()?;
        let grown = resident_bytes(process::id())?.saturating_sub(empty) as f64 / size as f64;
        let stored = row_bytes(&cluster) as f64 / size as f64;
        let name = format!("memory per idle instance, {size} of them");
        // The target is in bytes. The ratio shows the distance from the lower bound.
        let measurement = Measurement::alone(&name, "B", &[grown])?.aim(Aim::AtMost(BYTES_MAX));
        let floor = Measurement::beside(&name, "B", &[grown], "stored rows", &[stored])?;
        measurements.push(Measurement {
            peer: floor.peer,
            ratio: floor.ratio,
            ..measurement
        });
    }
    let inline = std::mem::size_of::<nube_state::Instance>();
    let note = format!("the record alone is {inline} B before what it points to");
    Ok(measurements
        .into_iter()
        .map(|measurement| measurement.note(note.clone()))
        .collect())
}

fn row_bytes(cluster: &Cluster) -> u64 {
    let state = &cluster.state;
    let rows = state.instances.rows().chain(state.usage.rows());
    rows.chain(state.transitions.rows())
        .map(|(key, value)| (key.len() + value.len()) as u64)
        .sum()
}

pub fn resident_bytes(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let number = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(number.context("VmRSS")?.parse::<u64>()? << 10)
}
