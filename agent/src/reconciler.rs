//! The task that owns every instance on this host: the I/O shell around [`core::Core`]. It feeds
//! events to the core and executes its outputs in order, using the driver, the image cache and the
//! journal.
//!
//! ```text
//! desired state, guest exits, verb results, time ─► core ─► record ─► verb
//!                                                    └─► view (watch) ─► session
//! ```
//!
//! Design notes
//!
//! - There are no locks: everything that changes an instance arrives at this task.
//! - The order is always plan, update memory, write the record, act. A crash at any point leaves
//!   a record that recovery understands, and every verb is idempotent.
//! - A state is reported only after its record is durable, so the control plane never knows more
//!   than the host remembers.
//! - There are no retry loops. A failed verb becomes a state with a retry time, so the normal path
//!   and the recovery path are the same code.
//! - Records are written on this task, in 0.2 to 4 ms each. A separate task would not help, because
//!   the next step has to wait for the write.
//! - Until the leader's first list arrives, nothing is planned except fencing.

pub mod convert;
pub mod core;
pub mod instance;
pub mod journal;
pub mod lease;
pub mod plan;
pub mod report;
#[cfg(test)]
mod test;
mod verb;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use nube_os::problem::Effect;
use nube_types::InstanceId;
use nube_types::limits::LEASE_MS;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::CancellationToken;

use self::core::{Core, Input, Output};
use self::instance::{Desire, DesiredInstance, Done, Verb, Version};
use self::journal::Journal;
use self::lease::Held;
use self::report::View;
use crate::driver::{Driver, Recovered};
use crate::error::DriverError;
use crate::failure::{self, Work};
use crate::guest::GuestSpec;
use crate::host::clock::Clock;
use crate::image::Images;
use crate::log::chain;
use crate::sandbox::fencer::Deadline;
use crate::sandbox::watch::GuestEnded;
use crate::storage;

/// Upper bound on a sleep, in case a wake-up is missed.
const IDLE_MS: u64 = 60_000;
/// The guests of a removed host get as long to shut down as in a stop.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(30);

/// Messages from the session to the reconciler.
#[derive(Debug)]
pub enum Event {
    /// The leader's list of this node's instances.
    Desired {
        desired_list: Vec<DesiredInstance>,
        /// If the list has only changes: the instances that have left it.
        unlisted: Option<Vec<InstanceId>>,
        /// How often this node had been fenced when the list was read.
        fence_epoch: u64,
    },
    Lease(Held),
    /// The leader has committed that these instances were found dead.
    Told(Vec<InstanceId>),
    /// The leader's volumes and moves for this node. They precede the instances of the same list.
    Storage(Arc<storage::Desired>),
    /// The VMs whose boot snapshots to build.
    Warm(Vec<GuestSpec>),
    /// This host was removed from the cluster, so its instances may run elsewhere.
    HostRemoved,
    /// From the storage task: an instance has moved here.
    Arrived {
        found: Recovered,
        was_live: bool,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Journal(#[from] journal::Error),
    #[error("cannot see what is on this host: {0}")]
    Driver(DriverError),
}

pub struct Reconciler<D, I> {
    core: Core,
    driver: Arc<D>,
    images: Arc<I>,
    journal: Journal,
    lanes: verb::Lanes,
    verbs: JoinSet<(InstanceId, u64, Done)>,
    /// Kept so that a fetch can be aborted.
    fetches: BTreeMap<InstanceId, AbortHandle>,
    /// The prepares and starts in progress, with the desired state that each serves.
    starts: BTreeMap<InstanceId, (Version, CancellationToken)>,
    /// The time in the core's last `WakeAt`.
    wake_at_ms: Option<u64>,
    clock: Clock,
    deadline: Deadline,
    view: watch::Sender<View>,
    ended: mpsc::Receiver<GuestEnded>,
    /// Passed on once the driver and the core know it.
    pub storage: watch::Sender<Arc<storage::Desired>>,
    pub warm: watch::Sender<Vec<GuestSpec>>,
    /// This host was removed from the cluster, and the shutdown of its guests has begun.
    is_retired: bool,
}

impl<D: Driver, I: Images> Reconciler<D, I> {
    /// Reads the host's state and the journal, and changes nothing. The returned receiver follows
    /// the state of all instances.
    pub async fn recover(
        driver: Arc<D>,
        images: Arc<I>,
        journal: Journal,
        deadline: Deadline,
        clock: Clock,
    ) -> Result<(Self, watch::Receiver<View>), Error> {
        let records = journal.load()?;
        // Subscribe first, so that a guest that exits during recovery is not missed.
        let ended = driver.ended();
        let (found, unexplained) = driver.recover().await.map_err(Error::Driver)?;
        let core = Core::recover(records, found, unexplained)
            // No grant can reach further than one full lease.
            .with_deadline(deadline.read().min(clock.now_ms().saturating_add(LEASE_MS)));
        tracing::info!(
            instances = core.view().instances.len(),
            unexplained = core.view().unknown.len(),
            "looked at the host"
        );
        let (view, view_receiver) = watch::channel(core.view().clone());
        let mut reconciler = Self {
            core,
            driver,
            images,
            journal,
            lanes: verb::Lanes::new(),
            verbs: JoinSet::new(),
            fetches: BTreeMap::new(),
            starts: BTreeMap::new(),
            wake_at_ms: None,
            clock,
            deadline,
            view,
            ended,
            storage: watch::Sender::default(),
            warm: watch::Sender::default(),
            is_retired: false,
        };
        let paused = reconciler.driver.paused().borrow().clone();
        reconciler.feed(Input::Paused(paused));
        Ok((reconciler, view_receiver))
    }

    /// Runs until the sender of events is gone. Guests stay as they are.
    pub async fn run(mut self, mut events: mpsc::Receiver<Event>) {
        self.feed(Input::Started);
        let mut paused = WatchStream::new(self.driver.paused());
        let mut resuming = WatchStream::new(self.driver.resuming());
        loop {
            let sleep = self.time_until_wake();
            tokio::select! {
                biased;
                Some(ended) = self.ended.recv() => {
                    tracing::info!(instance = %ended.instance, run = %ended.run.id(), exit = ?ended.exit, "guest ended");
                    self.feed(Input::GuestEnded(ended));
                }
                Some(paused) = paused.next() => self.feed(Input::Paused(paused)),
                Some(resuming) = resuming.next() => self.feed(Input::Resuming(resuming)),
                // Match every result, including an aborted fetch. A pattern that failed to match
                // would disable this branch until the next event.
                joined = self.verbs.join_next(), if !self.verbs.is_empty() => self.joined(joined),
                event = events.recv() => match event {
                    Some(Event::Desired { desired_list, unlisted, fence_epoch }) => {
                        self.cancel_starts(&desired_list, unlisted.as_deref());
                        self.feed(Input::Desired { desired_list, unlisted, fence_epoch });
                    }
                    Some(Event::Lease(held)) => self.feed(Input::Lease(held)),
                    Some(Event::HostRemoved) => self.retire(),
                    Some(Event::Told(ids)) => self.feed(Input::Told(ids)),
                    Some(Event::Storage(desired)) => {
                        self.driver.desire_volumes(&desired.volumes);
                        self.feed(Input::Incoming(desired.incoming()));
                        self.feed(Input::Departing(desired.departing()));
                        self.storage.send_replace(desired);
                    }
                    Some(Event::Warm(specs)) => drop(self.warm.send_replace(specs)),
                    Some(Event::Arrived { found, was_live }) => {
                        self.feed(Input::Arrived { found, was_live });
                    }
                    None => return,
                },
                () = tokio::time::sleep(sleep) => self.feed(Input::Wake),
            }
        }
    }

    /// Shuts all guests down and starts no more. Their disks stay, for when the host joins again.
    fn retire(&mut self) {
        if std::mem::replace(&mut self.is_retired, true) {
            return;
        }
        tracing::warn!("this host was removed from its cluster, and shuts its guests down");
        let instances: Vec<InstanceId> = self.core.view().instances.keys().copied().collect();
        // An empty list starts nothing, and a fence epoch that no lease has renews no deadline.
        self.feed(Input::Desired {
            desired_list: Vec::new(),
            unlisted: None,
            fence_epoch: u64::MAX,
        });
        for instance in instances {
            tokio::spawn(shut_down(Arc::clone(&self.driver), instance));
        }
    }

    /// Cancels the prepares and starts that a newer stop or deletion has made pointless, and those of
    /// instances that have left the list, which may run elsewhere by now.
    fn cancel_starts(&self, desired_list: &[DesiredInstance], unlisted: Option<&[InstanceId]>) {
        for (id, (_, unwanted)) in &self.starts {
            let is_absent = || desired_list.iter().all(|desired| desired.instance != *id);
            if unlisted.map_or_else(is_absent, |unlisted| unlisted.contains(id)) {
                unwanted.cancel();
            }
        }
        let is_off = |desired: &&DesiredInstance| {
            matches!(desired.desire, Desire::Stopped | Desire::Deleted)
        };
        for desired in desired_list.iter().filter(is_off) {
            if let Some((version, unwanted)) = self.starts.get(&desired.instance)
                && *version < desired.version
            {
                unwanted.cancel();
            }
        }
    }

    fn time_until_wake(&self) -> Duration {
        let wait_ms = self.wake_at_ms.map_or(IDLE_MS, |at_ms| {
            at_ms.saturating_sub(self.clock.now_ms()).min(IDLE_MS)
        });
        Duration::from_millis(wait_ms)
    }

    /// Passes the result of a finished verb to the core. An aborted fetch has none.
    fn joined(&mut self, joined: Option<Result<(InstanceId, u64, Done), JoinError>>) {
        match joined {
            Some(Ok((instance, token, done))) => {
                self.starts.remove(&instance);
                if let Done::Failed(reason) = &done {
                    tracing::warn!(%instance, reason = %reason.escape_debug(), "step failed");
                }
                self.feed(Input::VerbFinished {
                    instance,
                    token,
                    done,
                });
            }
            Some(Err(error)) if error.is_panic() => tracing::error!(%error, "a verb panicked"),
            Some(Err(_)) | None => {}
        }
    }

    /// Feeds an input to the core, then the results of its outputs, until none are left.
    fn feed(&mut self, input: Input) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            self.wake_at_ms = None;
            for output in self.core.handle(self.clock.now_ms(), input) {
                inputs.extend(self.carry_out(output));
            }
        }
    }

    /// Executes one output, and returns its result if that is available at once.
    fn carry_out(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::PinImages(digests) => self.images.pin(digests),
            Output::WriteRecord(record) => {
                let written = self.journal.write(&record);
                return Some(recorded(record.instance, written));
            }
            Output::Forget(id) => return Some(recorded(id, self.journal.forget(id))),
            Output::Prolong { deadline_ms } => {
                failure::track(LEASE_DEADLINE, &self.deadline.prolong(deadline_ms));
            }
            Output::AbortFetch(id) => {
                if let Some(fetch) = self.fetches.remove(&id) {
                    fetch.abort();
                }
            }
            Output::Begin {
                instance,
                token,
                verb,
                desired,
            } => self.begin(instance, token, verb, *desired),
            Output::Show(change) => self.view.send_modify(|view| view.apply(change)),
            Output::WakeAt(at_ms) => self.wake_at_ms = Some(at_ms),
        }
        None
    }

    fn begin(&mut self, instance: InstanceId, token: u64, verb: Verb, desired: DesiredInstance) {
        tracing::info!(%instance, ?verb, version = ?desired.version, "step begins");
        let unwanted = CancellationToken::new();
        if matches!(verb, Verb::Prepare | Verb::Start) {
            self.starts
                .insert(instance, (desired.version, unwanted.clone()));
        }
        let work = verb::run(
            self.driver.clone(),
            self.images.clone(),
            self.lanes.clone(),
            verb,
            desired,
            unwanted,
        );
        let handle = self
            .verbs
            .spawn(async move { (instance, token, work.await) });
        if verb == Verb::Fetch {
            self.fetches.retain(|_, fetch| !fetch.is_finished());
            self.fetches.insert(instance, handle);
        }
    }
}

const LEASE_DEADLINE: Work = Work {
    check: "lease deadline",
    effect: Effect::NoGuests,
    advice: "check the agent's data directory; guests with a lease are stopped meanwhile",
};

/// Presses the guest's power button, and cuts its power after `SHUTDOWN_GRACE`.
async fn shut_down(driver: Arc<impl Driver>, instance: InstanceId) {
    if let Err(error) = driver.power_button(instance).await {
        tracing::debug!(%instance, %error, "a guest of a removed host gets no power button");
    }
    tokio::time::sleep(SHUTDOWN_GRACE).await;
    match driver.power_cut(instance).await {
        Ok(()) | Err(DriverError::Absent(_)) => {}
        Err(error) => tracing::error!(%instance, %error, "a guest of a removed host still runs"),
    }
}

fn recorded(instance: InstanceId, written: Result<(), journal::Error>) -> Input {
    if let Err(error) = &written {
        tracing::error!(%instance, error = %chain(error), "cannot write the journal");
    }
    Input::Recorded {
        instance,
        durable: written.is_ok(),
    }
}
