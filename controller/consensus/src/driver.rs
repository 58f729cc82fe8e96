//! The thread that owns the core and the state machine. It feeds inputs and clock ticks to the core
//! and performs the core's output; it makes no decisions. Callers reach it through `inbox`, and it
//! reaches the disk through `io`.
//!
//! ```text
//! callers, peers ─► inbox ─► [driver: core + state machine] ─► log thread ─► disk
//!                                   │        ▲                      │
//!                                   ▼        └──── Persisted ───────┤
//!                               transport ◄──── votes, acks ────────┘
//! ```
//! It is a thread and not a task for three reasons: a panic of raft must abort the process, a slow
//! disk may block it, and a busy async runtime must not delay its ticks.

mod apply;
mod callers;
mod snapshots;
mod transfer;

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::config::Config;
use crate::core::{Core, Input, Output};
use crate::entry::MembershipChange;
use crate::error::{Error, MembershipError, ProposeError, ReadError};
use crate::handle::{Handle, Shared};
use crate::inbox::{Control, Inbox, Limits, Taken};
use crate::io::{Log, Outside, Task};
use crate::outbox::Outbox;
use crate::state_machine::StateMachine;
use crate::status::Status;
use crate::storage::{DiskStorage, Files, LogStorage, SnapshotStore, Space};
use crate::transport::Transport;
use callers::Callers;
use snapshots::SnapshotJob;
use transfer::Transfers;

/// In an unoptimized build, decoding takes most of a megabyte for each level of a nested command.
pub const STACK_BYTES: usize = 8 << 20;

/// Inputs of each kind that are taken at once. Larger: better batches under load, but later ticks.
const INPUTS_MAX: usize = 1024;
/// Proposals in the log that are not applied yet. Larger: more memory when the quorum is slow.
/// Smaller: less throughput over a slow network.
const OPEN_PROPOSALS_MAX: usize = 65_536;

struct Driver<S: StateMachine> {
    core: Core,
    state_machine: S,
    inbox: Arc<Inbox<S::Reply>>,
    outbox: Outbox<S::Reply>,
    log: Log,
    snapshots: SnapshotStore,
    status: watch::Sender<Status>,
    space: Space,
    callers: Callers<S::Reply>,
    transfers: Transfers,
    job: SnapshotJob,
    tick: Duration,
    /// Index up to which the state machine has applied the log.
    applied: u64,
    /// Index up to which raft handed out entries. After a restart it is lower than `applied` until
    /// raft has caught up with the recovered state.
    handed_out: u64,
    leader_ready: bool,
}

/// Opens the member's directory, or creates its first files, recovers, and starts its threads.
///
/// This blocks during recovery, so call it before the servers start or on a blocking thread.
/// `transport` may be called before this returns; it must then queue or drop the messages. After an
/// error for which [`Error::identity_is_lost`] holds, never start this id with this directory
/// again.
pub fn start<S: StateMachine>(
    config: Config,
    state_machine: S,
    transport: Arc<dyn Transport>,
) -> Result<Handle<S::Reply>, Error> {
    start_with(config, state_machine, transport, Space::default())
}

fn start_with<S: StateMachine>(
    config: Config,
    mut state_machine: S,
    transport: Arc<dyn Transport>,
    space: Space,
) -> Result<Handle<S::Reply>, Error> {
    let empty_state = || state_machine.snapshot()();
    let (mut storage, recovered, snapshots) =
        DiskStorage::open_with(Files::real(), &config, space.clone(), empty_state)?;
    let incarnation = recovered.incarnation;
    if state_machine.applied_index() < recovered.snapshot.index {
        let path = snapshots.believed_path(&recovered.snapshot);
        apply::restore_from(&snapshots, &path, &mut state_machine)?;
    }
    let applied = state_machine.applied_index().max(recovered.snapshot.index);
    let job = SnapshotJob::new(&config, recovered.snapshot.index);
    let handed_out = recovered.snapshot.index;
    let seed = config.seed.map_or_else(random_seed, Ok)?;
    let core = Core::new(&config, recovered, applied, seed)
        .or_else(|error| refuse_for_good(&mut storage, applied, error))?;

    let inbox = Inbox::new(Limits {
        messages: config.max_waiting_messages,
        proposals: config.max_waiting_proposals,
        reads: config.max_waiting_reads,
    });
    let outbox = Outbox {
        transport,
        inbox: Arc::clone(&inbox),
        snapshots: snapshots.clone(),
    };
    let log = Log::start(storage, outbox.clone(), Arc::clone(&space.stopping))?;
    let shared_space = space.clone();
    let (status, watched) = watch::channel(core.status());
    let mut driver = Driver {
        core,
        state_machine,
        inbox: Arc::clone(&inbox),
        outbox,
        log,
        snapshots: snapshots.clone(),
        status,
        space,
        callers: Callers::new(OPEN_PROPOSALS_MAX, config.max_waiting_reads),
        transfers: Transfers::default(),
        job,
        tick: Duration::from_millis(config.tick_ms),
        applied,
        handed_out,
        leader_ready: false,
    };
    driver.state_machine.applied(applied);
    driver.publish();
    let thread = spawn(driver)?;
    Ok(handle(
        config,
        inbox,
        watched,
        incarnation,
        snapshots,
        shared_space,
        thread,
    ))
}

fn spawn<S: StateMachine>(driver: Driver<S>) -> Result<std::thread::JoinHandle<()>, Error> {
    std::thread::Builder::new()
        .name("consensus".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || crate::fatal::abort_on_panic("driver", || driver.run()))
        .map_err(|source| Error::Io {
            step: "start thread",
            path: "driver".into(),
            source,
        })
}

/// Returns `error`, after quarantining the member if the error means that it lost durable state.
///
/// A state ahead of the log proves that the log lost its tail. Recovery has accepted the shortened
/// log as complete, and the cached state may be discarded at any time. So the loss is recorded, or
/// a later start would not detect it (invariant B4).
fn refuse_for_good(
    storage: &mut impl LogStorage,
    applied: u64,
    error: Error,
) -> Result<Core, Error> {
    if error.identity_is_lost() {
        storage.quarantine_member(applied)?;
    }
    Err(error)
}

fn handle<R: Send + 'static>(
    config: Config,
    inbox: Arc<Inbox<R>>,
    status: watch::Receiver<Status>,
    incarnation: u64,
    snapshots: SnapshotStore,
    space: Space,
    thread: std::thread::JoinHandle<()>,
) -> Handle<R> {
    Handle {
        shared: Arc::new(Shared {
            inbox,
            status,
            id: config.id,
            cluster_id: config.cluster_id,
            incarnation,
            dir: config.dir,
            max_entry_bytes: config.max_entry_bytes,
            snapshots,
            space,
            peers: Mutex::new(BTreeMap::new()),
            driver: Mutex::new(Some(thread)),
        }),
    }
}

/// A seed from the operating system. It is logged, so that the timeouts of a run can be reproduced.
fn random_seed() -> Result<u64, Error> {
    let path = std::path::Path::new("/dev/urandom");
    let mut bytes = [0; 8];
    std::fs::File::open(path)
        .and_then(|mut source| source.read_exact(&mut bytes))
        .map_err(|source| Error::Io {
            step: "read",
            path: path.to_owned(),
            source,
        })?;
    let seed = u64::from_le_bytes(bytes);
    tracing::debug!(seed, "election seed");
    Ok(seed)
}

impl<S: StateMachine> Driver<S> {
    /// Waits for inputs or the next tick, steps the core and performs its output, until stopped.
    fn run(mut self) {
        let mut next_tick = Instant::now() + self.tick;
        loop {
            let deadline = if self.core.has_more() {
                Instant::now()
            } else {
                self.log.due().map_or(next_tick, |due| due.min(next_tick))
            };
            let taken = self.inbox.take(INPUTS_MAX, deadline);
            let now = Instant::now();
            if now >= next_tick {
                next_tick += self.tick;
                // Missed ticks are skipped. After a pause of this process they would make the
                // leader look unresponsive.
                if next_tick < now {
                    next_tick = now + self.tick;
                }
                self.on_tick();
            }
            if self.take_in(taken) {
                return self.stop();
            }
            let output = self.core.drain();
            self.perform(output);
            if self.log.due().is_some_and(|due| due <= now) {
                self.log.release();
            }
        }
    }

    fn on_tick(&mut self) {
        self.core.step(Input::Tick);
        self.transfers.tick();
        if self.space.full.load(Ordering::Relaxed) {
            self.lead_elsewhere();
        }
        self.publish();
    }

    /// Passes the inputs to the core. Returns true if the member was asked to stop.
    fn take_in(&mut self, taken: Taken<S::Reply>) -> bool {
        if let Some(number) = taken.persisted {
            self.core.step(Input::Persisted(number));
        }
        let mut stop = false;
        for control in taken.controls {
            stop |= self.take_control(control);
        }
        for (from, bytes) in taken.messages {
            self.core.step(Input::Message { from, bytes });
        }
        // The messages were handled first, so this is the term in which the proposals will be
        // written.
        let leads_in = self.core.leads_in();
        let proposals = self.callers.admit_proposals(taken.proposals, leads_in);
        if !proposals.is_empty() {
            self.core.step(Input::Propose(proposals));
        }
        let reads = self.callers.admit_reads(taken.reads);
        if !reads.is_empty() {
            self.core.step(Input::Read(reads));
        }
        stop
    }

    /// Handles one control input. Returns true if it asks the member to stop.
    fn take_control(&mut self, control: Control) -> bool {
        match control {
            Control::SnapshotWritten(result) => self.snapshot_written(result),
            Control::SnapshotArrived {
                file,
                from,
                message,
                seen,
            } => {
                tracing::info!(from, index = file.meta.index, "received a snapshot");
                self.core.step(Input::SnapshotArrived {
                    from,
                    bytes: message,
                });
                // The sender may have stopped waiting.
                let _ = seen.send(());
            }
            Control::SnapshotReport { to, delivered } => {
                self.core.step(Input::SnapshotReport { to, delivered });
            }
            Control::Unreachable(peer) => self.core.step(Input::Unreachable(peer)),
            Control::Transfer { to, reply } => self.begin_transfer(to, reply),
            Control::Membership { change, reply } => self.begin_change(change, reply),
            Control::SnapshotNow(reply) => self.snapshot_now(reply),
            Control::Stop => return true,
        }
        false
    }

    fn begin_change(
        &mut self,
        change: MembershipChange,
        reply: tokio::sync::oneshot::Sender<Result<(), MembershipError>>,
    ) {
        let ticket = self.callers.add_change(reply);
        self.core.step(Input::Change { ticket, change });
    }

    /// Performs the core's output, in the order of the fields of [`Output`].
    fn perform(&mut self, output: Output) {
        if let Some(index) = output.lost {
            self.log.push(Task::QuarantineMember(index));
            // Nothing more may be sent. The log thread is about to abort the process.
            loop {
                std::thread::park();
            }
        }
        self.outbox.send(output.messages);
        for persist in output.persist {
            self.log.push(Task::Persist(persist));
        }
        if let Some((snapshot, to)) = output.compact {
            self.log.push(Task::Compact { snapshot, to });
        }
        if let Some(meta) = &output.restore {
            self.restore(meta);
        }
        self.apply(output.committed, output.applied_to);
        for (ticket, index) in output.reads {
            self.callers.read_confirmed(ticket, index);
        }
        self.callers.serve_reads(self.applied);
        for (ticket, error) in output.failed_proposals {
            self.callers.answer_proposal(ticket, Err(error));
        }
        for (ticket, error) in output.failed_reads {
            self.callers.answer_read(ticket, Err(error));
        }
        for (ticket, result) in output.changes {
            self.callers.answer_change(ticket, result);
        }
        let ready = self.core.leader_ready();
        let ready_changed = ready != std::mem::replace(&mut self.leader_ready, ready);
        if let Some(role) = output.role {
            tracing::info!(role = ?role.role, term = role.term, leader = role.leader, "role");
            self.transfers.leader_is(role.leader);
        }
        if ready_changed || output.role.is_some() || output.membership.is_some() {
            self.publish();
        }
        self.snapshot_when_due(output.snapshot_wanted);
    }

    fn publish(&mut self) {
        let mut status = self.core.status();
        status.applied = self.applied;
        status.storage_full = self.space.full.load(Ordering::Relaxed);
        self.status.send_if_modified(|old| {
            let changed = *old != status;
            *old = status;
            changed
        });
    }

    fn stop(mut self) {
        let unhandled = self.inbox.close();
        for proposal in unhandled.proposals {
            // The caller may be gone.
            let _ = proposal.reply.send(Err(ProposeError::Stopped));
        }
        for read in unhandled.reads {
            let _ = read.send(Err(ReadError::Stopped));
        }
        self.job.wait();
        self.log.stop();
        let mut status = self.core.status();
        status.applied = self.applied;
        status.stopped = true;
        self.status.send_replace(status);
    }
}

#[cfg(test)]
mod test;
