//! What a move takes along, and in which way.

use nube_types::Mib;

use crate::cluster::operation::Operation;
use crate::storage::backup::Origin;
use crate::storage::loss::OwnDisk;
use crate::storage::volume;
use crate::{DesiredState, Image, Instance, InstanceState, State, Volume};

/// What a queued move would take along now.
pub struct Load<'a> {
    pub instance: Option<&'a Instance>,
    pub volumes: Vec<&'a Volume>,
    pub is_live: bool,
    /// It is a sleeping VM that moves with its saved memory.
    pub is_asleep: bool,
    /// The vCPUs, the memory, and the disk space including the image.
    pub size: (u32, Mib, Mib),
}

impl Load<'_> {
    pub(super) fn disks(&self) -> impl Iterator<Item = Origin> {
        let own_disk = self.instance.map(|instance| Origin::Instance(instance.id));
        let volumes = self.volumes.iter().map(|volume| Origin::Volume(volume.id));
        own_disk.into_iter().chain(volumes)
    }

    /// Returns whether one of its disks is missing, so that the target would get a blank one.
    pub fn lacks_disk(&self) -> bool {
        let own_disk = self.instance.and_then(|instance| instance.own_disk);
        own_disk == Some(OwnDisk::Missing) || self.volumes.iter().any(|volume| volume.is_missing)
    }
}

pub fn load<'a>(state: &'a State, operation: &Operation) -> Load<'a> {
    let instance = operation.instance().and_then(|id| state.instances.get(&id));
    let volumes: Vec<&Volume> = match operation.disk {
        Origin::Instance(id) => volume::of_instance(state, id).collect(),
        Origin::Volume(id) => state.volumes.get(&id).into_iter().collect(),
    };
    let is_running_vm = instance.is_some_and(|instance| {
        let is_container = state
            .images
            .get(&instance.image)
            .is_some_and(Image::is_for_containers);
        !is_container
            && instance.desired == DesiredState::Running
            && instance.state != InstanceState::Failed
            && instance.holds_room()
            && instance.device_need().is_none()
    });
    let may_be_live = operation.as_move().is_some_and(|work| work.is_live);
    let is_for_room = operation
        .as_move()
        .is_some_and(|work| work.for_room.is_some());
    let size = if is_for_room {
        Instance::running_size
    } else {
        Instance::size_on_host
    };
    let (vcpus, memory, disk) = instance.map_or((0, Mib(0), Mib(0)), size);
    let local_mib: u64 = volumes.iter().map(|volume| volume.local_size().0).sum();
    let image_size = instance
        .map(crate::compute::instance::pinned::total)
        .unwrap_or_default();
    Load {
        instance,
        volumes,
        is_live: is_running_vm && may_be_live,
        is_asleep: (may_be_live || is_for_room)
            && instance.is_some_and(Instance::sleeps_without_room),
        size: (
            vcpus,
            memory,
            Mib((disk.0 + local_mib).saturating_add(image_size.0)),
        ),
    }
}
