//! A simulated controller: the real consensus core, state machine and leader logic on a simulated
//! disk. Only the I/O code around them (driver, log thread, gRPC) is replaced.

pub mod billing;
pub mod calls;
pub mod groups;
pub mod leader;
pub mod lifecycle;
pub mod raft;
pub mod restores;
pub mod sessions;
pub mod storage;

use std::collections::{BTreeMap, VecDeque};

use nube_consensus::{Core, Persist, SnapshotMeta, Status, Ticket};
use nube_controller::agents::cache::Cache;
use nube_controller::placement::fleet::Hosts;
use nube_controller::replica::clock::cluster::ClusterClock;
use nube_controller::replica::watch::{History, Recorder};
use nube_controller::sessions::lease::Leases;
use nube_state::{Outcome, State};
use nube_types::{NodeId, TimestampMs};

use crate::agent::links::Session;
use crate::clock::Clock;
use crate::disk::MemberDisk;
use calls::Task;

pub const TICK_MS: u64 = 50;

/// Work that waits for the disk.
pub enum Work {
    Persist(Persist),
    Compact(SnapshotMeta, u64),
}

/// The recipient of the result of a proposal, read or membership change.
pub enum Waiter {
    Task(u64),
    /// A mutation from another controller: that controller, its process, and its call.
    Foreign(usize, u64, u64),
    /// The session of a host whose agent sent a command.
    Session(u64),
    /// The session of a host that needs to know whether this member still leads.
    Confirm(u64),
    /// A new controller, by its address.
    Joined(String),
    /// The leader's loop, which proposed to fence this host.
    Fence(NodeId),
    /// No waiter. After a failure the next round retries.
    Nobody,
}

/// A controller, over all restarts.
pub struct Controller {
    pub id: u64,
    /// The address at which agents reach it.
    pub address: String,
    /// Identifies the current process. It grows with each start.
    pub life: u64,
    /// `None` while the controller is down.
    pub core: Option<Core>,
    /// The status of the consensus core when the last process exited.
    pub(crate) ended_as: Option<Status>,
    /// It never starts again, because it was removed or its disk is lost.
    pub over: bool,
    pub clock: Clock,
    /// The process is paused until this time.
    pub paused_until_ms: u64,
    pub(crate) disk: MemberDisk,
    pub(crate) queued: VecDeque<Work>,
    pub(crate) disk_busy_until_ms: u64,
    pub state: State,
    /// The copy of the state in the store. A restart may start from it.
    pub(crate) stored: State,
    pub(crate) hosts: Hosts,
    pub(crate) recorder: Recorder,
    pub(crate) history: History,
    /// The first members; empty for a controller that joins later.
    pub(crate) voters: Vec<u64>,
    /// The members in the configuration file of a controller that joined later.
    pub(crate) told_of: Vec<u64>,
    /// An operator has requested its removal, so it may exit at any time.
    pub(crate) leaving: bool,
    /// This process's estimate of cluster time.
    pub(crate) cluster_clock: ClusterClock,
    pub(crate) snapshot_index: u64,
    /// The disk was full at the last snapshot. No other is tried before this index.
    pub(crate) snapshot_not_before: u64,
    pub(crate) waiting: BTreeMap<Ticket, Waiter>,
    pub(crate) confirmed: Vec<(u64, Ticket)>,
    pub(crate) tasks: BTreeMap<u64, Task>,
    /// Sessions of hosts by their number, and the newest session of each host.
    pub(crate) sessions: BTreeMap<u64, Session>,
    pub(crate) by_node: BTreeMap<NodeId, u64>,
    pub(crate) leases: Leases,
    pub(crate) cache: Cache,
    /// The index, term and readiness that sessions were last informed of.
    pub(crate) told: (u64, u64, bool),
    /// When a message from each host came last, and whether the state knew its agent.
    pub(crate) heard_ms: BTreeMap<NodeId, (u64, bool)>,
    /// When host liveness was last proposed to the log.
    pub(crate) seen_at_ms: u64,
    pub(crate) answers: Vec<(Waiter, u64, Outcome)>,
}

impl Controller {
    /// A controller with an empty disk. `voters` is empty for one that joins later.
    pub fn new(id: u64, voters: &[u64]) -> Self {
        let (recorder, history) = nube_controller::replica::watch::channel(&State::default());
        Self {
            id,
            address: format!("controller-{id}:7400"),
            life: 0,
            core: None,
            ended_as: None,
            over: false,
            clock: Clock::default(),
            paused_until_ms: 0,
            disk: MemberDisk::default(),
            queued: VecDeque::new(),
            voters: voters.to_vec(),
            told_of: Vec::new(),
            leaving: false,
            cluster_clock: ClusterClock::new(0, TimestampMs(0)),
            snapshot_not_before: 0,
            disk_busy_until_ms: 0,
            state: State::default(),
            stored: State::default(),
            hosts: Hosts::default(),
            recorder,
            history,
            snapshot_index: 0,
            waiting: BTreeMap::new(),
            confirmed: Vec::new(),
            tasks: BTreeMap::new(),
            sessions: BTreeMap::new(),
            by_node: BTreeMap::new(),
            leases: Leases::default(),
            cache: Cache::default(),
            told: (0, 0, false),
            heard_ms: BTreeMap::new(),
            seen_at_ms: 0,
            answers: Vec::new(),
        }
    }

    pub fn status(&self) -> Option<Status> {
        self.core.as_ref().map(Core::status)
    }

    pub fn wall(&self, now_ms: u64) -> TimestampMs {
        self.clock.wall(now_ms)
    }
}
