//! The leader's command that gives room to waiting instances, or has others give theirs up.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::{InstanceId, Mib, NodeId, OperationId};

use crate::cluster::node::device;
use crate::cluster::operation::moves::{self, begin};
use crate::cluster::operation::{self, Operation};
use crate::cluster::problem;
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{self, power, sleep};
use crate::compute::lab::{self, together};
use crate::identity::class::collection;
use crate::{
    DesiredState, Instance, InstanceState, Node, Outcome, Reason, Refusal, State, resource,
};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    /// The grants are for one instance, or for all waiting servers of a lab.
    #[n(0)]
    Grant(#[n(0)] Vec<Grant>),
    /// These instances give their room up, each as [`sacrifice`] says.
    #[n(1)]
    Vacate(#[n(0)] Vec<InstanceId>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Grant {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub host: NodeId,
    /// The id of the move that is needed if `host` is not the instance's host.
    #[n(2)]
    pub operation: OperationId,
}

/// What an instance loses if it must give its room up. The smallest loss comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sacrifice {
    /// It has failed, or is a sleeping container. It is stopped for any instance that waits.
    Unused,
    /// It is a VM that a lesson puts to sleep. It wakes when there is room again.
    Time,
    /// It is a class's container outside its own hours, which a lesson stops.
    Processes,
}

pub(crate) fn change(state: &mut State, change: Change) -> Result<Outcome, Refusal> {
    state.atomically(|state| {
        match &change {
            Change::Grant(grants) => {
                check_whole(state, grants)?;
                grants.iter().try_for_each(|grant| apply(state, grant))?;
            }
            Change::Vacate(ids) => {
                for id in ids {
                    let instance = resource::get::<Instance>(state, id)?.clone();
                    vacate(state, instance);
                }
            }
        }
        Ok(Outcome::Done)
    })
}

/// Returns whether the instance waits, and no move is in the way. A sleeping VM that its move stops
/// is ready, because it needs room to shut down.
fn is_ready(state: &State, instance: &Instance) -> bool {
    instance.wait().is_some()
        && !instance.is_vacating()
        && (instance.desired == DesiredState::Stopped
            || moves::of_instance(state, instance.id).is_none())
}

/// Returns the instances that get their room together with this one. A lab's servers shut down, and
/// wake for their hosts' work, one by one.
pub fn group_of<'a>(state: &'a State, instance: &'a Instance) -> Vec<&'a Instance> {
    let mut group = match instance.member().filter(|_| is_for_use(instance)) {
        Some(member) => {
            let members = lab::members(state, member.lab)
                .into_iter()
                .map(|(_, member)| member);
            Vec::from_iter(members.filter(|member| is_for_use(member)))
        }
        None => vec![instance],
    };
    group.retain(|member| is_ready(state, member));
    group
}

/// Returns whether a waiting instance would stay awake. Only that is worth a move.
pub fn is_for_use(instance: &Instance) -> bool {
    let is_for_work = instance
        .sleep
        .as_ref()
        .is_some_and(|sleep| sleep.pending.is_none() && sleep.last.wants_room_for_work);
    instance.awaits_start() || (instance.is_up() && !is_for_work)
}

/// Refuses grants that leave out a waiting server of a lab.
fn check_whole(state: &State, grants: &[Grant]) -> Result<(), Refusal> {
    let is_granted = |member: &&Instance| grants.iter().any(|grant| grant.instance == member.id);
    for grant in grants {
        let instance = resource::get::<Instance>(state, &grant.instance)?;
        if !group_of(state, instance).iter().all(is_granted) {
            return Err(stale(grant, "more servers of its lab wait"));
        }
    }
    Ok(())
}

fn stale(grant: &Grant, why: &str) -> Refusal {
    Refusal::StalePlacement {
        node: grant.host,
        why: why.to_owned(),
    }
}

/// Returns whether the host has the instance's vCPUs, memory and devices free.
pub fn has_room(state: &State, host: &Node, instance: &Instance) -> bool {
    let (vcpus, memory, _) = instance.running_size();
    host.reachable
        && !host.trust.gone
        && host
            .shortage(&state.node_use(host.facts.id), (vcpus, memory, Mib(0)))
            .is_none()
        && device::choose(state, host, instance.device_need()).is_some()
}

/// Returns the move that would take a waiting instance to any other host.
pub fn some_move(state: &State, instance: &Instance) -> Operation {
    let anywhere = Grant {
        instance: instance.id,
        host: instance.node,
        operation: OperationId(0),
    };
    begin::for_room(state, &anywhere, instance, Vec::new())
}

/// Returns whether a move could take a waiting instance to the host, if that had room for it to run.
pub fn is_target(state: &State, host: &Node, planned: &Operation) -> bool {
    let load = begin::load(state, planned);
    let Some(instance) = load.instance else {
        return false;
    };
    let can_send =
        |source: &Node| source.reachable && !source.trust.gone && source.can(Ability::KeepsVolumes);
    let (.., disk) = load.size;
    host.facts.id != instance.node
        && is_for_use(instance)
        && instance
            .wait()
            .is_some_and(|wait| !wait.avoids(host.facts.id, state.time))
        && state.nodes.get(&instance.node).is_some_and(can_send)
        && host.why_closed().is_none()
        && host
            .shortage(&state.node_use(host.facts.id), (0, Mib(0), disk))
            .is_none()
        && begin::can_take(state, host, &load)
}

/// Gives one instance its room, or reserves that on another host and queues the move.
pub fn apply(state: &mut State, grant: &Grant) -> Result<(), Refusal> {
    let mut instance = resource::get::<Instance>(state, &grant.instance)?.clone();
    let host = resource::get::<Node>(state, &grant.host)?;
    if !is_ready(state, &instance) || !has_room(state, host, &instance) {
        return Err(stale(grant, "the instance or the room is gone"));
    }
    let devices = device::choose(state, host, instance.device_need()).unwrap_or_default();
    if grant.host == instance.node {
        if instance.awaits_start() {
            instance.raise_generation();
        }
        hold(state, &mut instance, devices);
        instance::store(state, instance);
        return Ok(());
    }
    resource::check_id::<Operation>(state, &grant.operation)?;
    let planned = begin::for_room(state, grant, &instance, devices);
    if !is_target(state, host, &planned) || begin::is_occupied(state, &planned) {
        return Err(stale(grant, "the instance cannot move there now"));
    }
    operation::store(state, planned);
    state.placement_revision = state.index;
    Ok(())
}

/// Marks the room as held. The deadline of a start counts from here.
pub(crate) fn hold(state: &State, instance: &mut Instance, devices: Vec<u32>) {
    if instance.awaits_start() {
        instance.state_changed_at = state.time;
    }
    let granted_for = instance.last_release();
    if let Some(room) = &mut instance.room {
        room.is_held = true;
        room.is_vacating = false;
        room.wait = None;
        room.devices = devices;
        room.granted_at = state.time;
        room.granted_for = granted_for;
    }
}

/// Records the room of a guest that runs without a grant, as a restored cluster may find one.
pub(crate) fn seize(state: &State, instance: &mut Instance) {
    let host = state.nodes.get(&instance.node);
    let devices = host.and_then(|host| device::choose(state, host, instance.device_need()));
    hold(state, instance, devices.unwrap_or_default());
}

/// Returns what it costs to take the instance's room, or `None` if that cannot be done now.
pub fn sacrifice(state: &State, instance: &Instance) -> Option<Sacrifice> {
    let room = instance.room.as_ref().filter(|room| room.is_held)?;
    let is_busy = moves::of_instance(state, instance.id).is_some()
        || collection::is_being_collected(state, instance);
    if is_busy || instance.desired != DesiredState::Running {
        return None;
    }
    let sleep = instance.sleep.as_ref();
    let has_request = sleep.is_some_and(|sleep| sleep.pending.is_some());
    if instance.state == InstanceState::Failed {
        return Some(Sacrifice::Unused);
    } else if has_request || !instance.is_up() || super::is_in_lesson(state, instance) {
        return None;
    }
    let can_sleep = || {
        sleep.is_none_or(|sleep| sleep.last.problem.is_empty())
            && state.host_can(instance.node, Ability::ReleasesRoom)
            && admission::check(state, instance, Action::Sleep).is_ok()
            && sleep::check_able(state, instance).is_ok()
    };
    match (room.is_vm, instance.is_asleep()) {
        (false, true) => Some(Sacrifice::Unused),
        (false, false) if !room.is_firm => Some(Sacrifice::Processes),
        (true, false) if can_sleep() => Some(Sacrifice::Time),
        _ => None,
    }
}

/// Returns whether the instance holds room that it will release without further help.
pub fn is_leaving(state: &State, instance: &Instance) -> bool {
    let Some(room) = instance.room.as_ref().filter(|room| room.is_held) else {
        return instance.is_vacating();
    };
    let falls_asleep = room.is_vm
        && instance.is_up()
        && !instance.wants_to_wake()
        && !sleep::hold::is_brief(state, instance)
        && instance
            .sleep
            .as_ref()
            .is_some_and(|sleep| sleep.is_asleep_or_about_to())
        && state.host_can(instance.node, Ability::ReleasesRoom);
    falls_asleep
        || (instance.desired != DesiredState::Running && instance.state != InstanceState::Failed)
}

/// Takes the instance's room, and tells its project. An instance that has changed since the leader
/// chose it is left alone.
pub(super) fn vacate(state: &mut State, instance: Instance) {
    let project = instance.project;
    let name = format!("room of {}", instance.name);
    let cause = match sacrifice(state, &instance) {
        None => return,
        Some(Sacrifice::Time) => {
            together::sleep_for_lesson(state, instance);
            "it was put to sleep, because a lesson needs its memory; it wakes when there is room again"
        }
        Some(Sacrifice::Unused | Sacrifice::Processes) => {
            let force = instance.state == InstanceState::Failed;
            power::stop(state, instance, force, Reason::RoomNeeded.to_string());
            "it was stopped, because another server needs its room; start it when you need it"
        }
    };
    problem::record_incident(state, project, name, cause.to_owned());
}
