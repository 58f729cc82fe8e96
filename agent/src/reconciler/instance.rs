//! The state of one instance on this host. No I/O; the time is passed in as `now_ms`.
//!
//! ```text
//! Absent ─► Fetching ─► Fetched ─► Preparing ─► Prepared ─► Starting ─► Running
//!    ▲          ▲______________________________________________│          │
//!    │          │  every start repeats these steps: after a host          ▼
//!    │          │  reboot taps and cgroups are gone, so the        Stopping, then
//!    │          │  common path is the recovery path                    Stopped
//!    │     Failed (retried a few times, then waits for a newer desired state)
//! Removed ◄─ Removing ◄─ any state: delete wins
//! ```
//!
//! `plan` chooses the next step. `begin` notes it, and the record is written before the step runs.
//! `finished` and `ended` apply the outcome.

pub mod record;
mod transition;

use std::sync::Arc;

use nube_types::retry::Backoff;
use nube_types::{InstanceId, PlacementEpoch};

use crate::guest::GuestSpec;
use crate::host::process::Run;
use crate::sandbox::watch::GuestExit;

/// Failures in a row before a start is given up: with the pauses below about
/// half a minute. More hides real trouble from the owner; fewer turns a busy
/// host into a failed launch.
pub const START_ATTEMPTS_MAX: u32 = 5;
/// The longest pause bounds how long a stuck delete waits for its next attempt.
const RETRIES: Backoff = Backoff::Doubling {
    first_ms: 1_000,
    max_ms: 30_000,
};

/// Orders desired states: a newer placement beats every generation of an older one.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Version {
    /// How often the instance has been placed.
    pub epoch: PlacementEpoch,
    /// Version of the desired state within that placement.
    pub generation: u64,
}

/// The leader's desired state for one instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredInstance {
    pub instance: InstanceId,
    /// Older ones are refused.
    pub version: Version,
    pub desire: Desire,
    /// Grows with each reboot that was asked for.
    pub reboot_count: u64,
    /// Skip the power button.
    pub force: bool,
    /// The guest may be prepared but not started, because others have a higher start priority.
    pub awaits_turn: bool,
    /// This placement's own disk was created earlier, so the host must have it.
    pub has_disk: bool,
    /// The time between the power button and the power cut.
    pub stop_grace_ms: u64,
}

impl DesiredInstance {
    /// Refuses to go on without a disk that has existed, because a blank one would take its place.
    pub fn check_disk(&self, exists: bool) -> Result<(), String> {
        match self.has_disk && !exists {
            true => Err("its disk is missing on its host".to_owned()),
            false => Ok(()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Desire {
    Running(Arc<GuestSpec>),
    /// It is off; the disk stays.
    Stopped,
    /// Nothing of it is left.
    Deleted,
    /// It should run, but its spec is invalid for the given reason.
    Refused(String),
}

/// A step on the host. At most one per instance is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Verb {
    /// Bring the image files into the cache. Touches nothing of the instance.
    Fetch,
    /// Create everything but the process.
    Prepare,
    /// Start the guest's process.
    Start,
    /// Ask the guest to shut down.
    PowerButton,
    /// Kill the guest.
    PowerCut,
    /// Remove every trace.
    Remove,
}

/// A verb in progress. The token distinguishes a late result from the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Busy {
    pub verb: Verb,
    pub token: u64,
}

/// The result of a verb.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    Ok,
    /// A start succeeded and created this run.
    Started(Run),
    /// It failed; the driver's reason.
    Failed(String),
}

/// What a successful start fulfils.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Goal {
    pub version: Version,
    /// A boot also satisfies every reboot that was requested up to this count.
    pub reboot_count: u64,
}

/// The instance's lifecycle phase on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// Nothing was done for it yet.
    Absent,
    /// Image files are being downloaded.
    Fetching,
    /// Image files are here.
    Fetched,
    /// Disk, seed, port are being made.
    Preparing,
    /// All is ready but the process. Not `fresh` after an agent restart: the
    /// host may have rebooted, so it is prepared again.
    Prepared {
        /// Prepared by this agent process.
        fresh: bool,
    },
    /// The process is being started.
    Starting(Goal),
    /// The process runs; `LocalInstance::run` names it.
    Running,
    /// It was asked to shut down.
    Stopping {
        /// When the power is cut.
        cut_at_ms: u64,
    },
    /// The host's lease expired, so the guest is killed whatever its desired state. Retried at
    /// `retry_at_ms` after a failure.
    Fencing {
        retry_at_ms: u64,
    },
    /// It does not run.
    Stopped(Ending),
    /// Being removed; tried again at `retry_at_ms` when that failed.
    Removing {
        retry_at_ms: u64,
    },
    /// No trace is left; kept until the leader no longer lists it.
    Removed,
    Failed(Failure),
}

/// Why it does not run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Ending {
    /// The leader requested the stop.
    Asked,
    /// The guest powered itself off. It is not restarted for a desired state that was already
    /// applied, because the owner's `poweroff` is deliberate.
    PoweredOff,
    /// The process exited while no agent was running.
    FoundDead {
        /// The leader has committed it. Only then may it start again, or the
        /// gap would vanish from the history and from the bill.
        told: bool,
    },
    /// It was killed because the host's lease expired, and may be running elsewhere by now.
    Fenced {
        /// As for `FoundDead`.
        told: bool,
    },
}

impl Ending {
    /// Whether the leader has yet to commit an exit that it could not observe.
    pub fn is_untold(self) -> bool {
        matches!(
            self,
            Self::FoundDead { told: false } | Self::Fenced { told: false }
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The verb that failed; none: the process crashed, or the disk is gone.
    pub verb: Option<Verb>,
    /// The cause and the next step, for the owner.
    pub reason: String,
    /// `None` if it is retried only for a newer desired state.
    pub retry_at_ms: Option<u64>,
    /// The desired state that failed.
    pub version: Version,
}

/// One instance on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalInstance {
    pub id: InstanceId,
    /// The newest desired state that was accepted; older ones are refused.
    pub accepted: Version,
    /// The newest desired state that was reached.
    pub applied: Version,
    /// The placement that the present phase serves.
    pub epoch: PlacementEpoch,
    /// Reboots done. `None` after the journal was lost: all reboots requested so far then count as
    /// done, so that a running guest is not rebooted by mistake.
    pub reboots: Option<u64>,
    /// The latest known run.
    pub run: Option<Run>,
    /// Between the power button of a reboot and the next boot.
    pub rebooting: bool,
    /// A preparation has started, so the host may hold resources of it.
    pub touched: bool,
    /// A preparation was finished: there is a disk with the tenant's data.
    pub prepared: bool,
    pub phase: Phase,
    pub busy: Option<Busy>,
    /// Failures in a row.
    pub failures: u32,
    /// What failed last, while it is tried again.
    pub trouble: String,
    /// An exit that arrived before the result of its start.
    pub early_end: Option<(Run, GuestExit)>,
}

impl LocalInstance {
    pub fn new(id: InstanceId) -> Self {
        Self {
            id,
            accepted: Version::default(),
            applied: Version::default(),
            epoch: PlacementEpoch::default(),
            reboots: Some(0),
            run: None,
            rebooting: false,
            touched: false,
            prepared: false,
            phase: Phase::Absent,
            busy: None,
            failures: 0,
            trouble: String::new(),
            early_end: None,
        }
    }

    /// Accepts a desired state, unless it is older than the current one. An older one comes from a
    /// deposed leader or a delayed message.
    pub fn take(&mut self, desired: &DesiredInstance) -> bool {
        if desired.version < self.accepted {
            return false;
        }
        if desired.version > self.accepted {
            // A newer desired state gets a full set of attempts.
            self.failures = 0;
        }
        self.accepted = desired.version;
        self.reboots.get_or_insert(desired.reboot_count);
        // A new placement has not run yet, so it must not be reported as rebooting.
        let is_new_placement = self.epoch < desired.version.epoch;
        if is_new_placement || !matches!(desired.desire, Desire::Running(_)) {
            self.rebooting = false;
        }
        true
    }

    /// Whether a reboot was asked for that no boot has fulfilled.
    pub fn owes_reboot(&self, desired: &DesiredInstance) -> bool {
        self.reboots.is_some_and(|done| desired.reboot_count > done)
    }

    /// Whether a process runs, or a reboot is in progress.
    pub fn is_on(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Stopping { .. }) || self.rebooting
    }

    /// The generation to report. Only the current placement counts.
    pub fn applied_generation(&self) -> u64 {
        if self.applied.epoch == self.epoch {
            self.applied.generation
        } else {
            0
        }
    }
}

/// The pause after the n-th failure in a row.
pub fn retry_ms(failures: u32) -> u64 {
    RETRIES.pause_ms(failures.saturating_sub(1))
}
