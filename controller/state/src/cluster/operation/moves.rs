//! Moves an instance with its local volumes, or one volume, to another host. `begin` queues and
//! starts moves; this file has the record and the end of a move.
//!
//! ```text
//!  queued ─► stopping ─► copying ── the target has everything ──► switched ─► succeeded
//!     │     (cold only)     │
//!     └─────────┴───────────┴─► aborted: the source resumes, and the target discards
//! ```
//!
//! The entry that makes a move `switched` or `aborted` decides which copy runs. Until then the
//! target's copy has not run, and once the source has sent all memory, its copy stays paused.

pub mod begin;
mod load;

use minicbor::{Decode, Encode};
use nube_types::{InstanceId, Mib, NodeId, OperationId, PlacementEpoch, TimestampMs, VolumeId};

pub(crate) use self::begin::queue_volume;
use super::{Operation, Status, Work};
use crate::cluster::node::NodeUse;
use crate::cluster::{event, operation, version};
use crate::compute::eviction;
use crate::compute::instance::{self, DesiredState, Instance, InstanceState};
use crate::compute::room;
use crate::state::State;
use crate::storage::volume;

/// How long the new host may take to confirm that it has resumed the instance.
const RESUME_MS: u64 = 120_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Step {
    #[n(0)]
    Queued,
    #[n(1)]
    Stopping,
    #[n(2)]
    Copying,
    #[n(3)]
    Switched,
    #[n(4)]
    Aborted,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Move {
    #[n(0)]
    pub step: Step,
    #[n(1)]
    pub from: NodeId,
    /// The target is `None` until the leader has chosen it, unless the caller did.
    #[n(2)]
    pub to: Option<NodeId>,
    /// While the move is queued, this only means that a running VM may move live.
    #[n(3)]
    pub is_live: bool,
    /// An instance's volumes are listed when the move begins.
    #[n(4)]
    pub volumes: Vec<VolumeId>,
    /// The move has stopped the instance, and starts it at the end.
    #[n(5)]
    pub restart: bool,
    /// This and the next two fields are what is reserved on the target.
    #[n(6)]
    pub vcpus: u32,
    #[n(7)]
    pub memory: Mib,
    #[n(8)]
    pub disk: Mib,
    /// The source has not confirmed its last step. `target_owes` says the same of the target.
    #[n(9)]
    pub source_owes: bool,
    #[n(10)]
    pub target_owes: bool,
    /// The instance slept until woken, and does so again after its restart.
    #[cbor(n(11), skip_if = "std::ops::Not::not")]
    pub hibernates: bool,
    /// A VM moves with its saved memory, and does not wake.
    #[cbor(n(12), skip_if = "std::ops::Not::not")]
    pub is_asleep: bool,
    /// If a waiting instance moves to get room on the target, these are the numbers of its devices
    /// there. Such a move has its reservation while it is still queued.
    #[n(13)]
    pub for_room: Option<Vec<u32>>,
}

/// A host's part in a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Task {
    #[n(0)]
    Send,
    #[n(1)]
    Receive,
    #[n(2)]
    Finish,
    #[n(3)]
    Resume,
    #[n(4)]
    Discard,
}

impl Move {
    /// Returns what the move reserves on its target. A target that must discard a copy accepts
    /// nothing else, as with an eviction.
    pub(crate) fn reservation(&self) -> Option<(NodeId, NodeUse)> {
        let must_discard = self.step == Step::Aborted && self.target_owes;
        let reserved = NodeUse {
            instances: 0,
            vcpus: self.vcpus,
            memory: self.memory,
            disk: self.disk,
            evictions: must_discard.into(),
            ..NodeUse::default()
        };
        let is_granted = self.step == Step::Queued && self.for_room.is_some();
        let is_reserved =
            must_discard || is_granted || matches!(self.step, Step::Stopping | Step::Copying);
        self.to.filter(|_| is_reserved).zip(Some(reserved))
    }

    /// Returns what this host has to do now.
    pub fn task(&self, node: NodeId) -> Option<Task> {
        let is_source = self.from == node;
        let is_target = self.to == Some(node);
        match self.step {
            Step::Copying if is_source => Some(Task::Send),
            Step::Copying if is_target => Some(Task::Receive),
            Step::Switched if is_target && self.target_owes => Some(Task::Finish),
            Step::Aborted if is_source && self.source_owes => Some(Task::Resume),
            Step::Aborted if is_target && self.target_owes => Some(Task::Discard),
            _ => None,
        }
    }
}

/// Returns the moves in which a host has a task.
pub fn on_node(state: &State, node: NodeId) -> impl Iterator<Item = (&Operation, &Move, Task)> {
    operation::open(state).filter_map(move |operation| {
        let work = operation.as_move()?;
        Some((operation, work, work.task(node)?))
    })
}

/// Returns the running move of an instance.
pub fn of_instance(state: &State, id: InstanceId) -> Option<&Operation> {
    operation::running(state)
        .find(|operation| operation.instance() == Some(id) && operation.as_move().is_some())
}

/// Returns the instances whose moves have begun, with their targets.
pub fn under_way(state: &State) -> impl Iterator<Item = (InstanceId, NodeId)> {
    operation::running(state).filter_map(|operation| operation.instance().zip(target(operation)))
}

/// Returns the target of a move that has begun and not ended.
pub(crate) fn target(operation: &Operation) -> Option<NodeId> {
    let running = operation.as_move().filter(|_| operation.is_running());
    running.filter(|work| work.step != Step::Queued)?.to
}

/// Returns the running move that includes a volume.
pub fn of_volume(state: &State, id: VolumeId) -> Option<&Operation> {
    operation::running(state).find(|operation| {
        operation
            .as_move()
            .is_some_and(|work| work.volumes.contains(&id))
    })
}

/// Returns the move of an instance, once it has begun.
pub(crate) fn begun(state: &State, id: InstanceId) -> Option<&Operation> {
    let has_begun = |operation: &&Operation| {
        operation
            .as_move()
            .is_some_and(|work| work.step != Step::Queued)
    };
    of_instance(state, id).filter(has_begun)
}

fn edit(state: &mut State, mut operation: Operation, change: impl FnOnce(&mut Move)) {
    if let Work::Move(work) = &mut operation.work {
        change(work);
    }
    operation::store(state, operation);
}

/// The owner wants the instance off, so a cold move must not start it again.
pub(crate) fn keep_stopped(state: &mut State, id: InstanceId) {
    if let Some(operation) = of_instance(state, id).cloned() {
        edit(state, operation, |work| work.restart = false);
    }
}

/// Reacts to each change of an instance. Any change that the move has not made aborts the move.
pub(crate) fn follow(state: &mut State, before: &Instance, after: &Instance) {
    let Some(mut operation) = of_instance(state, after.id).cloned() else {
        return;
    };
    let Work::Move(work) = &mut operation.work else {
        return;
    };
    let is_unchanged = (before.generation, before.state) == (after.generation, after.state);
    let is_stopping =
        after.desired == DesiredState::Stopped && after.state != InstanceState::Failed;
    // The target files its copy under the next placement that it was told, and a start in any
    // other would replace that copy. After a cluster's restore, a report can raise the placement.
    let has_newer_placement = before.epoch != after.epoch && version::current(state) >= version::V4;
    let problem = match work.step {
        Step::Switched | Step::Aborted => return,
        _ if after.desired == DesiredState::Deleted => "the instance was deleted",
        _ if after.node != work.from => "the instance was replaced on another host",
        Step::Stopping if is_stopping && after.state == InstanceState::Stopped => {
            work.step = Step::Copying;
            return operation::store(state, operation);
        }
        Step::Queued
            if work.for_room.is_some()
                && (after.wait().is_none() || !room::grant::is_for_use(after)) =>
        {
            "the instance no longer waits for room"
        }
        Step::Queued
            if work.for_room.is_some() && before.running_size() != after.running_size() =>
        {
            "the instance was resized meanwhile"
        }
        Step::Queued => return,
        Step::Stopping if is_stopping => return,
        Step::Copying if has_newer_placement => {
            "its host has a newer disk than the cluster knew of"
        }
        Step::Copying if is_unchanged => return,
        Step::Stopping | Step::Copying => "the instance was started, stopped or lost meanwhile",
    };
    work.restart = false;
    abort(state, operation, Status::Failed, problem);
}

/// Returns why a move cannot go on, if it cannot.
pub(super) fn obstacle(state: &State, work: &Move) -> Option<&'static str> {
    let is_reachable = |id: NodeId| {
        state
            .nodes
            .get(&id)
            .is_some_and(|node| node.reachable && !node.trust.gone)
    };
    if work.step != Step::Switched && !is_reachable(work.from) {
        return Some("its host does not answer");
    }
    let is_lost = work.to.is_some_and(|to| !is_reachable(to));
    is_lost.then_some("the new host does not answer")
}

/// Renews the instance's grace period, and starts the instance if the move has stopped it.
fn restart(state: &mut State, operation: &Operation) {
    let must_restart = operation.as_move().is_some_and(|work| work.restart);
    if let Some(id) = operation.instance() {
        state.renew_grace(id);
    }
    let instance = operation.instance().and_then(|id| state.instances.get(&id));
    if let Some(instance) =
        instance.filter(|instance| must_restart && instance.desired == DesiredState::Stopped)
    {
        let id = instance.id;
        match version::current(state) >= version::V4 {
            true => instance::power::start_unless_limited(state, instance.clone()),
            // Earlier versions drop the refusal at a spending limit.
            false => drop(instance::power::start(state, instance.clone())),
        }
        if operation.as_move().is_some_and(|work| work.hibernates) {
            instance::sleep::hibernate_again(state, id);
        }
    }
    if let Some(id) = operation.instance() {
        room::review(state, id);
    }
}

/// Ends a move without its effect, and records which hosts must clean up. An instance that the move
/// has stopped is started again.
pub(super) fn abort(state: &mut State, mut operation: Operation, status: Status, problem: &str) {
    let Work::Move(work) = &mut operation.work else {
        return;
    };
    if work.step == Step::Switched {
        // Nothing can be undone. The new host still owes its confirmation.
        return operation::end(state, operation, status, problem);
    }
    let has_copied = work.step == Step::Copying;
    work.source_owes = has_copied && work.is_live;
    work.target_owes = has_copied;
    work.step = Step::Aborted;
    let failed_target = work.to.filter(|_| work.for_room.is_some());
    let first_volume = work.volumes.first().copied();
    let lone_volume = first_volume.filter(|_| operation.instance().is_none());
    operation::end(state, operation.clone(), status, problem);
    restart(state, &operation);
    if let Some((id, target)) = operation.instance().zip(failed_target) {
        room::queue::avoid(state, id, target);
        state.placement_revision = state.index;
    }
    // A volume that moved alone was on its way to an attachment, if it has one, which now fails.
    if let Some(mut volume) = lone_volume.and_then(|id| state.volumes.get(&id)).cloned()
        && volume.attachment.take().is_some()
    {
        volume.abandoned = crate::cluster::node::bounded(problem);
        volume::store(state, volume);
    }
}

/// Changes the ownership. The instance's run stays open, so the bill has no gap and no overlap.
fn switch(state: &mut State, mut operation: Operation, to: NodeId) {
    let Work::Move(work) = &mut operation.work else {
        return;
    };
    work.step = Step::Switched;
    work.target_owes = true;
    let from = work.from;
    let volumes = work.volumes.clone();
    let devices = work.for_room.clone();
    operation.deadline = TimestampMs(state.time.0.saturating_add(RESUME_MS));
    operation::store(state, operation.clone());
    for id in volumes {
        if let Some(mut volume) = state.volumes.get(&id).cloned() {
            volume::assign(state, &mut volume, to);
            volume::store(state, volume);
        }
    }
    let instance = operation.instance().and_then(|id| state.instances.get(&id));
    if let Some(mut instance) = instance.cloned() {
        instance.raise_generation();
        eviction::owe(state, &instance);
        instance.node = to;
        instance.epoch = PlacementEpoch(instance.epoch.0 + 1);
        // The new host has applied nothing yet.
        instance.applied_generation = 0;
        instance.force = false;
        if let Some(devices) = devices.filter(|_| instance.wait().is_some()) {
            room::grant::hold(state, &mut instance, devices);
        }
        event::note_moved(state, &instance, from);
        state.placements.remove(&instance.id);
        instance::store(state, instance);
    }
    // The target's reservation has become the instance's own.
    crate::cluster::node::review(state, to);
    restart(state, &operation);
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MoveResult {
    #[n(0)]
    pub operation: OperationId,
    #[n(1)]
    pub task: Task,
    #[n(2)]
    pub is_done: bool,
    /// The problem is empty unless the task has failed.
    #[n(3)]
    pub problem: String,
    #[n(4)]
    pub done_bytes: u64,
    #[n(5)]
    pub total_bytes: u64,
}

impl MoveResult {
    /// Returns whether the result changes the state. A host retries the tasks after the decision.
    pub fn changes_state(&self, state: &State, node: NodeId) -> bool {
        let operation = state.operations.get(&self.operation);
        let is_current_task = |operation: &&Operation| {
            operation.as_move().and_then(|work| work.task(node)) == Some(self.task)
        };
        operation
            .filter(is_current_task)
            .is_some_and(|operation| match self.task {
                Task::Send | Task::Receive if !self.problem.is_empty() => true,
                Task::Send => {
                    (operation.done_bytes, operation.total_bytes)
                        != (self.done_bytes, self.total_bytes)
                }
                Task::Receive | Task::Finish | Task::Resume | Task::Discard => self.is_done,
            })
    }
}

/// Applies a host's result of its task in a move.
pub(crate) fn observe(state: &mut State, node: NodeId, result: &MoveResult) {
    let operation = state.operations.get(&result.operation);
    let Some(mut operation) = operation
        .filter(|_| result.changes_state(state, node))
        .cloned()
    else {
        return;
    };
    match result.task {
        Task::Send | Task::Receive if !result.problem.is_empty() => {
            abort(state, operation, Status::Failed, &result.problem);
        }
        Task::Send => {
            operation.done_bytes = result.done_bytes;
            operation.total_bytes = result.total_bytes;
            operation::store(state, operation);
        }
        Task::Receive => switch(state, operation, node),
        Task::Finish | Task::Resume | Task::Discard => settle(state, operation, node, ""),
    }
}

/// Records that the host owes nothing more. A running move ends, and fails with a `problem`.
fn settle(state: &mut State, mut operation: Operation, node: NodeId, problem: &str) {
    if let Work::Move(work) = &mut operation.work {
        work.source_owes &= work.from != node;
        work.target_owes &= work.to != Some(node);
    }
    let instance = operation.instance();
    match (operation.is_running(), problem) {
        (false, _) => operation::store(state, operation),
        (true, "") => operation::end(state, operation, Status::Succeeded, ""),
        (true, _) => operation::end(state, operation, Status::Failed, problem),
    }
    if let Some(id) = instance {
        room::review(state, id);
    }
}

/// Ends the arrival of a replaced instance. The lost host must delete it, and not resume it.
pub(crate) fn forget_arrival(state: &mut State, instance: InstanceId, node: NodeId) {
    let arrival = on_node(state, node)
        .find(|(operation, _, task)| {
            *task == Task::Finish && operation.instance() == Some(instance)
        })
        .map(|(operation, ..)| operation.clone());
    if let Some(operation) = arrival {
        settle(state, operation, node, "the new host was lost");
    }
}

/// Aborts and settles the moves that involve a removed host.
pub(crate) fn forget_node(state: &mut State, node: NodeId) {
    let problem = "a host was removed";
    let involves_node = |operation: &&Operation| {
        operation.as_move().is_some_and(|work| {
            let is_source_before_switch = work.from == node && work.step != Step::Switched;
            work.to == Some(node) || is_source_before_switch
        })
    };
    let ids: Vec<_> = operation::open(state)
        .filter(involves_node)
        .map(|operation| operation.id)
        .collect();
    for id in ids {
        if let Some(operation) = state
            .operations
            .get(&id)
            .filter(|operation| operation.is_running())
        {
            abort(state, operation.clone(), Status::Failed, problem);
        }
        if let Some(operation) = state.operations.get(&id) {
            settle(state, operation.clone(), node, problem);
        }
    }
}
