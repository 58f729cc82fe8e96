//! The block jobs that copy a running VM's local disks to the target of a move.
//!
//! QEMU from 8.2 on can miss writes between a mirror's start and the end of its first scan (QEMU
//! issue 3273). So a dirty bitmap of our own covers that time on every version, and its clusters
//! are copied again once the guest is paused.
//!
//! A mirror that fails or is cancelled during a guest's write corrupts QEMU's heap: the write still
//! uses the job's freed bitmap. So an error only pauses the job, and it ends with the guest paused.

use std::collections::{BTreeMap, BTreeSet};

use nube_proto::host::is_older_qemu;
use serde_json::{Value, json};

use super::send::version;
use super::{POLL, failed};
use crate::runtime::qemu::volume;
use crate::sandbox::qmp::{self, Qmp};

/// The names of the jobs, targets and sockets start with this.
const PREFIX: &str = "move-disk";
const EARLY_WRITES: &str = "move-early-writes";

/// Returns the name of a disk's mirror job, its target node and its socket.
pub fn name(number: usize) -> String {
    format!("{PREFIX}{number}")
}

pub struct Mirrors<'a> {
    control: &'a Qmp,
    /// The source nodes, by number.
    nodes: Vec<String>,
    /// The mirrors that may still be in their first scan.
    scanning: BTreeSet<usize>,
    /// The mirrors during whose first scan the guest has written nothing.
    untouched: BTreeSet<usize>,
}

impl<'a> Mirrors<'a> {
    pub fn new(control: &'a Qmp) -> Self {
        Self {
            control,
            nodes: Vec::new(),
            scanning: BTreeSet::new(),
            untouched: BTreeSet::new(),
        }
    }

    /// Mirrors each node, with its sync mode, to the target with the next [`name`]. After an error
    /// the guest may be paused until the move is undone.
    pub async fn start(&mut self, nodes: &[(String, &str)]) -> Result<(), qmp::Error> {
        let pauses = !nodes.is_empty() && needs_pause(self.control).await?;
        if pauses {
            self.control.ask("stop").await?;
        }
        for (node, sync) in nodes {
            self.start_job(node, sync).await?;
        }
        nube_failpoint::reach("move-mirroring");
        if pauses {
            self.control.ask("cont").await?;
        }
        Ok(())
    }

    async fn start_job(&mut self, node: &str, sync: &str) -> Result<(), qmp::Error> {
        let number = self.nodes.len();
        self.nodes.push(node.to_owned());
        self.scanning.insert(number);
        self.execute("block-dirty-bitmap-add", bitmap(node)).await?;
        // Each write goes to both hosts, so the mirror catches up with any guest.
        let job = json!({
            "job-id": name(number), "device": node, "target": name(number), "sync": sync,
            "copy-mode": "write-blocking", "auto-dismiss": false,
            "on-source-error": "stop", "on-target-error": "stop",
        });
        self.execute("blockdev-mirror", job).await
    }

    /// Returns whether all mirrors are ready, and the bytes that they have copied and have to copy.
    pub async fn poll(&mut self) -> Result<(bool, [u64; 2]), qmp::Error> {
        let jobs = self.check().await?;
        for number in self.scanning.clone() {
            // A mirror has no total before its scan has ended.
            let has_scanned = |job: &Value| {
                job["device"] == name(number)
                    && (job["status"] == "ready" || job["len"].as_u64() > Some(0))
            };
            if jobs.iter().any(has_scanned) {
                self.execute("block-dirty-bitmap-disable", bitmap(&self.nodes[number]))
                    .await?;
                self.scanning.remove(&number);
                let early_bytes = early_writes(self.control).await?;
                if early_bytes.get(&self.nodes[number]) == Some(&0) {
                    self.untouched.insert(number);
                }
            }
        }
        let sum = |key| {
            jobs.iter()
                .filter_map(|job| job[key].as_u64())
                .fold(0, u64::saturating_add)
        };
        let is_ready = jobs.iter().all(|job| job["status"] == "ready");
        Ok((is_ready, ["offset", "len"].map(sum)))
    }

    /// Makes the targets equal to their sources. The mirrors must be ready, and the guest paused.
    pub async fn finish(&self) -> Result<(), qmp::Error> {
        for number in 0..self.nodes.len() {
            // On a mirror that is ready, this flushes the target and succeeds.
            self.execute("block-job-cancel", json!({ "device": name(number) }))
                .await?;
        }
        self.concluded().await?;
        // Without early writes, copying them would only prolong the guest's pause by milliseconds.
        if self.untouched.len() == self.nodes.len() {
            return Ok(());
        }
        for (number, node) in self.nodes.iter().enumerate() {
            let job = json!({
                "job-id": name(number) + "-early", "device": node, "target": name(number),
                "sync": "bitmap", "bitmap": EARLY_WRITES, "bitmap-mode": "never",
                "auto-dismiss": false, "x-perf": crate::runtime::qemu::copy::job_limits(),
            });
            self.execute("blockdev-backup", job).await?;
        }
        self.concluded().await
    }

    async fn concluded(&self) -> Result<(), qmp::Error> {
        while (self.check().await?.iter()).any(|job| job["status"] != "concluded") {
            self.control.await_event(POLL).await;
        }
        Ok(())
    }

    /// Returns the jobs, or an error if one of them has failed.
    async fn check(&self) -> Result<Vec<Value>, qmp::Error> {
        let jobs = jobs(self.control).await?;
        match jobs.iter().find_map(error) {
            Some(error) => Err(failed(format!("copying a disk failed: {error}"))),
            None => Ok(jobs),
        }
    }

    async fn execute(&self, command: &str, arguments: Value) -> Result<(), qmp::Error> {
        self.control
            .execute(command, arguments, None)
            .await
            .map(drop)
    }
}

/// Before 8.0, QEMU crashes if an I/O thread handles a write before it has initialized a new job.
/// A paused VM's virtio disks are in the main loop, which initializes the job before it replies.
async fn needs_pause(control: &Qmp) -> Result<bool, qmp::Error> {
    Ok(is_older_qemu(&version(control).await?, "QEMU 8.0")
        && control.ask("query-iothreads").await? != json!([])
        && control.ask("query-status").await?["status"] == "running")
}

fn error(job: &Value) -> Option<&str> {
    match job["io-status"].as_str() {
        Some("nospace") => Some("No space left on device"),
        Some("failed") => Some("Input/output error"),
        _ => job["error"].as_str(),
    }
}

fn bitmap(node: &str) -> Value {
    json!({ "node": node, "name": EARLY_WRITES })
}

async fn jobs(control: &Qmp) -> Result<Vec<Value>, qmp::Error> {
    let jobs = control.ask("query-block-jobs").await?;
    let is_ours = |job: &&Value| {
        job["device"]
            .as_str()
            .is_some_and(|id| id.starts_with(PREFIX))
    };
    let jobs = jobs.as_array().into_iter().flatten();
    Ok(jobs.filter(is_ours).cloned().collect())
}

/// Takes each job one step towards its end, and may pause the guest. Returns whether there were no
/// jobs.
pub async fn cancel(control: &Qmp) -> Result<bool, qmp::Error> {
    let jobs = jobs(control).await?;
    if jobs.iter().any(|job| job["status"] != "concluded") {
        control.ask("stop").await?;
    }
    for job in &jobs {
        let command = match job["status"].as_str() {
            Some("concluded") => "job-dismiss",
            _ => "job-cancel",
        };
        match control
            .execute(command, json!({ "id": job["device"] }), None)
            .await
        {
            // The job has changed its state meanwhile, and the next round sees that.
            Ok(_) | Err(qmp::Error::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(jobs.is_empty())
}

/// Removes the targets, sockets and bitmaps, once the jobs are gone.
pub async fn remove(control: &Qmp) -> Result<(), qmp::Error> {
    // A VM has its volumes, its root disk and perhaps that of a rescue system.
    for name in (0..usize::from(nube_types::limits::VOLUMES_PER_INSTANCE_MAX) + 2).map(name) {
        volume::remove(control, "blockdev-del", json!({ "node-name": name })).await?;
        volume::remove(control, "closefd", json!({ "fdname": name })).await?;
    }
    for node in early_writes(control).await?.keys() {
        volume::remove(control, "block-dirty-bitmap-remove", bitmap(node)).await?;
    }
    Ok(())
}

/// Returns the nodes that have the bitmap of early writes, each with the bytes that it lists.
async fn early_writes(control: &Qmp) -> Result<BTreeMap<String, u64>, qmp::Error> {
    let listing = control.execute("query-named-block-nodes", json!({ "flat": true }), None);
    let nodes = listing.await?;
    let listed = |node: &Value| {
        let mut bitmaps = node["dirty-bitmaps"].as_array()?.iter();
        let bitmap = bitmaps.find(|bitmap| bitmap["name"] == EARLY_WRITES)?;
        Some((
            node["node-name"].as_str()?.to_owned(),
            bitmap["count"].as_u64()?,
        ))
    };
    Ok(nodes
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(listed)
        .collect())
}

#[cfg(test)]
mod test;
