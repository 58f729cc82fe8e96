//! Settles what hosts have and the state does not place on them, as after a restore. An adoption
//! makes the state follow the host, and deletes nothing. Only a discard deletes data.

mod guest;
mod record;

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::ability::Ability;
use nube_types::hardware::Hardware;
use nube_types::net::PublicPrefix;
use nube_types::{ImageId, InstanceId, Mib, NodeId, PlacementEpoch, VolumeId};

use crate::billing::usage;
use crate::cluster::event::Note;
use crate::cluster::operation::moves;
use crate::cluster::{node, trust, version};
use crate::command::{CreateVolume, LaunchInstances, RegisterImage};
use crate::compute::eviction::Eviction;
use crate::compute::instance::{self, DesiredState, Instance};
use crate::identity::class::{self, reset};
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use crate::storage::backup::Origin;
use crate::storage::loss::OwnDisk;
use crate::storage::volume::{self, Backend, Content, Remnant, Volume};
use crate::storage::{displaced, stray};
use crate::{Image, Node, resource};

/// The generation of a discard, which no order that the host has had can exceed.
pub const DISCARDED: u64 = u64::MAX;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AdoptInstance {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub id: InstanceId,
    #[n(2)]
    pub epoch: PlacementEpoch,
    #[n(3)]
    pub image: ImageId,
    #[n(4)]
    pub disk: Mib,
    #[n(5)]
    pub is_running: bool,
    /// The instance's local volumes that the host has too. Its others are detached.
    #[n(6)]
    pub volumes: Vec<VolumeId>,
    /// The record to create, if the state does not know the instance.
    #[n(7)]
    pub new: Option<NewRecord>,
    /// The record to create for `image`, if the state lacks the image that the disk is based on.
    #[n(8)]
    pub new_image: Option<RegisterImage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewRecord {
    #[n(0)]
    pub launch: LaunchInstances,
    /// The instance keeps this address unless another instance has got it since.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub mac: [u8; 6],
    #[n(2)]
    pub hardware: Hardware,
    #[n(3)]
    pub mtu: Option<u32>,
    /// The prefix of the guest's IPv6 address, which it keeps if the cluster has this prefix.
    #[n(4)]
    pub prefix: Option<PublicPrefix>,
    /// The volume that it boots from, which must have been adopted before.
    #[n(5)]
    pub root: Option<VolumeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AdoptVolume {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub id: VolumeId,
    #[n(2)]
    pub size: Mib,
    /// The content applies only if the state does not know it.
    #[n(3)]
    pub content: Content,
    /// The record to create, if the state does not know the volume.
    #[n(4)]
    pub new: Option<CreateVolume>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct DiscardDisk {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub disk: Origin,
    /// The placement of an instance that the host has.
    #[n(2)]
    pub epoch: PlacementEpoch,
}

/// Refuses while the host is gone, or the cluster is still moving or removing the disk.
pub(crate) fn check_idle(state: &State, node: NodeId, disk: Origin) -> Result<(), Refusal> {
    if resource::get::<Node>(state, &node)?.trust.gone {
        return Err(resource::absent::<Node>(&node));
    }
    match is_in_transit(state, node, disk) {
        true => Err(refuse(disk, "is being moved or removed; try again later")),
        false => Ok(()),
    }
}

/// Returns whether the cluster itself is changing where the disk is, so that the host may differ.
pub fn is_in_transit(state: &State, node: NodeId, disk: Origin) -> bool {
    let awaits_cleanup = match disk {
        Origin::Instance(id) => state.evictions.get(&(id, node)).is_some(),
        Origin::Volume(id) => state.remnants.get(&(node, id)).is_some(),
    };
    let carries_disk =
        |work: &moves::Move| matches!(disk, Origin::Volume(id) if work.volumes.contains(&id));
    awaits_cleanup
        || crate::storage::displaced::is_in_transit(state, node, disk)
        || crate::cluster::operation::open(state).any(|operation| {
            let moving = operation.as_move();
            moving.is_some_and(|work| operation.disk == disk || carries_disk(work))
        })
}

fn refuse(disk: Origin, why: impl Into<String>) -> Refusal {
    Refusal::blocked(disk.kind(), disk, why)
}

/// Replaces a refusal that would make the proposer try again with one that is final.
fn final_refusal(disk: Origin, refusal: Refusal) -> Refusal {
    match refusal {
        Refusal::StalePlacement { why, .. } => {
            refuse(disk, format!("does not fit its host: {why}"))
        }
        Refusal::IdTaken(_) => refuse(disk, "was deleted in this cluster; discard it"),
        other => other,
    }
}

/// Refuses a copy of an earlier placement. Before cluster version 4, the epochs also decide which of
/// two hosts has the newer copy.
fn check_placement(
    command: &AdoptInstance,
    instance: &Instance,
    tracks_copies: bool,
) -> Result<(), Refusal> {
    let is_earlier = command.epoch < instance.epoch;
    let is_tie = command.epoch == instance.epoch && command.node != instance.node;
    let why = match tracks_copies {
        true if is_earlier => "is of an earlier placement on this host; keep it with `--as-volume`",
        false if is_earlier || is_tie => "is an older copy on this host; discard it",
        _ => return Ok(()),
    };
    Err(refuse(Origin::Instance(instance.id), why))
}

/// Makes the state place an instance on the host that has it, and creates its record if needed.
pub(crate) fn adopt_instance(
    state: &mut State,
    command: &AdoptInstance,
) -> Result<Outcome, Refusal> {
    let id = command.id;
    let node = command.node;
    let disk = Origin::Instance(id);
    check_idle(state, node, disk)?;
    state.atomically(|state| {
        record::create_missing(state, command)?;
        let existing = state.instances.get(&id);
        let existing = existing.filter(|instance| instance.desired != DesiredState::Deleted);
        let mut instance = existing
            .ok_or_else(|| resource::absent::<Instance>(&id))?
            .clone();
        let has_moved = instance.node != node;
        let former_node = instance.node;
        let tracks_copies = version::current(state) >= version::V4;
        check_placement(command, &instance, tracks_copies)?;
        if resource::get::<Node>(state, &node)?.fenced {
            return Err(refuse(disk, "is on a fenced host; start its agent"));
        }
        let image = resource::get::<Image>(state, &command.image)?;
        instance.image = image.id;
        instance.user = image.spec.user.clone();
        instance.pinned = instance::pinned::size(state, image.id);
        instance.epoch = command.epoch;
        // The adopted disk may have run, and may be of another image.
        instance.resumes_memory = false;
        instance.disk = instance.disk.max(command.disk);
        instance.generation += 1;
        if has_moved {
            trust::end_run(state, &instance, EndReason::Stopped);
            state.overruns.remove(&id);
            state.placements.remove(&id);
            instance.node = node;
            instance.applied_generation = 0;
        }
        let mut should_run = command.is_running;
        if tracks_copies && has_moved {
            reset::check_none_pending(state, &instance)?;
            should_run |= std::mem::take(&mut instance.ran_until_loss);
            instance.restored = None;
            let has_own_disk = volume::root_of(state, id).is_none();
            instance.own_disk = has_own_disk.then_some(OwnDisk::Made);
            inspect_former_host(state, former_node);
        }
        let is_found = has_moved || command.new.is_some();
        if is_found {
            if command.is_running && !instance.holds_room() {
                crate::compute::room::grant::seize(state, &mut instance);
            }
            guest::follow_power(state, instance, should_run);
        } else {
            instance::store(state, instance);
        }
        if has_moved {
            bring_volumes(state, command)?;
        }
        if tracks_copies && is_found && should_run {
            guest::avoid_stop(state, command)?;
        }
        stray::forget(state, node, disk);
        class::note_adoption(state, id);
        node::review(state, node);
        Ok(Outcome::Made(id.0))
    })
}

/// Orders the inspection of a host whose copy of a disk has just become a stray one.
fn inspect_former_host(state: &mut State, node: NodeId) {
    let host = state.nodes.get(&node);
    if host.is_some_and(|host| !host.trust.gone && host.can(Ability::Restores)) {
        displaced::await_inspection(state, node);
    }
}

/// Assigns the instance's volumes to its new host, and detaches the local ones that it lacks.
fn bring_volumes(state: &mut State, command: &AdoptInstance) -> Result<(), Refusal> {
    let volumes = match version::current(state) >= version::V4 {
        true => Vec::from_iter(volume::last_of_instance(state, command.id).cloned()),
        false => Vec::from_iter(volume::of_instance(state, command.id).cloned()),
    };
    for mut volume in volumes {
        volume.attachment = volume.attachment.or(volume.former_attachment.take());
        if volume.backend.is_shared() {
            volume::assign(state, &mut volume, command.node);
        } else if command.volumes.contains(&volume.id) {
            place(state, &mut volume, command.node);
        } else if volume.is_root() {
            return Err(volume.conflict("is the instance's root volume, and this host lacks it"));
        } else {
            volume.attachment = None;
            volume.next_generation();
        }
        volume::store(state, volume);
    }
    Ok(())
}

/// Assigns the volume. Unlike [`volume::assign`], it leaves the former host's copy to the operator.
fn place(state: &mut State, volume: &mut Volume, node: NodeId) {
    let former_node = volume.node.replace(node).filter(|former| *former != node);
    if let Some(former_node) = former_node.filter(|_| version::current(state) >= version::V4) {
        inspect_former_host(state, former_node);
    }
    if volume.has_lost_data() {
        (volume.is_lost, volume.is_missing) = (false, false);
        volume.former_attachment = None;
        usage::begin_metering(
            state,
            volume.id,
            volume.project,
            nube_billing::DISK,
            volume.size.0,
        );
    }
    stray::forget(state, node, Origin::Volume(volume.id));
    volume::assign(state, volume, node);
    volume.is_filled = true;
    volume.source = None;
    // An earlier refill was meant for another copy, and would make the host treat this one as outdated.
    if version::current(state) >= version::V4 {
        volume.refill = None;
    }
}

pub(crate) fn adopt_volume(state: &mut State, command: &AdoptVolume) -> Result<Outcome, Refusal> {
    let id = command.id;
    let node = command.node;
    let disk = Origin::Volume(id);
    check_idle(state, node, disk)?;
    state.atomically(|state| {
        if let Some(new) = &command.new {
            if (new.id, new.size) != (id, Some(command.size)) {
                return Err(Refusal::invalid("volume", "only the adopted one"));
            }
            volume::change::create(state, new).map_err(|refusal| final_refusal(disk, refusal))?;
        }
        let project = resource::get::<Volume>(state, &id)?.project;
        let mut volume = match version::current(state) >= version::V4 {
            // A stray copy is the way back for a volume that has lost its data.
            true => volume::change::idle(state, project, id)?.clone(),
            false => volume::change::changeable(state, project, id)?,
        };
        let is_already_here = volume.node == Some(node) && volume.is_filled;
        if volume.backend.is_shared() || is_already_here {
            return Err(volume.conflict("needs no adoption"));
        }
        if volume.node != Some(node) {
            if volume.is_root() {
                return Err(volume.conflict("is a root volume; adopt its instance"));
            }
            volume.attachment = None;
        }
        volume.content = volume.content.or(Some(command.content));
        volume.size = volume.size.max(command.size);
        usage::begin_metering(state, id, project, nube_billing::DISK, volume.size.0);
        place(state, &mut volume, node);
        volume::store(state, volume);
        node::review(state, node);
        Ok(Outcome::Made(id.0))
    })
}

/// Makes a host delete its copy of a disk that the state does not place on it.
pub(crate) fn discard(state: &mut State, command: &DiscardDisk) -> Result<Outcome, Refusal> {
    let DiscardDisk { node, disk, epoch } = *command;
    check_idle(state, node, disk)?;
    if is_placed_on(state, node, disk) && !is_deleted(state, disk) {
        return Err(refuse(
            disk,
            "belongs on this host; its owner can delete it",
        ));
    }
    stray::forget(state, node, disk);
    let epoch = stray::discard_epoch(state, disk, epoch);
    order_discard(state, node, disk, epoch);
    Ok(Outcome::Done)
}

/// Returns whether the disk is that of an instance whose host has confirmed its deletion. An older data
/// directory brings such a disk back.
pub fn is_deleted(state: &State, disk: Origin) -> bool {
    let Origin::Instance(id) = disk else {
        return false;
    };
    let instance = state.instances.get(&id);
    instance.is_some_and(|instance| !instance.keeps_place())
        && version::current(state) >= version::V4
}

/// Returns whether the state has the disk on this host.
pub fn is_placed_on(state: &State, node: NodeId, disk: Origin) -> bool {
    let host = match disk {
        Origin::Instance(id) => state.instances.get(&id).map(|instance| instance.node),
        Origin::Volume(id) => state.volumes.get(&id).and_then(|volume| volume.node),
    };
    host == Some(node)
}

/// Records that a host must delete its copy of a disk, unless it has that order already.
pub(crate) fn order_discard(state: &mut State, node: NodeId, disk: Origin, epoch: PlacementEpoch) {
    match disk {
        Origin::Instance(instance) if state.evictions.get(&(instance, node)).is_some() => {}
        Origin::Instance(instance) => {
            let eviction = Eviction {
                instance,
                node,
                epoch,
                generation: DISCARDED,
                vcpus: 0,
                memory: Mib(0),
                disk: Mib(0),
            };
            state.derived.note_eviction(&eviction);
            state.evictions.put(eviction);
            crate::change_log::notify_node(state, node, Some(instance));
            volume::notify_host(state, node);
        }
        Origin::Volume(volume) => {
            let remnant = Remnant {
                node,
                volume,
                backend: Backend::Local,
                local_size: Mib(0),
                destroy: true,
                generation: DISCARDED,
            };
            volume::owe(state, remnant);
        }
    }
}

pub(crate) fn note_instance(state: &State, command: &AdoptInstance) -> Option<Note> {
    let project = state.instances.get(&command.id)?.project;
    Some(Note::of_instance(
        "instance.adopt",
        state,
        project,
        command.id,
    ))
}

pub(crate) fn note_volume(state: &State, command: &AdoptVolume) -> Option<Note> {
    let note = Note::about::<Volume>("volume.adopt", state, &command.id);
    Some(note.in_project(state.volumes.get(&command.id)?.project))
}

pub(crate) fn note_discard(state: &State, command: &DiscardDisk) -> Note {
    Note::about::<Node>("node.discard", state, &command.node).detail(command.disk.to_string())
}
