//! Disks that have existed and are missing on their host. Nothing makes such a disk again, except a
//! rebuild, a restore or the policy `replace`. Its instance stays off until then, or until the disk
//! is back.
//!
//! ```text
//!  not made ── its host has it ──► made ◄── its host has it again ── missing
//!     ▲                              └────── its host lacks it ────────►│
//!     └───────────────────── a rebuild or a restore ────────────────────┘
//! ```

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::ability::Ability;
use nube_types::{InstanceId, Name, NodeId, ProjectId};

use crate::billing::usage;
use crate::cluster::event::Note;
use crate::cluster::{problem, version};
use crate::compute::instance::{
    self, DesiredState, Instance, InstanceStage, InstanceState, observe, rebuild,
};
use crate::storage::backup::{self, Backup, Origin};
use crate::storage::volume::{self, Volume};
use crate::storage::{snapshot, stray};
use crate::{Node, Outcome, Reason, Refusal, State, resource};

/// What is known of the own disk of an instance's placement, once it has existed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum OwnDisk {
    #[n(0)]
    Made,
    #[n(1)]
    Missing,
}

/// A host's report of whether it has a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Presence {
    #[n(0)]
    pub disk: Origin,
    /// The instance's placement epoch, or the volume's writer number.
    #[n(1)]
    pub version: u64,
    #[n(2)]
    pub exists: bool,
}

impl Presence {
    /// Returns whether it is about a disk that the state has on this host, and corrects the state.
    pub fn changes_state(&self, state: &State, node: NodeId) -> bool {
        match self.disk {
            Origin::Instance(id) => state.instances.get(&id).is_some_and(|instance| {
                let is_current = instance.node == node
                    && u64::from(instance.epoch.0) == self.version
                    && instance.desired != DesiredState::Deleted;
                is_current && self.exists != (instance.own_disk == Some(OwnDisk::Made))
            }),
            Origin::Volume(id) => state.volumes.get(&id).is_some_and(|volume| {
                let is_current = volume.node == Some(node) && volume.writer == self.version;
                is_current && has_file(volume) && self.exists == volume.is_missing
            }),
        }
    }
}

/// Returns whether a host has made a file for the volume.
fn has_file(volume: &Volume) -> bool {
    !volume.backend.is_shared() && volume.is_filled
}

/// Returns whether the instance has, or may have, a disk of its own. Before cluster version 4, only
/// the progress of its host tells.
fn has_own_disk(state: &State, instance: &Instance) -> bool {
    let may_have_been_made = || {
        instance.applied_generation > 0
            && instance.pending_backup().is_none()
            && volume::root_of(state, instance.id).is_none()
    };
    instance.desired != DesiredState::Deleted
        && instance
            .own_disk
            .map_or_else(may_have_been_made, |disk| disk == OwnDisk::Made)
}

/// Returns whether the state knows which own disks the host has made. An older agent does not report
/// them, and an upgraded one has reported them all only when its host gets the first mark.
pub fn has_reported_disks(state: &State, node: NodeId) -> bool {
    let host = state.nodes.get(&node);
    host.is_some_and(|host| host.can(Ability::ProvesData) && host.confirmed_mark().is_some())
}

/// Returns the disks that the host should have.
pub fn expected_on(state: &State, node: NodeId) -> impl Iterator<Item = Origin> {
    let instances = state.instances_on(node);
    let instances = instances.filter(|instance| has_own_disk(state, instance));
    let volumes = volume::on_node(state, node);
    let volumes = volumes.filter(|volume| has_file(volume) && !volume.is_missing);
    let own_disks = instances.map(|instance| Origin::Instance(instance.id));
    own_disks.chain(volumes.map(|volume| Origin::Volume(volume.id)))
}

/// Returns the disks that the host is known to lack.
pub fn missing_on(state: &State, node: NodeId) -> impl Iterator<Item = Origin> {
    let instances = state.instances_on(node).filter(|instance| {
        instance.own_disk == Some(OwnDisk::Missing) && instance.desired != DesiredState::Deleted
    });
    let volumes = volume::on_node(state, node).filter(|volume| volume.is_missing);
    let own_disks = instances.map(|instance| Origin::Instance(instance.id));
    own_disks.chain(volumes.map(|volume| Origin::Volume(volume.id)))
}

fn missing_volumes(state: &State, id: InstanceId) -> impl Iterator<Item = &Volume> {
    volume::of_instance(state, id)
        .filter(|volume| volume.is_missing && volume.user(state).is_some())
}

/// Returns whether the instance's own disk or one of its volumes is missing.
pub fn lacks_disk(state: &State, instance: &Instance) -> bool {
    instance.own_disk == Some(OwnDisk::Missing)
        || missing_volumes(state, instance.id).next().is_some()
}

/// Returns the project and the name of a disk's instance or volume.
pub fn owner(state: &State, disk: Origin) -> Option<(ProjectId, Name)> {
    match disk {
        Origin::Instance(id) => {
            let instance = state.instances.get(&id)?;
            Some((instance.project, instance.name.clone()))
        }
        Origin::Volume(id) => {
            let volume = state.volumes.get(&id)?;
            Some((volume.project, volume.name.clone()))
        }
    }
}

/// Returns the newest backup of a disk that a restore may choose.
pub fn last_backup(state: &State, disk: Origin) -> Option<&Backup> {
    let (project, _) = owner(state, disk)?;
    let backups = backup::in_restore_order(state, project, disk);
    backups.into_iter().rev().find(|backup| backup.is_trusted())
}

/// Keeps schedules from deleting the last backup from before a loss. Returns the end of a message
/// that says so, if there is such a backup.
pub(crate) fn pin_last_backup(state: &mut State, disk: Origin) -> Option<String> {
    if version::current(state) < version::V4 {
        return None;
    }
    let backup = last_backup(state, disk)?;
    let id = backup.id;
    let remark = format!(
        "; its last backup is kept until `cloudctl backup acknowledge {}`",
        backup.name
    );
    backup::pin(state, id);
    Some(remark)
}

/// Returns the way out for a volume whose data is gone.
pub fn volume_advice(state: &State, volume: &Volume) -> String {
    if let Some(advice) = stray::advice(state, Origin::Volume(volume.id)) {
        return advice;
    }
    match last_backup(state, Origin::Volume(volume.id)) {
        Some(backup) => format!(
            "`cloudctl volume restore {}` brings back its backup of {}",
            volume.name,
            nube_billing::rfc3339(backup.created_at)
        ),
        None => "it has no backup, so ask the operator whether its data can come back".to_owned(),
    }
}

/// Returns which disk the instance lacks and the ways out, or `None` if it has all its disks.
pub fn explanation(state: &State, instance: &Instance) -> Option<String> {
    let mut volumes = Vec::from_iter(missing_volumes(state, instance.id));
    volumes.sort_by_key(|volume| !volume.is_root());
    let volume = match instance.own_disk {
        Some(OwnDisk::Missing) => None,
        _ => Some(*volumes.first()?),
    };
    let name = &instance.name;
    let origin = volume.map_or(Origin::Instance(instance.id), |volume| {
        Origin::Volume(volume.id)
    });
    let without_stray = match (
        last_backup(state, origin),
        volume.filter(|volume| !volume.is_root()),
    ) {
        (Some(backup), _) => format!(
            "`cloudctl restore {name}` brings back its backup of {}",
            nube_billing::rfc3339(backup.created_at)
        ),
        (None, Some(data)) => format!(
            "it has no backup, so ask the operator for it, or go on without it after `cloudctl \
             volume detach {}`",
            data.name
        ),
        (None, None) => snapshot::advice_after_loss(state, instance).unwrap_or_else(|| {
            format!(
                "it has no backup, so ask the operator for it, or begin again from the image with \
                 `cloudctl restore {name} --from-image`"
            )
        }),
    };
    let advice = stray::advice(state, origin).unwrap_or(without_stray);
    let disk = volume.map_or("disk".to_owned(), |volume| {
        format!("volume `{}`", volume.name)
    });
    let reason = Reason::DiskMissing {
        disk: &disk,
        advice: &advice,
    };
    Some(reason.to_string())
}

/// Refuses what needs all disks of the instance.
pub(crate) fn check_disks(state: &State, instance: &Instance) -> Result<(), Refusal> {
    match explanation(state, instance) {
        Some(advice) => Err(Refusal::WrongState {
            name: instance.name.clone(),
            state: "without its data".to_owned(),
            advice,
        }),
        None => Ok(()),
    }
}

/// Applies a host's report of its disks, unless it comes from an agent that has been replaced.
pub(crate) fn report(
    state: &mut State,
    node: NodeId,
    agent_epoch: u64,
    mut disks: Vec<Presence>,
) -> Result<Outcome, Refusal> {
    let host = resource::get::<Node>(state, &node)?;
    if host.facts.agent_epoch != agent_epoch || !host.reachable || host.trust.gone {
        return Ok(Outcome::Done);
    }
    // Own disks come first, so that a lost volume does not change a metering that then ends.
    disks.sort_by_key(|presence| presence.disk);
    // A second report of one disk would end and begin its usage at the same index.
    let mut seen = std::collections::BTreeSet::new();
    for presence in disks {
        if !seen.insert(presence.disk) || !presence.changes_state(state, node) {
            continue;
        }
        match presence.exists {
            true => find(state, presence.disk),
            false => lose(state, presence.disk),
        }
    }
    Ok(Outcome::Done)
}

/// Records that a disk is missing, and stops its instance.
pub(crate) fn lose(state: &mut State, disk: Origin) {
    let Some((project, name)) = owner(state, disk) else {
        return;
    };
    let note = Note::new("disk.missing", disk.kind(), disk, &name);
    state.notes.push(note.in_project(project));
    let backup_remark = pin_last_backup(state, disk);
    match disk {
        Origin::Instance(id) => {
            let Some(mut instance) = state.instances.get(&id).cloned() else {
                return;
            };
            instance.own_disk = Some(OwnDisk::Missing);
            if instance.keeps_disks() || !replace_disk(state, instance.clone(), backup_remark) {
                stop(state, instance);
            }
        }
        Origin::Volume(id) => {
            let Some(mut volume) = state.volumes.get(&id).cloned() else {
                return;
            };
            let user = volume.user(state).map(|attachment| attachment.instance);
            let host = volume.node.and_then(|node| state.nodes.get(&node));
            let last_seen = host.map_or(state.time, |host| host.last_seen);
            usage::close(state, id, last_seen, EndReason::HostLost);
            volume.is_missing = true;
            volume.next_generation();
            volume::store(state, volume);
            if let Some(instance) = user.and_then(|id| state.instances.get(&id)) {
                stop(state, instance.clone());
            }
        }
    }
}

/// Ends the run of a guest that has exited unobserved.
pub(crate) fn end_run(state: &mut State, instance: &mut Instance) {
    let proven = observe::last_proof(state, instance);
    usage::close(state, instance.id, proven, EndReason::HostLost);
    state.overruns.remove(&instance.id);
    instance.stage = InstanceStage::None;
    if let Some(sleep) = &mut instance.sleep {
        sleep.last.is_asleep = false;
    }
}

/// Gives an instance with the policy `replace` a new disk, and returns whether that was possible.
fn replace_disk(state: &mut State, mut instance: Instance, backup_remark: Option<String>) -> bool {
    instance.restored = None;
    if rebuild::start_placement(state, &mut instance).is_err() {
        return false;
    }
    end_run(state, &mut instance);
    let cause = format!(
        "its disk was missing on its host, so it gets a new one, as its policy demands{}",
        backup_remark.unwrap_or_default()
    );
    problem::record_loss(state, instance.project, "data", &instance.name, cause);
    crate::identity::class::handout::note_rebuild(state, instance.id, instance.image);
    instance::store(state, instance);
    true
}

/// Fails an instance that lacks a disk. Its desired state becomes `stopped`, so no host starts it.
fn stop(state: &mut State, mut instance: Instance) {
    end_run(state, &mut instance);
    // The type changes now. The entry that finds the disk again also starts the instance, and can
    // change its metering only once.
    instance.take_next_type();
    instance.ran_until_loss |= instance.desired == DesiredState::Running;
    instance.desired = DesiredState::Stopped;
    instance.generation += 1;
    instance.applied_generation = instance.generation;
    instance.state = InstanceState::Failed;
    instance.reason = explanation(state, &instance).unwrap_or_default();
    instance::store(state, instance);
}

/// Records that a host has a disk, for the first time or again.
pub(crate) fn find(state: &mut State, disk: Origin) {
    let user = match disk {
        Origin::Instance(id) => {
            let Some(mut instance) = state.instances.get(&id).cloned() else {
                return;
            };
            let was_missing = instance.own_disk.replace(OwnDisk::Made).is_some();
            instance::store(state, instance);
            if !was_missing {
                return;
            }
            Some(id)
        }
        Origin::Volume(id) => {
            let Some(mut volume) = state.volumes.get(&id).cloned() else {
                return;
            };
            let user = volume.user(state).map(|attachment| attachment.instance);
            volume.is_missing = false;
            volume.next_generation();
            usage::begin_metering(state, id, volume.project, nube_billing::DISK, volume.size.0);
            volume::store(state, volume);
            user
        }
    };
    if let Some((project, name)) = owner(state, disk) {
        let note = Note::new("disk.found", disk.kind(), disk, &name);
        state.notes.push(note.in_project(project));
    }
    if let Some(id) = user {
        resume(state, id);
    }
}

/// Ends the failure of an instance that has its disks again, and starts it if it ran before.
pub(crate) fn resume(state: &mut State, id: InstanceId) {
    let Some(mut instance) = state.instances.get(&id).cloned() else {
        return;
    };
    if instance.desired != DesiredState::Stopped {
        return;
    }
    if let Some(reason) = explanation(state, &instance) {
        instance.reason = reason;
        return instance::store(state, instance);
    }
    let should_run = std::mem::take(&mut instance.ran_until_loss);
    instance.state = InstanceState::Stopped;
    instance.reason.clear();
    if should_run {
        return instance::power::start_unless_limited(state, instance);
    }
    instance::store(state, instance);
}

/// Handles an instance of which its host's full report says nothing, although the host had it.
pub(crate) fn lose_unreported(state: &mut State, mut instance: Instance) {
    if has_own_disk(state, &instance) {
        return lose(state, Origin::Instance(instance.id));
    }
    if lacks_disk(state, &instance) {
        return;
    }
    // Its data is in volumes or in a backup, so the host can make the rest again.
    end_run(state, &mut instance);
    instance.applied_generation = 0;
    if instance.desired == DesiredState::Running {
        instance.state = InstanceState::Pending;
    }
    instance::store(state, instance);
}
