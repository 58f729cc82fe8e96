//! The inputs and outputs of the reconciler's core.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nube_types::InstanceId;

use crate::driver::Recovered;
use crate::guest::GuestSpec;
use crate::reconciler::instance::record::Record;
use crate::reconciler::instance::{DesiredInstance, Done, Verb};
use crate::reconciler::lease::Held;
use crate::reconciler::report::Change;
use crate::sandbox::watch::GuestEnded;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The first input, sent once.
    Started,
    /// The leader's list of this node's instances.
    Desired {
        desired_list: Vec<DesiredInstance>,
        /// If the list has only changes: the instances that have left it.
        unlisted: Option<Vec<InstanceId>>,
        /// How often this node had been fenced when the list was read.
        fence_epoch: u64,
    },
    /// All instances that are moving here, each with its specification unless it was deleted.
    Incoming(BTreeMap<InstanceId, Option<Arc<GuestSpec>>>),
    /// One of them belongs to this host now. It comes before a list that has it.
    Arrived { found: Recovered, was_live: bool },
    /// All instances that this host is sending to another. A `Desired` always follows.
    Departing(BTreeSet<InstanceId>),
    /// The leader granted a lease.
    Lease(Held),
    /// The leader has committed that these instances were found dead.
    Told(Vec<InstanceId>),
    /// All VMs that are paused because the host's disk is full.
    Paused(BTreeSet<InstanceId>),
    /// VMs that execute from a boot snapshot, and are slow to finish their start.
    Resuming(BTreeSet<InstanceId>),
    /// A guest's process has exited.
    GuestEnded(GuestEnded),
    /// The result of `Begin`.
    VerbFinished {
        instance: InstanceId,
        /// As in `Begin`.
        token: u64,
        done: Done,
    },
    /// The answer to `WriteRecord` and `Forget`.
    Recorded {
        instance: InstanceId,
        /// False if the write failed; the previous record is then still on disk.
        durable: bool,
    },
    /// The time named by `WakeAt` has come. Harmless at any other time.
    Wake,
}

/// Actions, to be executed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// These files must stay in the cache; all others may go.
    PinImages(BTreeMap<String, u64>),
    /// Write it durably, then reply with `Recorded`.
    WriteRecord(Box<Record>),
    /// Delete the record durably, if it exists, then reply with `Recorded`.
    Forget(InstanceId),
    /// Give the fencers a later deadline. Comes before any start that depends on it. After a
    /// restart, pass the deadline to [`super::Core::with_deadline`].
    Prolong {
        /// On the same clock as `now_ms`.
        deadline_ms: u64,
    },
    AbortFetch(InstanceId),
    /// Do this on the host and answer with `VerbFinished`.
    Begin {
        instance: InstanceId,
        /// Returned in `VerbFinished`.
        token: u64,
        verb: Verb,
        /// The desired state that the verb serves.
        desired: Box<DesiredInstance>,
    },
    /// Publish this change, for reporting to the leader.
    Show(Change),
    /// Send `Wake` at this time, replacing any earlier request. Always the last output; without it
    /// there is nothing to wait for.
    WakeAt(u64),
}
