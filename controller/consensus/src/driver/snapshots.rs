//! Schedules snapshots of this member's state and writes them on a separate thread. The file format
//! is in `storage::snapshot`. The core compacts the log once a snapshot is written.

use std::sync::Arc;
use std::thread::JoinHandle;

use tokio::sync::oneshot::Sender;

use super::Driver;
use crate::config::Config;
use crate::core::Input;
use crate::error::Error;
use crate::inbox::Control;
use crate::state_machine::StateMachine;
use crate::storage::SnapshotFile;

type Reply = Sender<Result<u64, Error>>;

/// Entries that are applied before a failed snapshot (the disk was full) is tried again.
const RETRY_AFTER_ENTRIES: u64 = 1_000;

pub(super) struct SnapshotJob {
    every_entries: u64,
    every_bytes: u64,
    /// Index of the newest snapshot.
    newest: u64,
    /// Bytes applied since the newest snapshot began.
    bytes: u64,
    /// After a failure: no automatic snapshot below this index.
    not_before: u64,
    running: Option<JoinHandle<()>>,
    /// Waiting callers, each with the index that its snapshot must reach.
    waiting: Vec<(u64, Reply)>,
}

impl SnapshotJob {
    pub(super) fn new(config: &Config, newest: u64) -> Self {
        Self {
            every_entries: config.snapshot_every_entries,
            every_bytes: config.snapshot_every_bytes,
            newest,
            bytes: 0,
            not_before: 0,
            running: None,
            waiting: Vec::new(),
        }
    }

    pub(super) fn count(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    pub(super) fn restored(&mut self, index: u64) {
        self.newest = self.newest.max(index);
        self.bytes = 0;
    }

    /// Returns whether enough entries or bytes were applied since the newest snapshot.
    fn due(&self, applied: u64) -> bool {
        self.running.is_none()
            && applied >= self.not_before
            && (applied - self.newest.min(applied) >= self.every_entries
                || (self.bytes >= self.every_bytes && applied > self.newest))
    }

    /// Waits for a snapshot in progress, for a clean shutdown.
    pub(super) fn wait(&mut self) {
        if let Some(thread) = self.running.take() {
            // If the thread had panicked, the process would have ended already.
            let _ = thread.join();
        }
    }
}

impl<S: StateMachine> Driver<S> {
    /// Begins a snapshot if one is due, or if it is `wanted` for another member.
    pub(super) fn snapshot_when_due(&mut self, wanted: bool) {
        let wanted = wanted && self.job.running.is_none() && self.applied > self.job.newest;
        // While a restart catches up, raft's membership is older than the state, so the two must
        // not be put into one snapshot.
        if self.handed_out >= self.applied && (wanted || self.job.due(self.applied)) {
            self.begin_snapshot();
        }
    }

    /// Answers `reply` as soon as a snapshot contains everything that is applied now.
    pub(super) fn snapshot_now(&mut self, reply: Reply) {
        if self.applied == self.job.newest && self.job.newest > 0 && self.job.running.is_none() {
            // The caller may be gone, here and below.
            let _ = reply.send(Ok(self.job.newest));
            return;
        }
        self.job.waiting.push((self.applied, reply));
        if self.job.running.is_none() && self.handed_out >= self.applied {
            self.begin_snapshot();
        }
    }

    fn begin_snapshot(&mut self) {
        let Some(meta) = self.core.snapshot_meta_at(self.applied) else {
            return;
        };
        self.job.bytes = 0;
        let view = self.state_machine.snapshot();
        let store = self.snapshots.clone();
        let inbox = Arc::clone(&self.inbox);
        let write = move || {
            let written = store.write(&meta, &view());
            // After a stop the file is still good, but the log does not know of it.
            let _ = inbox.control(Control::SnapshotWritten(written));
        };
        let spawned = std::thread::Builder::new()
            .name("consensus-snapshot".to_owned())
            .spawn(move || crate::fatal::abort_on_panic("snapshot thread", write));
        match spawned {
            Ok(thread) => self.job.running = Some(thread),
            Err(error) => {
                tracing::warn!(%error, "cannot start the snapshot thread");
                self.job.not_before = self.applied + RETRY_AFTER_ENTRIES;
                self.job.waiting.clear();
            }
        }
    }

    pub(super) fn snapshot_written(&mut self, written: Result<SnapshotFile, Error>) {
        self.job.wait();
        match written {
            Ok(file) => {
                let index = file.meta.index;
                tracing::info!(
                    index,
                    bytes = file.len_bytes,
                    "snapshot written and verified"
                );
                self.job.newest = self.job.newest.max(index);
                self.core.step(Input::SnapshotReady(file.meta));
                let waiting = std::mem::take(&mut self.job.waiting);
                for (at_least, reply) in waiting {
                    if index >= at_least {
                        let _ = reply.send(Ok(index));
                    } else {
                        self.job.waiting.push((at_least, reply));
                    }
                }
                // These callers came while an older state was being written.
                if !self.job.waiting.is_empty() {
                    self.begin_snapshot();
                }
            }
            // Nothing is lost; the log grows longer until a snapshot succeeds (invariant B3).
            Err(Error::NoSpace { path }) => {
                tracing::warn!(path = %path.display(), "no space for a snapshot");
                self.job.not_before = self.applied + RETRY_AFTER_ENTRIES;
                for (_, reply) in self.job.waiting.drain(..) {
                    let _ = reply.send(Err(Error::NoSpace { path: path.clone() }));
                }
            }
            // A sync failed, or the file reads back differently: this disk must not be trusted any
            // more.
            Err(error) => crate::fatal::die_of("write a snapshot", &error),
        }
    }
}
