//! Queues moves, and begins them on the host that the leader has chosen.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::limits::MOVES_PER_HOST_MAX;
use nube_types::{InstanceId, Mib, NodeId, OperationId, ProjectId, VolumeId};

pub use super::load::{Load, load};
use super::{Move, Step};
use crate::cluster::event::Note;
use crate::cluster::node::{Node, NodeUse};
use crate::cluster::operation::{self, Operation, Subject, Work};
use crate::compute::instance::admission::{self, Action, Condition};
use crate::compute::instance::{self, DesiredState, Instance, InstanceState};
use crate::compute::room::{self, grant::Grant};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::backup::Origin;
use crate::storage::volume::{self, Volume};
use crate::storage::{restore, stray};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MoveInstance {
    /// The proposer generates the id.
    #[n(0)]
    pub operation: OperationId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub instance: InstanceId,
    /// `None` lets the leader choose.
    #[n(3)]
    pub to: Option<NodeId>,
    #[n(4)]
    pub is_cold: bool,
    #[n(5)]
    pub by_operator: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EvacuateNode {
    #[n(0)]
    pub node: NodeId,
    /// The operations get the free ids from this one on. The proposer generates it.
    #[n(1)]
    pub first_operation: OperationId,
    #[n(2)]
    pub is_cold: bool,
    /// These instances and volumes are not moved.
    #[cbor(n(3), default, skip_if = "Vec::is_empty")]
    pub staying: Vec<Origin>,
}

fn queued(from: NodeId, to: Option<NodeId>, is_live: bool, volumes: Vec<VolumeId>) -> Work {
    Work::Move(Move {
        step: Step::Queued,
        from,
        to,
        is_live,
        volumes,
        restart: false,
        vcpus: 0,
        memory: Mib(0),
        disk: Mib(0),
        source_owes: false,
        target_owes: false,
        hibernates: false,
        is_asleep: false,
        for_room: None,
    })
}

/// Returns the operation that a command would queue.
pub fn operation_of(state: &State, command: &MoveInstance, instance: &Instance) -> Operation {
    let work = queued(instance.node, command.to, !command.is_cold, Vec::new());
    let subject = (
        instance.project,
        Subject::Disk(Origin::Instance(instance.id)),
        &instance.name,
    );
    Operation {
        by_operator: command.by_operator,
        ..Operation::new(state, command.operation, subject, work)
    }
}

/// Returns the queued move of a waiting instance to the host of its grant.
pub fn for_room(state: &State, grant: &Grant, instance: &Instance, devices: Vec<u32>) -> Operation {
    let command = MoveInstance {
        operation: grant.operation,
        project: instance.project,
        instance: instance.id,
        to: Some(grant.host),
        is_cold: true,
        by_operator: true,
    };
    let mut operation = operation_of(state, &command, instance);
    let (.., disk) = load(state, &operation).size;
    if let Work::Move(work) = &mut operation.work {
        (work.vcpus, work.memory, _) = instance.running_size();
        work.disk = disk;
        work.for_room = Some(devices);
    }
    operation
}

/// Returns the move of one volume, if it has a host. A move without a target is part of an
/// evacuation.
pub(crate) fn volume_operation(
    state: &State,
    id: OperationId,
    volume: &Volume,
    to: Option<NodeId>,
) -> Option<Operation> {
    let subject = (
        volume.project,
        Subject::Disk(Origin::Volume(volume.id)),
        &volume.name,
    );
    let work = queued(volume.node?, to, false, vec![volume.id]);
    Some(Operation {
        by_operator: to.is_none(),
        ..Operation::new(state, id, subject, work)
    })
}

pub(crate) fn queue_volume(
    state: &mut State,
    id: OperationId,
    volume: &Volume,
    to: Option<NodeId>,
) {
    if let Some(operation) = volume_operation(state, id, volume, to) {
        operation::store(state, operation);
    }
}

/// Returns why a host cannot send anything, if it cannot.
fn source_problem(node: &Node) -> Option<&'static str> {
    if !node.reachable || node.trust.gone {
        return Some("does not answer");
    }
    let can_send = node.can(Ability::KeepsVolumes);
    (!can_send).then_some("has an agent that is too old for moves")
}

/// Makes the checks of [`MoveInstance`] that do not depend on the target.
pub fn check<'a>(state: &'a State, command: &MoveInstance) -> Result<&'a Instance, Refusal> {
    let instance = instance::living(state, command.project, command.instance)?;
    let refuse = |why: String| Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    if let Some(running_move) = super::of_instance(state, instance.id) {
        return refuse(running_move.advice());
    }
    if command.to == Some(instance.node) {
        return refuse("is on that host already".to_owned());
    }
    if let Some(why) = source_problem(resource::get(state, &instance.node)?) {
        return refuse(format!("cannot be moved: its host {why}"));
    }
    if instance.device_need().is_some() && instance.is_up() && !command.is_cold {
        return refuse(
            "has a device of its host, so it cannot move live; move it with --cold".to_owned(),
        );
    }
    if command.by_operator {
        admission::check_ignoring(state, instance, Action::Move, &[Condition::HeldAtLimit])?;
        resource::check_id::<Operation>(state, &command.operation)?;
    } else {
        admission::check(state, instance, Action::Move)?;
        operation::check_new(state, command.project, command.operation)?;
        crate::billing::ledger::check_room(state, command.project)?;
    }
    Ok(instance)
}

pub(crate) fn queue(state: &mut State, command: &MoveInstance) -> Result<Outcome, Refusal> {
    let operation = operation_of(state, command, check(state, command)?);
    operation::store(state, operation);
    Ok(Outcome::Made(command.operation.0))
}

/// Drains a host, and queues a move for each of its instances and unattached local volumes.
pub(crate) fn evacuate(state: &mut State, command: &EvacuateNode) -> Result<Outcome, Refusal> {
    let node: &Node = resource::get(state, &command.node)?;
    if let Some(why) = source_problem(node) {
        let why = format!("{why}, so nothing can be moved from it");
        return Err(Refusal::conflict(Kind::Node, &node.facts.name, why));
    }
    crate::cluster::node::set_drained(state, command.node, true)?;
    crate::network::nat_gateway::leave(state, |node| node.facts.id == command.node);
    crate::network::load_balancer::edge::leave(state, command.node);
    // The subjects are read from a view, which does not see the new operations.
    let before = state.clone();
    let mut ids = operation::free_ids(&before, command.first_operation);
    let is_idle = |instance: &&Instance| {
        instance.desired != DesiredState::Deleted
            && super::of_instance(&before, instance.id).is_none()
            && !command.staying.contains(&Origin::Instance(instance.id))
    };
    for (instance, id) in before
        .instances_on(command.node)
        .filter(is_idle)
        .zip(&mut ids)
    {
        let move_command = MoveInstance {
            operation: id,
            project: instance.project,
            instance: instance.id,
            to: None,
            is_cold: command.is_cold,
            by_operator: true,
        };
        let operation = operation_of(state, &move_command, instance);
        operation::store(state, operation);
    }
    let is_unattached_local = |volume: &&Volume| {
        let is_free = volume.attachment.is_none() && super::of_volume(&before, volume.id).is_none();
        is_free
            && !volume.backend.is_shared()
            && volume.pending_displacement().is_none()
            && !command.staying.contains(&Origin::Volume(volume.id))
    };
    for (volume, id) in volume::on_node(&before, command.node)
        .filter(is_unattached_local)
        .zip(ids)
    {
        queue_volume(state, id, volume, None);
    }
    Ok(Outcome::Done)
}

/// Counts a queued move against a host's room, in a copy of the state that is used only for planning.
pub fn reserve_for_plan(state: &mut State, operation: &Operation, node: NodeId) {
    let (vcpus, memory, disk) = load(state, operation).size;
    let reserved = NodeUse {
        vcpus,
        memory,
        disk,
        ..NodeUse::default()
    };
    state.derived.count(node, reserved, true);
}

/// Returns the number of moves that a host is sending or receiving.
pub fn moves_on(state: &State, node: NodeId) -> usize {
    let moves = operation::running(state).filter_map(Operation::as_move);
    let begun = moves.filter(|work| work.step != Step::Queued);
    begun
        .filter(|work| work.from == node || work.to == Some(node))
        .count()
}

/// Returns whether a queued move must wait, whatever its target.
pub fn must_wait(state: &State, operation: &Operation, work: &Move) -> bool {
    moves_on(state, work.from) >= MOVES_PER_HOST_MAX || is_occupied(state, operation)
}

/// Returns whether what a queued move would take along is changing, or is the subject of other work.
pub fn is_occupied(state: &State, operation: &Operation) -> bool {
    let load = load(state, operation);
    let is_changing = load.instance.is_some_and(|instance| {
        let is_behind = instance.applied_generation < instance.generation;
        let is_busy = is_behind && instance.state != InstanceState::Failed;
        let is_attaching = |volume: &&Volume| {
            volume.phase() != Some(volume::Phase::Attached)
                || ((load.is_live || load.is_asleep) && !volume.is_settled())
        };
        let is_transitional = instance.state.is_transitional() && !instance.awaits_start();
        is_busy || is_transitional || load.volumes.iter().any(is_attaching)
    });
    let is_part_of_load = |subject: Origin| {
        subject == operation.disk
            || load
                .volumes
                .iter()
                .any(|volume| subject == Origin::Volume(volume.id))
    };
    // Any other work on these disks is in the way, and so is an earlier move whose source must
    // still resume the VM or whose target must finish. A resume must not hit the pause of this
    // move.
    let is_in_the_way = |other: &Operation| {
        let owes = |other_move: &Move| {
            let must_finish = other_move.step == Step::Switched && other_move.target_owes;
            other_move.source_owes || must_finish
        };
        other.id != operation.id && is_part_of_load(other.disk) && other.as_move().is_none_or(owes)
    };
    is_changing || operation::open(state).any(is_in_the_way)
}

/// Returns whether a host must finish other work before it can receive this load.
pub fn is_busy(state: &State, node: NodeId, load: &Load<'_>) -> bool {
    let has_remnant = |volume: &&Volume| state.remnants.get(&(node, volume.id)).is_some();
    state.node_use(node).evictions > 0
        || state
            .nodes
            .get(&node)
            .is_some_and(|host| host.awaits_inspection)
        || moves_on(state, node) >= MOVES_PER_HOST_MAX
        || load.volumes.iter().any(has_remnant)
}

/// Returns whether a host has the drivers for this load, and no copy that it would overwrite.
pub fn can_take(state: &State, node: &Node, load: &Load<'_>) -> bool {
    let is_unsuitable_for = |instance: &Instance| {
        (restore::needs_support(state, instance) && !node.can(Ability::Restores))
            || (load.is_asleep && !node.can(Ability::ReleasesRoom))
            || (instance.room.is_some()
                && !room::could_fit(node, instance.running_size(), instance.device_need()))
            || (instance.stop_timeout_s.is_some() && !node.can(Ability::ExtendsStops))
            || crate::compute::hardware::why_unsuitable(node, instance.hardware_needed()).is_some()
            || crate::network::uplink::why_unsuitable(
                state,
                node,
                instance.network,
                &instance.instance_type,
            )
            .is_some()
    };
    // Only a current agent can mount a container's root disk as a data volume.
    let mounts_a_root = |volume: &&Volume| {
        volume.content == Some(crate::storage::volume::Content::ContainerRoot) && !volume.is_root()
    };
    let is_too_old = load.instance.is_some()
        && load.volumes.iter().any(mounts_a_root)
        && !node.can(Ability::MountsContainerRoots);
    node.can(Ability::KeepsVolumes)
        && !is_too_old
        && !load.lacks_disk()
        && !load.disks().any(|disk| stray::is_on(state, node, disk))
        && load
            .volumes
            .iter()
            .all(|volume| node.can(volume.backend.ability()))
        && !load.instance.is_some_and(is_unsuitable_for)
}

/// Begins a queued move: reserves capacity on the target, and stops the instance for a cold move.
pub(crate) fn begin(state: &mut State, id: OperationId, to: NodeId) -> Result<Outcome, Refusal> {
    let mut operation = resource::get::<Operation>(state, &id)?.clone();
    let stale = |why: &str| Refusal::StalePlacement {
        node: to,
        why: why.to_owned(),
    };
    let queued = operation.as_move().filter(|work| work.step == Step::Queued);
    let queued = queued.ok_or_else(|| stale("the move is not queued"))?;
    let load = load(state, &operation);
    let target = resource::get::<Node>(state, &to)?;
    let is_wanted = to != queued.from && queued.to.is_none_or(|requested| requested == to);
    let is_at_last_epoch = load
        .instance
        .is_some_and(|instance| instance.epoch.0 == u32::MAX);
    if !is_wanted || is_at_last_epoch || !can_take(state, target, &load) {
        return Err(stale("it cannot take this move"));
    }
    let has_unreachable_host = super::obstacle(state, queued).is_some();
    if has_unreachable_host || must_wait(state, &operation, queued) || is_busy(state, to, &load) {
        return Err(stale("the move must wait"));
    }
    let (vcpus, memory, disk) = match queued.for_room {
        Some(_) => (queued.vcpus, queued.memory, queued.disk),
        None => load.size,
    };
    if queued.for_room.is_none()
        && let Some(why) = target.misfit(&state.node_use(to), vcpus, memory, disk)
    {
        return Err(stale(&why));
    }
    let is_off =
        |instance: &Instance| instance.state == InstanceState::Stopped || instance.awaits_start();
    let to_stop = load
        .instance
        .filter(|instance| !load.is_live && !load.is_asleep && !is_off(instance));
    let to_stop = to_stop.cloned();
    operation.work = Work::Move(Move {
        step: if to_stop.is_some() {
            Step::Stopping
        } else {
            Step::Copying
        },
        to: Some(to),
        is_live: load.is_live,
        is_asleep: load.is_asleep,
        volumes: load.volumes.iter().map(|volume| volume.id).collect(),
        restart: to_stop
            .as_ref()
            .is_some_and(|instance| instance.state == InstanceState::Running),
        hibernates: crate::cluster::version::current(state) >= crate::cluster::version::V3
            && to_stop.as_ref().is_some_and(Instance::is_hibernated),
        vcpus,
        memory,
        disk,
        ..queued.clone()
    });
    operation::store(state, operation);
    if let Some(instance) = to_stop {
        instance::power::stop(state, instance, false, String::new());
    }
    Ok(Outcome::Done)
}

pub(crate) fn note_queue(state: &State, command: &MoveInstance) -> Note {
    Note::of_instance("instance.move", state, command.project, command.instance)
        .detail(command.operation.to_string())
}

pub(crate) fn note_evacuate(state: &State, command: &EvacuateNode) -> Note {
    Note::about::<Node>("node.evacuate", state, &command.node)
}
