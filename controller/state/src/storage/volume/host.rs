//! Applies what happens to volumes on hosts: reports, missed deadlines, and the loss of a host.

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::ability::Ability;
use nube_types::{NodeId, TimestampMs, VolumeId};

use super::attach::{self, PROBLEM_MS};
use super::{Backend, Phase, Remnant, Volume};
use crate::billing::usage;
use crate::cluster::node::bounded;
use crate::cluster::operation::moves::{self, MoveResult};
use crate::cluster::version;
use crate::compute::hardware::{self, Boot};
use crate::compute::instance::{DesiredState, HostFailurePolicy, Instance};
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use crate::storage::backup::{self, Origin};
use crate::storage::{displaced, restore, volume};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportStorage {
    /// Only what is assigned to this node is affected.
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub volumes: Vec<VolumeResult>,
    #[n(2)]
    pub moves: Vec<MoveResult>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct VolumeResult {
    #[n(0)]
    pub volume: VolumeId,
    #[n(1)]
    pub generation: u64,
    /// The problem is empty if this generation was carried out.
    #[n(2)]
    pub problem: String,
    #[cbor(n(3), skip_if = "std::ops::Not::not")]
    pub awaits_start: bool,
    /// The UEFI variables of the VM that boots from the volume, if the host knows them.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub uefi_variables: Option<Vec<u8>>,
    #[cbor(n(5), with = "minicbor::bytes")]
    pub tpm_state: Option<Vec<u8>>,
}

impl VolumeResult {
    /// Returns whether the result would change the state.
    pub fn changes_state(&self, state: &State, node: NodeId) -> bool {
        if let Some(remnant) = state.remnants.get(&(node, self.volume)) {
            return self.problem.is_empty() && self.generation == remnant.generation;
        }
        state.volumes.get(&self.volume).is_some_and(|volume| {
            let is_current = volume.node == Some(node) && volume.generation == self.generation;
            let is_applied =
                self.problem.is_empty() && volume.applied_generation < volume.generation;
            let differs = volume.problem != bounded(&self.problem)
                || volume.awaits_start != self.awaits_start
                || self.new_boot(state, volume).is_some();
            is_current && (is_applied || differs)
        })
    }

    /// Returns what the volume boots with from now on, if its variables or its TPM have changed.
    fn new_boot(&self, state: &State, volume: &Volume) -> Option<Boot> {
        let variables = self.uefi_variables.as_deref();
        let tpm = self.tpm_state.as_deref();
        // Until a refill has succeeded, the host may still report those of the old contents.
        let is_outdated = volume.awaits_refill() && !self.problem.is_empty();
        if is_outdated || (variables.is_none() && tpm.is_none()) {
            return None;
        }
        let current = hardware::boot_of_volume(volume, state.images.get(&volume.image?)?);
        let boot = current
            .clone()
            .updated(variables.unwrap_or_default(), tpm.unwrap_or_default());
        (boot != current).then_some(boot)
    }
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn report(state: &mut State, command: &ReportStorage) -> Result<Outcome, Refusal> {
    for result in &command.volumes {
        if !result.changes_state(state, command.node) {
            continue;
        }
        let volume = state.volumes.get(&result.volume);
        match volume
            .filter(|volume| volume.node == Some(command.node))
            .cloned()
        {
            Some(volume) if volume.awaits_refill() => observe_refill(state, volume, result),
            Some(volume) => observe(state, volume, result),
            None => volume::forget_remnant(state, (command.node, result.volume)),
        }
    }
    for result in &command.moves {
        moves::observe(state, command.node, result);
    }
    Ok(Outcome::Done)
}

/// Applies a result that may complete the restore of the volume, or that of its instance.
fn observe_refill(state: &mut State, volume: Volume, result: &VolumeResult) {
    let user = volume
        .attachment
        .as_ref()
        .map(|attachment| attachment.instance);
    observe(state, volume, result);
    restore::end_if_complete(state, Origin::Volume(result.volume));
    if let Some(instance) = user {
        restore::end_if_complete(state, Origin::Instance(instance));
    }
}

/// Applies a host's result for a volume's current generation, which may end an attach or a detach.
fn observe(state: &mut State, mut volume: Volume, result: &VolumeResult) {
    let is_used = volume.user(state).is_some();
    let problem = &result.problem;
    volume.boot = result.new_boot(state, &volume).or(volume.boot);
    volume.awaits_start = result.awaits_start;
    volume.problem = bounded(problem);
    if problem.is_empty() {
        volume.applied_generation = volume.generation;
        if let Some((node, from)) = volume.node.zip(volume.pending_displacement()) {
            volume.is_filled = true;
            displaced::release(state, node, from, false);
        }
    }
    match &mut volume.attachment {
        Some(attachment) if !problem.is_empty() && attachment.phase == Phase::Attaching => {
            let problem_deadline = TimestampMs(state.time.0.saturating_add(PROBLEM_MS));
            attachment.deadline = attachment.deadline.min(problem_deadline);
        }
        _ if !problem.is_empty() => {}
        Some(attachment) if attachment.phase == Phase::Detaching => volume.attachment = None,
        Some(attachment) if is_used => {
            if attachment.phase != Phase::Attached {
                attachment.deadline = state.time;
            }
            attachment.phase = Phase::Attached;
            attachment.was_attached = true;
            volume.is_filled = true;
            volume.source = None;
        }
        _ => {}
    }
    volume::store(state, volume);
}

fn is_reachable(state: &State, node: Option<NodeId>) -> bool {
    let node = node.and_then(|node| state.nodes.get(&node));
    node.is_some_and(|node| node.reachable && !node.trust.gone)
}

/// Marks all Ceph volumes as used after a restore, because any of them may have been attached since
/// the cluster's backup.
pub(crate) fn review_restore(state: &mut State) {
    let is_restored = state
        .cluster
        .is_some_and(|cluster| cluster.restored_at.is_some());
    if !is_restored || version::current(state) < version::V2 {
        return;
    }
    let volumes = state.volumes.iter();
    let unused = volumes.filter(|volume| volume.backend == Backend::Ceph && volume.writer == 0);
    for mut volume in unused.cloned().collect::<Vec<_>>() {
        volume.writer = 1;
        volume::store(state, volume);
    }
}

/// Returns a host that can open Ceph images now.
fn ceph_host(state: &State) -> Option<NodeId> {
    let mut hosts = state.hosts();
    let host = hosts.find(|host| host.reachable && host.can(Ability::UsesCeph));
    host.map(|host| host.facts.id)
}

/// Gives an unattached Ceph volume to another host, if its last one does not answer.
pub(crate) fn find_host(state: &mut State, id: VolumeId) {
    let Some(mut volume) = state.volumes.get(&id).cloned() else {
        return;
    };
    let is_free = volume.backend == Backend::Ceph && volume.attachment.is_none();
    if is_free
        && !is_reachable(state, volume.node)
        && let Some(node) = ceph_host(state)
    {
        volume::assign(state, &mut volume, node);
        volume::store(state, volume);
    }
}

/// Handles what hosts have not done in time.
pub(crate) fn advance(state: &mut State) {
    end_late_phases(state);
    hand_over_stuck_deletes(state);
}

fn end_late_phases(state: &mut State) {
    let waiting = state.derived.storage.transitional.iter();
    let is_late = |volume: &&Volume| {
        volume
            .attachment
            .as_ref()
            .is_some_and(|attachment| attachment.deadline <= state.time)
    };
    let late = waiting
        .filter_map(|id| state.volumes.get(id))
        .filter(is_late);
    for volume in late.cloned().collect::<Vec<_>>() {
        give_up(state, volume);
    }
}

fn hand_over_stuck_deletes(state: &mut State) {
    let is_stuck = |remnant: &&Remnant| {
        remnant.destroy
            && remnant.backend == Backend::Ceph
            && !is_reachable(state, Some(remnant.node))
    };
    let stuck = state.remnants.iter().filter(is_stuck);
    for remnant in stuck.cloned().collect::<Vec<_>>() {
        hand_over(state, remnant);
    }
}

/// Lets another host delete a Ceph image. The first one still has to close it.
fn hand_over(state: &mut State, remnant: Remnant) {
    if let Some(node) = ceph_host(state) {
        let generation = remnant.generation + 1;
        let remnant = Remnant {
            generation,
            ..remnant
        };
        let delete = Remnant {
            node,
            ..remnant.clone()
        };
        let close = Remnant {
            destroy: false,
            ..remnant
        };
        volume::owe(state, delete);
        volume::owe(state, close);
    }
}

/// Ends a phase whose deadline has passed.
fn give_up(state: &mut State, mut volume: Volume) {
    let is_host_reachable = is_reachable(state, volume.node);
    volume.abandoned = match volume.problem.as_str() {
        "" if !volume.abandoned.is_empty() => volume.abandoned.clone(),
        "" => "its host did not answer in time".to_owned(),
        problem => problem.to_owned(),
    };
    let Some(attachment) = &mut volume.attachment else {
        return;
    };
    let instance = state.instances.get(&attachment.instance);
    let is_living = instance.is_some_and(|instance| instance.desired != DesiredState::Deleted);
    match attachment.phase {
        Phase::Attaching if attachment.slot.is_some() => {
            return attach::begin_detach(state, volume);
        }
        // The instance cannot do without its root volume. Its start fails with the same problem.
        Phase::Attaching | Phase::Attached => attachment.phase = Phase::Attached,
        // The guest has not released the volume, so it stays attached.
        Phase::Detaching if is_living && is_host_reachable && attachment.was_attached => {
            attachment.phase = Phase::Attached;
            volume.next_generation();
        }
        Phase::Detaching => volume.attachment = None,
    }
    volume::store(state, volume);
}

/// Lets the Ceph volumes of a replaced instance follow it. The new host fences the old one.
pub(crate) fn follow(state: &mut State, instance: &Instance) {
    let attached: Vec<Volume> = volume::of_instance(state, instance.id).cloned().collect();
    for mut volume in attached {
        if volume.phase() == Some(Phase::Detaching) {
            volume.attachment = None;
        } else {
            volume::assign(state, &mut volume, instance.node);
        }
        volume::store(state, volume);
    }
}

/// Handles the removal of a host. Its local volumes are lost, and billed until its last heartbeat.
pub(crate) fn forget_node(state: &mut State, node: NodeId) {
    for remnant in volume::remnants_on(state, node)
        .cloned()
        .collect::<Vec<_>>()
    {
        let key = (node, remnant.volume);
        if remnant.destroy && remnant.backend == Backend::Ceph {
            hand_over(state, remnant);
        }
        volume::forget_remnant(state, key);
    }
    for mut volume in volume::on_node(state, node).cloned().collect::<Vec<_>>() {
        let user = volume
            .user(state)
            .and_then(|attachment| state.instances.get(&attachment.instance));
        if user.is_some_and(|instance| instance.on_host_failure == HostFailurePolicy::Replace) {
            continue;
        }
        if volume.backend == Backend::Local {
            lose(state, volume);
        } else {
            detach_from_host(state, &mut volume);
            volume::store(state, volume);
        }
    }
}

fn detach_from_host(state: &State, volume: &mut Volume) {
    if version::current(state) >= version::V3 {
        volume.former_attachment = volume.user(state).cloned();
    }
    volume.node = None;
    volume.attachment = None;
    volume.next_generation();
}

/// Marks a local volume as lost since its host's last heartbeat, and leaves its file on that host.
pub(crate) fn lose(state: &mut State, mut volume: Volume) {
    let host = volume.node.and_then(|node| state.nodes.get(&node));
    let last_seen = host.map_or(state.time, |host| host.last_seen);
    usage::close(state, volume.id, last_seen, EndReason::HostLost);
    match version::current(state) >= version::V3 {
        true => displaced::record_volume(state, &volume),
        false => backup::schedule::forget(state, Origin::Volume(volume.id)),
    }
    detach_from_host(state, &mut volume);
    volume.is_lost = true;
    volume.is_missing = false;
    volume.source = None;
    volume::store(state, volume);
}
