//! Replaces an instance's disk, for a rebuild or to restore a snapshot. The instance gets a new
//! placement on the same host, because a new placement starts with a new disk. Hosts, the ledger
//! and deadlines treat it like any other placement.

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::{ImageId, InstanceId, Mib, PlacementEpoch, ProjectId};

use crate::billing::{ledger, overrun, usage};
use crate::cluster::event::Note;
use crate::cluster::{trust, version};
use crate::compute::hardware;
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{
    self, DesiredState, Instance, InstanceStage, InstanceState, keys, pinned, resize, update,
};
use crate::identity::class::{Requester, reset};
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::backup::Origin;
use crate::storage::image::{DiskFormat, Image};
use crate::storage::restore;
use crate::storage::{kept, loss, stray, volume};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RebuildInstance {
    /// Another project's instance is not found.
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub instance: InstanceId,
    #[n(2)]
    pub image: ImageId,
    /// The encrypted user-data. `None` keeps the instance's.
    #[cbor(n(3), with = "minicbor::bytes")]
    pub user_data_sealed: Option<Vec<u8>>,
}

fn kind(image: &Image) -> &'static str {
    match image.spec.disk_format {
        DiskFormat::Raw | DiskFormat::Qcow2 | DiskFormat::Cd => "VM",
        DiskFormat::Rootfs => "system container",
        DiskFormat::Application => "application container",
    }
}

pub(crate) fn rebuild(state: &mut State, command: &RebuildInstance) -> Result<Outcome, Refusal> {
    rebuild_for(state, command, Requester::Project)
}

pub(crate) fn rebuild_for(
    state: &mut State,
    command: &RebuildInstance,
    requester: Requester,
) -> Result<Outcome, Refusal> {
    let mut instance = instance::living(state, command.project, command.instance)?.clone();
    instance.keep_after_shutdown(state.time);
    let current_image = resource::get::<Image>(state, &instance.image)?;
    let image = state.images.get(&command.image);
    let image =
        image.filter(|image| image.id == current_image.id || image.is_for(state, command.project));
    let image = image.ok_or_else(|| resource::absent::<Image>(&command.image))?;
    let name = image.name();
    let needed = image.spec.memory_min;
    let next_type = instance.next_type.as_ref();
    let memory = next_type.map_or(instance.memory, |size| size.memory);
    if kind(image) != kind(current_image) {
        let new_kind = kind(image);
        let current_kind = kind(current_image);
        let rule = format!("`{name}` is for {new_kind}s; choose an image for {current_kind}s");
        return Err(Refusal::invalid("image", rule));
    }
    if memory < needed {
        let rule = format!("`{name}` needs {needed} of memory, not {memory}; resize the instance");
        return Err(Refusal::invalid("image", rule));
    }
    if instance.key_changes.is_none() {
        instance.key_changes = keys::at_launch(state, command.project, image);
    }
    if let Some(user_data) = &command.user_data_sealed {
        instance.user_data_sealed.clone_from(user_data);
    }
    let outcome = replace_disk(state, instance, command.image, requester)?;
    crate::identity::class::handout::note_rebuild(state, command.instance, command.image);
    Ok(outcome)
}

/// Returns the next step for an instance that was lost with its host. Before cluster version 3,
/// that is `without_restore`.
pub(crate) fn advice_after_loss(state: &State, without_restore: &str) -> String {
    match version::current(state) >= version::V3 {
        true => "bring it back with `cloudctl restore`, or delete it".to_owned(),
        false => without_restore.to_owned(),
    }
}

/// Gives the instance a new root disk from an image.
pub(crate) fn replace_disk(
    state: &mut State,
    mut instance: Instance,
    image: ImageId,
    requester: Requester,
) -> Result<Outcome, Refusal> {
    if requester == Requester::Project {
        update::check_unprotected(&instance)?;
    }
    admission::check(state, &instance, Action::Rebuild)?;
    let root_volume = volume::root_of(state, instance.id).cloned();
    stray::check_none(state, Origin::Instance(instance.id))?;
    if let Some(root) = &root_volume {
        stray::check_none(state, Origin::Volume(root.id))?;
    }
    if version::current(state) < version::V3 {
        volume::attach::check_own_disk(state, &instance)?;
    } else if root_volume.is_some() {
        restore::check_host(state, &instance)?;
    }

    let before = instance.clone();
    let lacked_disk = loss::lacks_disk(state, &instance);
    if let Some(image) = state.images.get(&image) {
        instance.user.clone_from(&image.spec.user);
        // As after a launch, the disk is at least as large as the image.
        if root_volume.is_none() {
            instance.disk = instance.disk.max(image.disk_min());
        }
        // The owner may have chosen the devices because the image names none.
        let keeps_devices = image.id == instance.image && image.devices().is_default();
        let mut wanted = instance.hardware();
        if !keeps_devices {
            wanted.devices = image.devices();
        }
        hardware::set(state, &mut instance, image, wanted)?;
    }
    instance.image = image;
    instance.restored = None;

    state.atomically(|state| {
        reset::note_new_disk(state, &before);
        renew_placement(state, &before, instance.clone())?;
        if let Some(root) = root_volume {
            volume::refill::from_image(state, root, &instance)?;
        }
        if lacked_disk {
            loss::resume(state, instance.id);
        }
        Ok(Outcome::Instances(vec![instance.id]))
    })
}

/// Stores an instance that has a new disk or image, in a new placement on the same host.
pub(crate) fn renew_placement(
    state: &mut State,
    before: &Instance,
    mut instance: Instance,
) -> Result<(), Refusal> {
    check_host_works(state, &instance)?;
    // The new disk and its image must fit the quota, the ledger and the host.
    resize::check_room(state, before, &instance)?;
    ledger::check_room(state, instance.project)?;
    kept::admit(state, instance.project, Some(instance.image))?;
    instance.pinned = pinned::size(state, instance.image);
    check_image_fits(state, before, &instance)?;
    start_placement(state, &mut instance)?;
    crate::billing::traffic::note_departure(state, before);

    match version::current(state) >= version::ACCOUNTING {
        true => overrun::begin(state, before, EndReason::Stopped),
        false => usage::close(state, instance.id, state.time, EndReason::Stopped),
    }
    if trust::is_stranded(state, &instance) && trust::is_owed(state, &instance) {
        instance::lifecycle::conclude_stop(&mut instance);
    }
    instance::store(state, instance);
    Ok(())
}

/// Refuses a new disk on a host that could not start the instance from it.
pub(crate) fn check_host_works(state: &State, instance: &Instance) -> Result<(), Refusal> {
    let host = state.nodes.get(&instance.node);
    let is_impaired = host.is_some_and(|host| host.impairment.is_some() && host.reachable);
    if !is_impaired || version::current(state) < version::V4 {
        return Ok(());
    }
    let why = "is on a host that cannot start guests now, as when its disk is full; the operator has \
               been told, so try again later";
    Err(Refusal::conflict(
        crate::Kind::Instance,
        &instance.name,
        why,
    ))
}

/// Raises the instance's placement epoch, which makes its host start from a new disk.
pub(crate) fn start_placement(state: &State, instance: &mut Instance) -> Result<(), Refusal> {
    let epoch = instance
        .epoch
        .0
        .checked_add(1)
        .ok_or_else(|| Refusal::WrongState {
            name: instance.name.clone(),
            state: "at its last placement".to_owned(),
            advice: "launch another one".to_owned(),
        })?;
    if let Some(media) = &mut instance.media {
        media.rescue = None;
    }
    instance.count_new_disk();
    instance.own_disk = None;
    instance.resumes_memory = false;
    instance.epoch = PlacementEpoch(epoch);
    instance.generation += 1;
    // The host has applied nothing of this placement yet.
    instance.applied_generation = 0;
    instance.stage = InstanceStage::None;
    if instance.desired == DesiredState::Running {
        instance.take_next_type();
        instance.state = InstanceState::Pending;
        // It may have been pending already, so restart the deadline.
        instance.state_changed_at = state.time;
        instance.reason.clear();
    }
    Ok(())
}

/// Refuses if the host must fetch the new image, and has no space for it and the larger disk.
fn check_image_fits(state: &State, before: &Instance, after: &Instance) -> Result<(), Refusal> {
    let Mib(image) = pinned::missing(state, after.node, after.image, after.pinned);
    let Mib(old_disk) = before.reserved().disk;
    let Mib(new_disk) = after.reserved().disk;
    let growth = new_disk.saturating_sub(old_disk);
    match volume::why_no_space(state, after.node, Mib(image.saturating_add(growth))) {
        Some(why) if image > 0 => Err(Refusal::NoRoom {
            name: after.name.clone(),
            why,
        }),
        _ => Ok(()),
    }
}

pub(crate) fn note(state: &State, command: &RebuildInstance) -> Note {
    let image = resource::name_of::<Image>(state, &command.image);
    Note::of_instance("instance.rebuild", state, command.project, command.instance)
        .detail(format!("from {image}"))
}
