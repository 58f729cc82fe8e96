//! The log thread: one write and one sync for everything that is queued. `driver` feeds it. Any
//! failure of the disk aborts the process (invariant B2), except a full disk, for which the log
//! waits (B3).
//!
//! The queue is strictly first in, first out, also for batches that hold nothing: `Persisted(n)`
//! acknowledges every batch up to `n`, and the messages of a batch rely on all earlier ones.
//!
//! `Persisted` is reported before the messages are sent. Otherwise a vote request could be answered
//! before raft knows that the log it campaigned with is durable, and raft asserts that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nube_failpoint::reach;

use crate::core::{Outgoing, Persist};
use crate::entry::SnapshotMeta;
use crate::error::Error;
use crate::storage::LogStorage;

/// Batches that may wait for the disk. When the queue is full the driver waits and its ticks stop:
/// a member whose disk hangs should lose its leadership.
const QUEUE_MAX: usize = 4096;
/// Batches joined into one write. Larger: the first of them is acknowledged later.
const JOINED_MAX: usize = 256;
/// Time without work after which postponed bookkeeping is done.
const IDLE: Duration = Duration::from_millis(200);
/// How long a new commit index waits for a batch to be written with. Alone, it costs each member
/// a thread switch and a write per entry. Readers of the live log see it that much later.
const HOLD: Duration = Duration::from_millis(2);

pub(crate) enum Task {
    Persist(Persist),
    Compact {
        snapshot: SnapshotMeta,
        to: u64,
    },
    /// This member acknowledged entries up to this index, and its log lacks some of them. Record
    /// that durably and abort.
    QuarantineMember(u64),
    Stop,
}

pub(crate) trait Outside: Send + 'static {
    /// Nothing waits for batches that needed no sync, so those need not wake the driver.
    fn persisted(&self, number: u64, was_synced: bool);
    fn send(&self, messages: Vec<Outgoing>);
}

pub(crate) struct Log {
    queue: SyncSender<Vec<Task>>,
    /// Batches that nothing waits for.
    held: Vec<Task>,
    /// The time at which the held batches must be queued.
    held_until: Option<Instant>,
    stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Log {
    pub(crate) fn start(
        storage: impl LogStorage,
        outside: impl Outside,
        stopping: Arc<AtomicBool>,
    ) -> Result<Self, Error> {
        let (queue, tasks) = sync_channel(QUEUE_MAX);
        let writer = Writer {
            storage,
            outside,
            stopping: Arc::clone(&stopping),
        };
        let thread = std::thread::Builder::new()
            .name("consensus-log".to_owned())
            .spawn(move || crate::fatal::abort_on_panic("log thread", || writer.run(&tasks)))
            .map_err(|source| Error::Io {
                step: "start thread",
                path: "log".into(),
                source,
            })?;
        Ok(Self {
            queue,
            held: Vec::new(),
            held_until: None,
            stopping,
            thread: Some(thread),
        })
    }

    /// Queues a task, or holds it until the next one or [`Self::due`]. Waits while the queue is
    /// full.
    pub(crate) fn push(&mut self, task: Task) {
        let can_wait = matches!(&task, Task::Persist(persist) if !persist.batch.must_sync && persist.messages.is_empty());
        self.held.push(task);
        if can_wait {
            self.held_until.get_or_insert_with(|| Instant::now() + HOLD);
        } else {
            self.release();
        }
    }

    /// When to call [`Self::release`].
    pub(crate) fn due(&self) -> Option<Instant> {
        self.held_until
    }

    pub(crate) fn release(&mut self) {
        let tasks = std::mem::take(&mut self.held);
        self.held_until = None;
        // While stopping, the log thread may have given up on a full disk. Nothing is acknowledged
        // any more, so the task may be dropped.
        if self.queue.send(tasks).is_err() && !self.stopping.load(Ordering::Relaxed) {
            crate::fatal::die("queue for the log", "the log thread is gone");
        }
    }

    /// Writes and syncs everything that is queued, then ends the thread.
    pub(crate) fn stop(mut self) {
        self.push(Task::Stop);
        if let Some(thread) = self.thread.take() {
            // If the thread had panicked, the process would have ended already.
            let _ = thread.join();
        }
    }
}

struct Writer<S, O> {
    storage: S,
    outside: O,
    stopping: Arc<AtomicBool>,
}

/// The member is stopping while the storage waits for disk space. Unwritten data was never
/// acknowledged, so it can be dropped.
struct GivenUp;

impl<S: LogStorage, O: Outside> Writer<S, O> {
    fn run(mut self, tasks: &Receiver<Vec<Task>>) {
        loop {
            let done = match tasks.recv_timeout(IDLE) {
                Ok(first) => {
                    let more = tasks.try_iter().take(JOINED_MAX - 1);
                    self.write(std::iter::once(first).chain(more).flatten())
                }
                Err(RecvTimeoutError::Timeout) => {
                    self.must("settle the log", LogStorage::idle).map(|()| true)
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            match done {
                Ok(true) => {}
                Ok(false) => break,
                Err(GivenUp) => return,
            }
        }
        if self.must("sync the log", LogStorage::sync).is_ok() {
            // The thread ends in either case.
            let _ = self.must("settle the log", LogStorage::idle);
        }
    }

    /// Writes the tasks with at most one sync, then reports them. Returns `Ok(false)` after `Stop`.
    fn write(&mut self, tasks: impl Iterator<Item = Task>) -> Result<bool, GivenUp> {
        let mut newest_batch = None;
        let mut must_sync = false;
        let mut messages = Vec::new();
        let mut keep_running = true;
        for task in tasks {
            match task {
                Task::Persist(persist) => {
                    reach("log-append-before");
                    self.must("append to the log", |storage| {
                        storage.append(&persist.batch)
                    })?;
                    reach("log-append-after");
                    must_sync |= persist.batch.must_sync;
                    newest_batch = Some(persist.batch.number);
                    messages.extend(persist.messages);
                }
                Task::Compact { snapshot, to } => {
                    self.must("compact the log", |storage| storage.compact(&snapshot, to))?;
                }
                Task::QuarantineMember(index) => {
                    self.must("quarantine this member", |storage| {
                        storage.quarantine_member(index)
                    })?;
                    let reason = format!(
                        "the leader holds acknowledgements of this member up to index {index}, \
                         which its log does not have: it lost its memory and must not take part \
                         again; replace this member"
                    );
                    crate::fatal::die("log", &reason);
                }
                Task::Stop => keep_running = false,
            }
        }
        if must_sync {
            reach("log-sync-before");
            self.must("sync the log", LogStorage::sync)?;
            reach("log-sync-after");
        } else {
            self.must("write the log", LogStorage::flush)?;
        }
        if let Some(number) = newest_batch {
            self.outside.persisted(number, must_sync);
        }
        if !messages.is_empty() {
            self.outside.send(messages);
        }
        Ok(keep_running)
    }

    /// Runs a storage operation and aborts on failure. After a failed write or sync the disk
    /// contents are unknown, and a second sync may report success without writing anything. So no
    /// message that depends on the write may be sent.
    fn must(
        &mut self,
        what: &str,
        operation: impl FnOnce(&mut S) -> Result<(), Error>,
    ) -> Result<(), GivenUp> {
        match operation(&mut self.storage) {
            Ok(()) => Ok(()),
            Err(Error::NoSpace { path }) if self.stopping.load(Ordering::Relaxed) => {
                tracing::warn!(path = %path.display(), "stopping with a full disk");
                Err(GivenUp)
            }
            Err(error) => crate::fatal::die_of(what, &error),
        }
    }
}

#[cfg(test)]
mod test {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use super::*;
    use crate::config::Config;
    use crate::entry::HardState;
    use crate::storage::{DiskStorage, PersistBatch, SimulatedDisk};

    struct Loud;

    impl Outside for Loud {
        fn persisted(&self, _number: u64, _was_synced: bool) {
            println!("ACKNOWLEDGED");
        }
        fn send(&self, _messages: Vec<Outgoing>) {
            println!("SENT");
        }
    }

    impl Outside for SyncSender<(u64, bool)> {
        fn persisted(&self, number: u64, was_synced: bool) {
            SyncSender::send(self, (number, was_synced)).expect("the test waits");
        }
        fn send(&self, _messages: Vec<Outgoing>) {}
    }

    fn storage_on(disk: &SimulatedDisk) -> DiskStorage {
        let mut config = Config::new(1, [1; 16], "/member");
        config.initial_voters = vec![1];
        let opened = DiskStorage::open_on(Arc::new(disk.clone()), &config, Vec::new);
        opened.expect("forms").0
    }

    fn batch(number: u64, must_sync: bool, messages: Vec<Outgoing>) -> Task {
        let batch = PersistBatch {
            number,
            hard_state: Some(HardState::default()),
            must_sync,
            ..PersistBatch::default()
        };
        Task::Persist(Persist { batch, messages })
    }

    #[test]
    fn a_batch_without_a_sync_is_written_with_the_next_one_or_when_released() {
        let (outside, persisted) = sync_channel(4);
        let storage = storage_on(&SimulatedDisk::new());
        let mut log = Log::start(storage, outside, Arc::default()).expect("starts");
        log.push(batch(1, false, Vec::new()));
        log.push(batch(2, true, Vec::new()));
        assert_eq!((persisted.recv(), log.due()), (Ok((2, true)), None));
        log.push(batch(3, false, Vec::new()));
        assert!(log.due().is_some());
        log.release();
        assert_eq!(persisted.recv(), Ok((3, false)));
        log.push(batch(4, false, Vec::new()));
        log.stop();
        assert_eq!(Vec::from_iter(persisted), [(4, false)]);
    }

    const CHILD: &str = "NUBE_TEST_FAILING_SYNC";

    #[test]
    fn b2_after_a_failed_sync_nothing_is_acknowledged_and_the_process_aborts() {
        if std::env::var_os(CHILD).is_some() {
            let disk = SimulatedDisk::new();
            let storage = storage_on(&disk);
            disk.fail_next_sync();
            let mut log = Log::start(storage, Loud, Arc::default()).expect("starts");
            let to = Outgoing {
                to: 2,
                bytes: bytes::Bytes::new(),
                snapshot: None,
            };
            log.push(batch(1, true, vec![to]));
            std::thread::sleep(Duration::from_secs(10));
            return;
        }
        let exe = std::env::current_exe().expect("own path");
        let test = "b2_after_a_failed_sync_nothing_is_acknowledged_and_the_process_aborts";
        let child = Command::new(exe)
            .args(["--exact", &format!("io::test::{test}"), "--nocapture"])
            .env(CHILD, "1")
            .output()
            .expect("runs");
        let out = String::from_utf8_lossy(&child.stdout);
        assert!(
            !out.contains("ACKNOWLEDGED") && !out.contains("SENT"),
            "{out}"
        );
        assert_eq!(child.status.signal(), Some(6), "aborted");
        assert!(String::from_utf8_lossy(&child.stderr).contains("fdatasync"));
    }
}
