//! Fences lost hosts and replaces their instances on other hosts.
//!
//! ```text
//!  unreachable ── all leases expire ──► fenced ── ReplaceInstance ──► new host
//!    ▲                                    │                              │
//!    └─────── its agent reconnects ───────┘       the eviction remains ──┘
//! ```
//! A fence guarantees that no replaceable instance runs on the host until its agent has reconnected
//! and received its desired state. Reconnecting ends the fence. An eviction is the cleanup that the
//! old host owes for a replaced instance. Until it is done, the capacity stays reserved and nothing
//! is placed on that host.

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::{InstanceId, Mib, NodeId, PlacementEpoch};

use crate::billing::usage;
use crate::change_log::notify_node;
use crate::cluster::operation::moves;
use crate::cluster::{event, node, trust};
use crate::compute::instance::{
    self, DesiredState, HostFailurePolicy, Instance, InstanceStage, InstanceState,
};
use crate::compute::placement::{self, Explanation};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reason::Reason;
use crate::resource;
use crate::state::State;
use crate::storage::backup::Origin;
use crate::storage::{loss, volume};
use crate::table::Record;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct FenceNode {
    #[n(0)]
    pub node: NodeId,
    /// The node's fence epoch plus one, so that a fence proposed twice takes effect once.
    #[n(1)]
    pub fence_epoch: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReplaceInstance {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub from: NodeId,
    /// The placement that ends.
    #[n(2)]
    pub epoch: PlacementEpoch,
    #[n(3)]
    pub to: NodeId,
    #[n(4)]
    pub explanation: Option<Explanation>,
}

/// The cleanup that a host owes for a replaced instance, and the capacity that stays reserved.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Eviction {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub node: NodeId,
    /// The placement that ended.
    #[n(2)]
    pub epoch: PlacementEpoch,
    /// Generation of the delete, newer than any desired state that the host has received.
    #[n(3)]
    pub generation: u64,
    #[n(4)]
    pub vcpus: u32,
    #[n(5)]
    pub memory: Mib,
    #[n(6)]
    pub disk: Mib,
}

impl Record for Eviction {
    type Key = (InstanceId, NodeId);
    fn key(&self) -> (InstanceId, NodeId) {
        (self.instance, self.node)
    }
}

/// Returns whether any host has a pending eviction of this instance.
pub(crate) fn is_owed(state: &State, instance: InstanceId) -> bool {
    of_instance(state, instance).next().is_some()
}

pub(crate) fn of_instance(state: &State, instance: InstanceId) -> impl Iterator<Item = &Eviction> {
    state
        .evictions
        .range_from((instance, NodeId(0)))
        .take_while(move |eviction| eviction.instance == instance)
}

pub(crate) fn fence(state: &mut State, command: &FenceNode) -> Result<Outcome, Refusal> {
    let reference = || command.node.to_string();
    let mut node = state
        .nodes
        .get(&command.node)
        .cloned()
        .ok_or_else(|| Refusal::NotFound {
            kind: Kind::Node,
            reference: reference(),
        })?;
    let refused = |why: &str| Refusal::Fence {
        node: command.node,
        why: why.to_owned(),
    };
    if node.reachable {
        return Err(refused("its agent answers"));
    }
    if node.fence_epoch.checked_add(1) != Some(command.fence_epoch) {
        return Err(refused("it was fenced meanwhile"));
    }
    node.fence_epoch = command.fence_epoch;
    node.fenced = true;
    node.revision = state.index;
    let id = reference();
    let name = node.facts.name.to_string();
    state.nodes.put(node);
    // The desired state that its agent receives includes the fence epoch.
    notify_node(state, command.node, None);
    state.placement_revision = state.index;
    event::note_node(state, id, name, Reason::NodeFenced);
    end_runs(state, command.node);
    Ok(Outcome::Done)
}

/// Replaceable instances do not run on a fenced host, so their runs end at the host's last
/// heartbeat, whether or not they can be placed elsewhere.
fn end_runs(state: &mut State, node: NodeId) {
    let lost: Vec<Instance> = state
        .instances_on(node)
        .filter(|instance| instance.on_host_failure == HostFailurePolicy::Replace)
        .filter(|instance| instance.desired == DesiredState::Running)
        .filter(|instance| instance.state != InstanceState::Failed)
        .cloned()
        .collect();
    for mut instance in lost {
        let proven = instance::observe::last_proof(state, &instance);
        usage::close(state, instance.id, proven, EndReason::HostLost);
        // This also ends a stop that a later start superseded.
        instance.state = InstanceState::Pending;
        instance.stage = InstanceStage::None;
        instance.reason = Reason::HostLost.to_string();
        instance::store(state, instance);
    }
}

/// Makes the instance's host delete it, with the instance's generation.
pub(crate) fn owe(state: &mut State, instance: &Instance) {
    crate::billing::traffic::note_departure(state, instance);
    let (vcpus, memory, disk) = instance.size_on_host();
    let eviction = Eviction {
        instance: instance.id,
        node: instance.node,
        epoch: instance.epoch,
        generation: instance.generation,
        vcpus,
        memory,
        disk,
    };
    // A removed host does no cleanup.
    if !trust::is_stranded(state, instance) {
        state.derived.note_eviction(&eviction);
        notify_node(state, instance.node, Some(instance.id));
        state.evictions.put(eviction);
    }
}

/// Places an instance of a fenced host on another host, where it gets a new disk.
pub(crate) fn replace(state: &mut State, command: &ReplaceInstance) -> Result<Outcome, Refusal> {
    let mut instance = check_leaving(state, command)?;
    check_new_host(state, command, &instance)?;
    let lost = state.nodes.get(&command.from);
    let lost = lost.map(|node| node.facts.name.to_string());
    instance.generation += 1;
    owe(state, &instance);
    moves::forget_arrival(state, instance.id, command.from);
    loss::pin_last_backup(state, Origin::Instance(instance.id));
    instance.count_new_disk();
    instance.own_disk = None;
    instance.restored = None;
    instance.epoch = PlacementEpoch(instance.epoch.0 + 1);
    instance.node = command.to;
    if instance.desired == DesiredState::Running {
        instance.take_next_type();
    }
    // The new host has applied nothing yet.
    instance.applied_generation = 0;
    instance.state = match instance.desired {
        DesiredState::Stopped => InstanceState::Stopped,
        _ => InstanceState::Pending,
    };
    instance.stage = InstanceStage::None;
    instance.force = false;
    instance.reason.clear();
    // It may have waited for capacity, so restart the deadline.
    instance.state_changed_at = state.time;
    event::note_replaced(state, &instance, &lost.unwrap_or_default());
    if let Some(explanation) = &command.explanation {
        placement::keep(state, instance.id, explanation);
    }
    let id = instance.id;
    instance::store(state, instance.clone());
    volume::host::follow(state, &instance);
    Ok(Outcome::Instances(vec![id]))
}

/// Returns the instance if it may leave its fenced host.
fn check_leaving(state: &State, command: &ReplaceInstance) -> Result<Instance, Refusal> {
    let instance = state
        .instances
        .get(&command.instance)
        .filter(|instance| instance.desired != DesiredState::Deleted)
        .ok_or_else(|| resource::absent::<crate::Instance>(&command.instance))?;
    let refused = |why: &str| Refusal::Fence {
        node: command.from,
        why: why.to_owned(),
    };
    if (instance.node, instance.epoch) != (command.from, command.epoch) {
        return Err(refused("the instance left it already"));
    }
    if instance.on_host_failure != HostFailurePolicy::Replace {
        return Err(refused("the instance waits for it"));
    }
    let from = state.nodes.get(&command.from);
    if !from.is_some_and(|node| node.fenced) {
        return Err(refused("it is not fenced; the instance may run there"));
    }
    if instance.epoch.0 == u32::MAX {
        return Err(refused("the instance was placed too often"));
    }
    Ok(instance.clone())
}

/// Checks capacity at this log index, as for a launch. A host with a pending eviction accepts no
/// instances, so an instance never meets its own leftovers.
fn check_new_host(
    state: &State,
    command: &ReplaceInstance,
    instance: &Instance,
) -> Result<(), Refusal> {
    let stale = |why| Refusal::StalePlacement {
        node: command.to,
        why,
    };
    let to = state.nodes.get(&command.to);
    let to = to.ok_or_else(|| stale("it is gone".to_owned()))?;
    if !volume::of_instance(state, instance.id).all(|volume| to.can(volume.backend.ability())) {
        return Err(stale("it lacks the backend of a volume".to_owned()));
    }
    let uplink_problem = crate::network::uplink::why_unsuitable(
        state,
        to,
        instance.network,
        &instance.instance_type,
    );
    if let Some(why) =
        crate::compute::hardware::why_unsuitable(to, instance.hardware_needed()).or(uplink_problem)
    {
        return Err(stale(why.to_owned()));
    }
    let used = state.node_use(command.to);
    let (vcpus, memory, own_disk) = instance.size_on_host();
    let missing_image_mib =
        |(image, size)| instance::pinned::missing(state, command.to, image, size).0;
    let disk = Mib(instance
        .images()
        .map(missing_image_mib)
        .fold(own_disk.0, u64::saturating_add));
    match to.misfit(&used, vcpus, memory, disk) {
        Some(why) => Err(stale(why)),
        None => Ok(()),
    }
}

/// Completes an eviction when the old host reports the instance as deleted, and returns whether it
/// did. It is called for each instance in a report.
pub(crate) fn observe(
    state: &mut State,
    node: NodeId,
    observed: &crate::command::Observed,
) -> bool {
    let key = (observed.instance, node);
    let Some(eviction) = state.evictions.get(&key).cloned() else {
        return false;
    };
    if eviction.epoch != observed.epoch || observed.state != InstanceState::Deleted {
        return false;
    }
    state.evictions.remove(&key);
    state.derived.forget_eviction(&eviction);
    notify_node(state, node, Some(eviction.instance));
    state.placement_revision = state.index;
    node::settle(state, node);
    true
}
