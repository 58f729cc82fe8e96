//! Stray copies: disks that a host has although the state places them elsewhere, as after a restore of
//! the cluster. Such a copy may be the newest, so nothing overwrites it and no backup takes its place
//! until an operator has settled it. [`check_none`] and [`is_on`] are that rule.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::{ImageId, Mib, Name, NodeId, PlacementEpoch, ProjectId};

use crate::cluster::event::Note;
use crate::cluster::{adoption, version};
use crate::identity::project;
use crate::storage::backup::{self, Origin};
use crate::storage::displaced::{self, Displaced};
use crate::storage::loss;
use crate::storage::volume::{self, Content};
use crate::{DesiredState, Instance, Node, Outcome, Refusal, State, Volume, resource};

/// The result of a host's last inspection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Strays {
    /// The log index at which the inspection was ordered or ended.
    #[n(0)]
    pub index: u64,
    #[n(1)]
    pub disks: Vec<Origin>,
}

/// What it takes to keep the disk of an instance that the state does not know.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UnknownInstance {
    /// The project that gets the volume.
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub name: Name,
    /// The image that the disk is based on, if the project has it.
    #[n(2)]
    pub image: Option<ImageId>,
    #[n(3)]
    pub epoch: PlacementEpoch,
}

/// Returns whether a copy on this host would be a stray one: the disk exists, and is not placed there.
pub fn is_stray(state: &State, node: NodeId, disk: Origin) -> bool {
    let exists = match disk {
        Origin::Instance(id) => {
            let instance = state.instances.get(&id);
            instance.is_some_and(|instance| instance.desired != DesiredState::Deleted)
        }
        Origin::Volume(id) => state.volumes.get(&id).is_some(),
    };
    exists && !adoption::is_placed_on(state, node, disk)
}

/// Returns the stray copies that a host has.
pub fn on<'a>(state: &'a State, host: &'a Node) -> impl Iterator<Item = Origin> {
    let recorded = host.strays.iter().flat_map(|strays| &strays.disks);
    recorded
        .copied()
        .filter(|disk| is_stray(state, host.facts.id, *disk))
}

/// Returns whether the host has a stray copy of this disk.
pub fn is_on(state: &State, host: &Node, disk: Origin) -> bool {
    on(state, host).any(|stray| stray == disk)
}

/// Returns a host that has a stray copy of this disk.
pub fn holder(state: &State, disk: Origin) -> Option<&Node> {
    state.hosts().find(|host| is_on(state, host, disk))
}

/// Refuses to give a disk new contents while some host has a stray copy of it.
pub fn check_none(state: &State, disk: Origin) -> Result<(), Refusal> {
    let Some((_, name)) = holder(state, disk).and(loss::owner(state, disk)) else {
        return Ok(());
    };
    let why = "has a copy on another host, which may be newer than any backup; the operator must \
               first settle it with `cloudctl cluster adopt`, as `cloudctl cluster differences` says";
    Err(Refusal::conflict(disk.kind(), &name, why))
}

/// Returns the way back for a lost disk, if some host has a stray copy of it.
pub fn advice(state: &State, disk: Origin) -> Option<String> {
    let advice = "another host has a copy, which the operator can bring back as `cloudctl cluster \
                  differences` says";
    holder(state, disk).map(|_| advice.to_owned())
}

/// Replaces the list of a host's stray copies.
pub(crate) fn record(state: &mut State, node: NodeId, disks: Vec<Origin>) {
    let index = state.index;
    state.nodes.update(&node, |host| {
        host.strays = Some(Box::new(Strays { index, disks }));
    });
}

/// Drops a copy from the host's list, because it has been settled.
pub(crate) fn forget(state: &mut State, node: NodeId, disk: Origin) {
    retain(state, node, |stray| *stray != disk);
}

/// Shortens the list of a host's stray copies.
pub(crate) fn retain(state: &mut State, node: NodeId, is_kept: impl FnMut(&Origin) -> bool) {
    state.nodes.update(&node, |host| {
        if let Some(strays) = &mut host.strays {
            strays.disks.retain(is_kept);
        }
    });
}

/// Returns the placement in which to discard a copy that was made in `held`. A stopped instance
/// keeps the disk of an earlier placement, and its host ignores an order for any placement before
/// the last that it was told of. The current placement is late enough, and precedes any future one.
pub(crate) fn discard_epoch(state: &State, disk: Origin, held: PlacementEpoch) -> PlacementEpoch {
    match disk {
        Origin::Instance(id) if version::current(state) >= version::V4 => {
            let instance = state.instances.get(&id);
            instance.map_or(held, |instance| instance.epoch.max(held))
        }
        _ => held,
    }
}

/// Orders the inspection of a host that connects to a restored cluster for the first time.
pub(crate) fn inspect_after_restore(state: &mut State, node: NodeId) {
    let is_due = state.nodes.get(&node).is_some_and(|host| {
        let inspected_at = host.strays.as_ref().map_or(0, |strays| strays.index);
        state.was_restored_since(inspected_at) && host.can(Ability::Restores)
    });
    if !is_due || version::current(state) < version::V4 {
        return;
    }
    // A volume that had left the host at the time of the backup may have come back since.
    let remnants = volume::remnants_on(state, node).filter(|remnant| {
        !remnant.backend.is_shared() && state.volumes.get(&remnant.volume).is_some()
    });
    for volume in Vec::from_iter(remnants.map(|remnant| remnant.volume)) {
        volume::forget_remnant(state, (node, volume));
    }
    record(state, node, Vec::new());
    displaced::await_inspection(state, node);
}

/// Makes a stray copy or an unknown instance's disk of this size into a volume, like the disk of a
/// lost host that has returned.
pub(crate) fn keep(
    state: &mut State,
    node: NodeId,
    disk: Origin,
    size: Mib,
    unknown: Option<UnknownInstance>,
) -> Result<Outcome, Refusal> {
    adoption::check_idle(state, node, disk)?;
    match unknown.filter(|_| loss::owner(state, disk).is_none()) {
        Some(unknown) => record_unknown(state, node, disk, size, unknown)?,
        None => record_copy(state, node, disk, size)?,
    }
    displaced::await_inspection(state, node);
    Ok(Outcome::Done)
}

fn record_unknown(
    state: &mut State,
    node: NodeId,
    disk: Origin,
    size: Mib,
    unknown: UnknownInstance,
) -> Result<(), Refusal> {
    project::find(state, unknown.project)?;
    let image = unknown.image.and_then(|id| state.images.get(&id));
    let record = Displaced {
        node,
        disk,
        project: unknown.project,
        name: unknown.name,
        size,
        // Without its image, the disk may be a VM's, which a host must never mount.
        content: Some(image.map_or(Content::Block, backup::content_of)),
        image: unknown.image,
        boot: None,
        at: state.time,
        last_epoch: unknown.epoch,
    };
    state.displaced.put(record);
    Ok(())
}

fn record_copy(state: &mut State, node: NodeId, disk: Origin, size: Mib) -> Result<(), Refusal> {
    if !is_stray(state, node, disk) {
        let why = "has no second copy on this host; see `cloudctl cluster differences`";
        return Err(Refusal::blocked(disk.kind(), disk, why));
    }
    match disk {
        Origin::Instance(id) => {
            let instance = resource::get::<Instance>(state, &id)?.clone();
            let copy = Instance {
                node,
                disk: size,
                ..instance
            };
            displaced::record_instance(state, &copy);
        }
        Origin::Volume(id) => {
            let volume = resource::get::<Volume>(state, &id)?.clone();
            // The inspection would delete the copy, because its record would name no content.
            if volume.content.is_none() {
                let why = "was never attached in this cluster, so it has no other data to keep; \
                           adopt it without `--as-volume`";
                return Err(volume.conflict(why));
            }
            let copy = Volume {
                node: Some(node),
                size,
                ..volume
            };
            displaced::record_volume(state, &copy);
        }
    }
    Ok(())
}

pub(crate) fn note_keep(
    state: &State,
    node: NodeId,
    disk: Origin,
    _: Mib,
    _: Option<UnknownInstance>,
) -> Note {
    Note::about::<Node>("node.keep", state, &node).detail(disk.to_string())
}
