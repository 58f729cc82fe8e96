//! Creates the records that the state lacks for an adopted instance.

use nube_types::{NodeId, VolumeId};

use super::{AdoptInstance, NewRecord, final_refusal, refuse};
use crate::cluster::version;
use crate::command::{LaunchInstances, RegisterImage};
use crate::compute::instance::{self, Instance};
use crate::network::network;
use crate::storage::backup::Origin;
use crate::storage::{image, kept, volume};
use crate::{Image, Outcome, Refusal, State, resource};

pub(super) fn create_missing(state: &mut State, command: &AdoptInstance) -> Result<(), Refusal> {
    if let Some(new_image) = &command.new_image {
        create_image(state, new_image)?;
        let recorded = state.instances.get(&command.id);
        let user = recorded.map(|instance| instance.project);
        let user = user.or(command.new.as_ref().map(|new| new.launch.project));
        // A child may have no quota for the files of a layer, which would count as its kept files.
        if new_image.clones_of.is_some() && user != Some(new_image.project) {
            kept::set_for_lab(state, new_image.id, true);
        }
    }
    match &command.new {
        Some(new) => create_instance(state, command, new),
        None => Ok(()),
    }
}

/// Records the image of an adopted disk. Neither quotas nor limits apply, because the guest cannot
/// start without it.
fn create_image(state: &mut State, command: &RegisterImage) -> Result<(), Refusal> {
    let record = image::new_record(state, command)?;
    let note = image::command::note_register(state, command);
    state.notes.push(note);
    image::insert(state, record);
    Ok(())
}

/// Launches a record for an unknown instance, and gives it the identity that its guest has.
fn create_instance(
    state: &mut State,
    command: &AdoptInstance,
    new: &NewRecord,
) -> Result<(), Refusal> {
    let disk = Origin::Instance(command.id);
    let is_only_adopted = match &new.launch.instances[..] {
        [planned] => planned.id == command.id && planned.node == command.node,
        _ => false,
    };
    if !is_only_adopted {
        return Err(Refusal::invalid("instances", "only the adopted one"));
    }
    // One entry cannot both start and change the disk's metering.
    if new.launch.options.and_then(|options| options.disk) != Some(command.disk) {
        return Err(Refusal::invalid("disk", "that of the adopted instance"));
    }
    let launched = match new.root {
        Some(root) => launch_from_volume(state, command.node, &new.launch, root),
        None => launch_from_image(state, &new.launch),
    };
    launched.map_err(|refusal| final_refusal(disk, refusal))?;
    let mut instance = resource::get::<Instance>(state, &command.id)?.clone();
    restore_mac(state, &mut instance, new.mac);
    instance.set_hardware(new.hardware);
    let network_number = resource::get::<crate::Network>(state, &instance.network)?.number;
    let prefix = new.prefix.filter(|prefix| {
        crate::network::uplink::current(state)
            .prefixes
            .contains_key(prefix)
    });
    instance.mtu = new.mtu;
    instance.public_ipv6 =
        prefix.map(|prefix| prefix.address(network_number, instance.address.into()));
    network::touch(state, instance.network);
    instance::store(state, instance);
    Ok(())
}

/// Launches the record of an instance with a disk of its own. Its image may be a template that the
/// parent has offered only after the backup, so that offer is made for the time of the launch.
fn launch_from_image(state: &mut State, launch: &LaunchInstances) -> Result<Outcome, Refusal> {
    let id = launch.image;
    let lacks_offer = state.images.get(&id).is_some_and(|image| {
        !image.for_children && !image.deleted && !image.is_for(state, launch.project)
    });
    if !lacks_offer || version::current(state) < version::V4 {
        return instance::launch::launch(state, launch);
    }
    state.images.update(&id, |image| image.for_children = true);
    let launched = instance::launch::launch(state, launch);
    state.images.update(&id, |image| image.for_children = false);
    launched
}

/// Launches the record of an instance that boots from a volume on its host.
fn launch_from_volume(
    state: &mut State,
    node: NodeId,
    launch: &LaunchInstances,
    root: VolumeId,
) -> Result<Outcome, Refusal> {
    let known = state.volumes.get(&root).filter(|volume| {
        volume.project == launch.project
            && (volume.backend.is_shared() || volume.node == Some(node))
    });
    let why = "is the instance's root volume; adopt it into the instance's project first";
    let mut volume = known
        .ok_or_else(|| refuse(Origin::Volume(root), why))?
        .clone();
    let image = resource::get::<Image>(state, &launch.image)?;
    // An adopted volume has no image, and its content was a guess until now.
    if volume.image.is_none() && volume.attachment.is_none() {
        volume.content = Some(crate::storage::backup::content_of(image));
    }
    volume.image = Some(image.id);
    volume::store(state, volume);
    let command = volume::attach::LaunchWithVolumes {
        launch: launch.clone(),
        root: Some(root),
        volumes: Vec::new(),
    };
    volume::attach::launch(state, &command)
}

/// Gives the instance its guest's MAC address, if that has the cluster's format and is unused.
fn restore_mac(state: &mut State, instance: &mut Instance, mac: [u8; 6]) {
    // The bytes after the first hold the counter that the address was made from.
    let [_, counter_bytes @ ..] = mac;
    let counter = counter_bytes
        .iter()
        .fold(0, |counter, byte| counter << 8 | u64::from(*byte));
    let is_unused = state.instances.iter().all(|other| other.mac != mac);
    if network::mac(counter) == mac && is_unused {
        instance.mac = mac;
        state.mac_count = state.mac_count.max(counter);
    }
}
