//! Decides which job runs for each volume and move, and what is reported. No I/O; both the shell
//! (`storage.rs`) and the simulator run it.
//!
//! At most one job runs for each. A failed job is retried with a growing pause, except a transfer:
//! its failure aborts the move. Results are reported until the leader's list makes them obsolete.

use std::collections::BTreeMap;
use std::sync::Arc;

use nube_proto::agent::v1::{MoveResult, MoveStep, StorageReport, VolumeResult};
use nube_types::{OperationId, VolumeId};

use super::Desired;
use crate::driver::storage::MoveSpec;
use crate::reconciler::instance::retry_ms;
use crate::reconciler::report::shorten;
use crate::volume::VolumeSpec;

/// Required interval of [`Input::Tick`].
pub const TICK_MS: u64 = 500;
/// Reports are not acknowledged. During a move, a paused guest may be waiting for one.
const REPORT_MS: u64 = 3_000;
const REPORT_MOVING_MS: u64 = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Volume(VolumeId),
    Move(OperationId),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Job {
    Volume(Arc<VolumeSpec>),
    Move(Arc<MoveSpec>),
}

impl Job {
    pub fn key(&self) -> Key {
        match self {
            Self::Volume(volume) => Key::Volume(volume.id),
            Self::Move(move_spec) => Key::Move(move_spec.id),
        }
    }

    /// The name of the job's step in log messages.
    pub fn step(&self) -> &'static str {
        match self {
            Self::Volume(_) => "sync",
            Self::Move(move_spec) => move_spec.step.as_str_name(),
        }
    }

    /// Returns whether a result of one job is a result of the other.
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Volume(a), Self::Volume(b)) => {
                (a.generation, &a.user) == (b.generation, &b.user)
            }
            (Self::Move(a), Self::Move(b)) => a.step == b.step,
            _ => false,
        }
    }

    /// Whether it may finish before the other begins. A new size does not restart a long restore.
    fn may_precede(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Volume(a), Self::Volume(b)) if a.user.is_some() && a.user == b.user)
    }

    fn is_transfer(&self) -> bool {
        match self {
            Self::Move(move_spec) => matches!(move_spec.step, MoveStep::Send | MoveStep::Receive),
            Self::Volume(_) => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    Desired(Arc<Desired>),
    /// The result of `Begin`.
    Finished {
        key: Key,
        token: u64,
        result: Result<(), String>,
    },
    Tick {
        /// Those of [`Core::synced`] that need their job again.
        broken: Vec<VolumeId>,
        /// Bytes done and bytes in all, of running jobs.
        progress: Vec<(Key, (u64, u64))>,
    },
}

/// Actions, to be executed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// Run it once the earlier job with the same key has ended, and answer with `Finished`.
    Begin { token: u64, job: Job },
    /// Stop the running job wherever it is, as a crash would.
    Abort(Key),
    /// Send this to the leader. It may be lost.
    Report(StorageReport),
}

#[derive(Debug)]
struct Entry {
    job: Job,
    /// The token and the job that runs now, which may be for an earlier desired state.
    running: Option<(u64, Job)>,
    result: Option<Result<(), String>>,
    failures: u32,
    /// `None` if the job need not run.
    due_ms: Option<u64>,
    progress: (u64, u64),
}

#[derive(Debug, Default)]
pub struct Core {
    entries: BTreeMap<Key, Entry>,
    next_token: u64,
    reported_ms: u64,
}

impl Core {
    /// The volumes whose job has succeeded.
    pub fn synced(&self) -> impl Iterator<Item = &VolumeSpec> {
        let done = self
            .entries
            .values()
            .filter(|entry| entry.result == Some(Ok(())) && entry.running.is_none());
        done.filter_map(|entry| match &entry.job {
            Job::Volume(volume) => Some(&**volume),
            Job::Move(_) => None,
        })
    }

    /// Handles one input. `now_ms` must not decrease.
    pub fn handle(&mut self, now_ms: u64, input: Input) -> Vec<Output> {
        let mut outputs = Vec::new();
        let mut has_new_result = false;
        match input {
            Input::Desired(desired) => self.desire(&desired, now_ms, &mut outputs),
            Input::Finished { key, token, result } => {
                has_new_result = self
                    .entries
                    .get_mut(&key)
                    .is_some_and(|entry| entry.finish(token, result, now_ms));
            }
            Input::Tick { broken, progress } => {
                for id in broken {
                    self.entries
                        .entry(Key::Volume(id))
                        .and_modify(|entry| entry.due_ms = Some(now_ms));
                }
                for (key, bytes) in progress {
                    self.entries
                        .entry(key)
                        .and_modify(|entry| entry.progress = bytes);
                }
            }
        }
        // Begin the jobs that are due.
        for entry in self
            .entries
            .values_mut()
            .filter(|entry| entry.running.is_none())
        {
            if entry.due_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
                self.next_token += 1;
                let token = self.next_token;
                let job = entry.job.clone();
                entry.running = Some((token, job.clone()));
                outputs.push(Output::Begin { token, job });
            }
        }
        // Moves sort after volumes, so the last key shows whether there is one.
        let is_moving = matches!(self.entries.last_key_value(), Some((Key::Move(_), _)));
        let every_ms = if is_moving {
            REPORT_MOVING_MS
        } else {
            REPORT_MS
        };
        if !self.entries.is_empty() && (has_new_result || now_ms >= self.reported_ms + every_ms) {
            self.reported_ms = now_ms;
            outputs.push(Output::Report(self.report()));
        }
        outputs
    }

    /// Replaces the entries with the leader's list, and aborts the jobs that it makes obsolete.
    fn desire(&mut self, desired: &Desired, now_ms: u64, outputs: &mut Vec<Output>) {
        let mut before = std::mem::take(&mut self.entries);
        let volumes = desired.volumes.iter().cloned().map(Job::Volume);
        for job in volumes.chain(desired.moves.iter().cloned().map(Job::Move)) {
            let key = job.key();
            let entry = match before.remove(&key) {
                Some(previous) if previous.job.is_same(&job) => Entry { job, ..previous },
                previous => {
                    let mut running = previous.and_then(|entry| entry.running);
                    if running
                        .take_if(|(_, running_job)| !running_job.may_precede(&job))
                        .is_some()
                    {
                        outputs.push(Output::Abort(key));
                    }
                    Entry {
                        job,
                        running,
                        result: None,
                        failures: 0,
                        due_ms: Some(now_ms),
                        progress: (0, 0),
                    }
                }
            };
            self.entries.insert(key, entry);
        }
        let unlisted = before
            .into_iter()
            .filter(|(_, entry)| entry.running.is_some());
        outputs.extend(unlisted.map(|(key, _)| Output::Abort(key)));
    }

    fn report(&self) -> StorageReport {
        let mut report = StorageReport::default();
        for entry in self.entries.values() {
            let problem = entry
                .result
                .clone()
                .and_then(Result::err)
                .unwrap_or_default();
            let (done_bytes, total_bytes) = entry.progress;
            match &entry.job {
                Job::Volume(_) if entry.result.is_none() => {}
                Job::Volume(volume) => report.volumes.push(VolumeResult {
                    volume_id: volume.id.to_string(),
                    generation: volume.generation,
                    problem,
                    ..VolumeResult::default()
                }),
                Job::Move(move_spec) => report.moves.push(MoveResult {
                    operation_id: move_spec.id.to_string(),
                    step: move_spec.step.into(),
                    done: entry.result == Some(Ok(())),
                    problem,
                    done_bytes,
                    total_bytes,
                }),
            }
        }
        report
    }
}

impl Entry {
    /// Records a job's result, and returns whether it is new.
    fn finish(&mut self, token: u64, result: Result<(), String>, now_ms: u64) -> bool {
        let ran = self.running.take_if(|(running, _)| *running == token);
        if !ran.is_some_and(|(_, job)| job.is_same(&self.job)) {
            return false;
        }
        self.failures = if result.is_ok() {
            0
        } else {
            self.failures.saturating_add(1)
        };
        if result.is_err() && !self.job.is_transfer() {
            self.due_ms = Some(now_ms.saturating_add(retry_ms(self.failures)));
        }
        let result = Some(result.map_err(|cause| shorten(&cause)));
        let is_new = self.result != result;
        self.result = result;
        is_new
    }
}
