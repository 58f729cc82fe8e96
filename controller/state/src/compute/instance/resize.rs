//! Resizes instances. A disk grows at once. A new type takes effect at the next requested start or
//! reboot. Until then the host reserves the larger of both sizes, so that the start fits, and the
//! old type is billed.

use minicbor::{Decode, Encode};
use nube_billing::{EndReason, Subject};
use nube_types::{InstanceId, Mib, ProjectId};

use crate::billing::usage;
use crate::cluster::event::Note;
use crate::cluster::node::NodeUse;
use crate::cluster::trust;
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{self, DesiredState, Instance, InstanceState};
use crate::compute::instance_type::{self, InstanceType};
use crate::compute::room;
use crate::identity::project;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::storage::image::Image;
use crate::storage::volume;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ResizeInstance {
    /// Another project's instance is not found.
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub instance: InstanceId,
    /// `None` keeps the type. Naming the current type cancels a pending change.
    #[n(2)]
    pub instance_type: Option<String>,
    /// `None` keeps the size.
    #[n(3)]
    pub disk: Option<Mib>,
    /// The disk does not grow to the size of the new type's.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub keeps_disk: bool,
}

impl Instance {
    /// The sizes reserved for it on its host and in its project's quota.
    pub fn reserved(&self) -> InstanceType {
        let current = InstanceType {
            name: self.instance_type.clone(),
            vcpus: self.vcpus,
            memory: self.memory,
            disk: self.disk,
            // Callers use only the sizes.
            for_containers: false,
            disk_limits: None,
            without_nesting: false,
            releases_memory: self.room.is_some(),
            devices: self.device_need().cloned().map(Box::new),
            bandwidth_mbit: None,
        };
        match &self.next_type {
            None => current,
            Some(next) => InstanceType {
                vcpus: current.vcpus.max(next.vcpus),
                memory: current.memory.max(next.memory),
                disk: current.disk.max(next.disk),
                ..current
            },
        }
    }

    /// Applies the pending type, just before a start.
    pub fn take_next_type(&mut self) {
        if let Some(next) = self.next_type.take() {
            self.instance_type = next.name;
            self.vcpus = next.vcpus;
            self.memory = next.memory;
            // A disk never shrinks.
            self.disk = self.disk.max(next.disk);
        }
    }
}

/// The disk size for this type and image. It is at least the image's size, so that a copy of a
/// grown disk can be launched like any other image.
pub fn disk_of(size: &InstanceType, image: &Image) -> Mib {
    size.disk.max(image.disk_min())
}

/// The smallest disk that a launch may ask for. One below the type's size uses less quota, and
/// costs the type's price.
pub fn disk_min(state: &State, size: &InstanceType, image: &Image) -> Mib {
    /// No instance type has a smaller disk.
    const FLOOR: Mib = Mib(256);
    match crate::cluster::version::current(state) >= crate::cluster::version::V3 {
        true => image.disk_min().max(FLOOR),
        false => disk_of(size, image),
    }
}

/// Returns how much larger a disk is than that of its type.
pub fn disk_beyond(state: &State, instance_type: &str, disk: Mib) -> Mib {
    let size = state.instance_types.get(&instance_type.to_owned());
    let included = size.map_or(disk, |size| size.disk);
    Mib(disk.0.saturating_sub(included.0))
}

/// Meters the disk space beyond the type's. It is billed even while the instance is stopped, until
/// the instance is deleted or the disk is lost with its host.
pub(crate) fn meter_disk(state: &mut State, instance: &Instance) {
    let Mib(beyond) = disk_beyond(state, &instance.instance_type, instance.disk);
    let is_missing = instance.own_disk == Some(crate::storage::loss::OwnDisk::Missing);
    let (at, why) = if is_missing || trust::is_stranded(state, instance) {
        let proven = instance::observe::last_proof(state, instance);
        (proven, EndReason::HostLost)
    } else if instance.desired == DesiredState::Deleted {
        (state.time, EndReason::DeleteRequested)
    } else if beyond == 0 {
        (state.time, EndReason::Stopped)
    } else {
        let subject = Subject::Disk(instance.id);
        return usage::begin_metering(state, subject, instance.project, nube_billing::DISK, beyond);
    };
    usage::close(state, Subject::Disk(instance.id), at, why);
}

pub(crate) fn note(state: &State, command: &ResizeInstance) -> Note {
    let disk = command.disk.map(|disk| format!("{disk} of disk"));
    let sizes: Vec<_> = command
        .instance_type
        .clone()
        .into_iter()
        .chain(disk)
        .collect();
    Note::of_instance("instance.resize", state, command.project, command.instance)
        .detail(sizes.join(", "))
}

pub(crate) fn resize(state: &mut State, command: &ResizeInstance) -> Result<Outcome, Refusal> {
    let before = instance::living(state, command.project, command.instance)?.clone();
    admission::check(state, &before, Action::Resize)?;
    crate::billing::ledger::check_room(state, command.project)?;
    let mut after = before.clone();
    if let Some(disk) = command.disk {
        volume::attach::check_own_disk(state, &before)?;
        if disk < before.disk {
            return Err(Refusal::Invalid {
                field: "disk_mib".to_owned(),
                rule: format!("a disk cannot shrink, and this one has {}", before.disk),
            });
        }
        after.disk = disk;
    }
    if let Some(name) = &command.instance_type {
        let mut next = fitting_type(state, &before, name)?;
        check_devices(state, &before, &next)?;
        let releases = room::is_released(state, command.project, &next);
        if command.keeps_disk {
            next.disk = next.disk.min(after.disk);
        }
        after.next_type = (next.name != before.instance_type).then_some(next);
        // A stopped instance changes its type at once.
        let is_stopped =
            (after.desired, after.state) == (DesiredState::Stopped, InstanceState::Stopped);
        if is_stopped || crate::storage::loss::lacks_disk(state, &after) {
            after.take_next_type();
        }
        // A type that keeps its memory promises room for a start, so that is taken now.
        if is_stopped && !releases {
            after.room = None;
        }
    }
    check_room(state, &before, &after)?;
    instance::store(state, after);
    Ok(Outcome::Instances(vec![command.instance]))
}

fn fitting_type(state: &State, instance: &Instance, name: &str) -> Result<InstanceType, Refusal> {
    let Some(size) = state.instance_types.get(&name.to_owned()) else {
        return Err(Refusal::NotFound {
            kind: Kind::InstanceType,
            reference: name.to_owned(),
        });
    };
    if name != instance.instance_type {
        crate::identity::child::limits::check_type(state, instance.project, name)?;
    }
    // Naming the current type only cancels a pending change, so it may be retired.
    if let Some(image) = state.images.get(&instance.image)
        && (name != instance.instance_type || !instance_type::is_retired(state, name))
    {
        instance_type::check(state, size, image)?;
    }
    Ok(size.clone())
}

/// A VM gets its devices at its start, so only a stopped one can change them.
fn check_devices(state: &State, instance: &Instance, next: &InstanceType) -> Result<(), Refusal> {
    let old = instance.reserved();
    let name_and_count = |size: &InstanceType| {
        size.devices
            .as_ref()
            .map(|devices| (devices.name.clone(), devices.count))
    };
    if name_and_count(&old) == name_and_count(next) {
        return Ok(());
    }
    if instance.state != InstanceState::Stopped || instance.desired != DesiredState::Stopped {
        return Err(Refusal::WrongState {
            name: instance.name.clone(),
            state: instance.state.word().to_owned(),
            advice: "stop it to give it a type with other devices".to_owned(),
        });
    }
    crate::compute::hardware::check_passthrough(
        next.devices.is_some(),
        instance.hardware().devices,
    )?;
    match next.device_count().saturating_sub(old.device_count()) {
        0 => Ok(()),
        more => project::check(&[project::device_row(state, instance.project, more)]),
    }
}

/// An increase must fit the quota and the current host, where the disk is. A decrease is always
/// accepted.
pub(crate) fn check_room(
    state: &State,
    before: &Instance,
    after: &Instance,
) -> Result<(), Refusal> {
    let old = before.reserved();
    let new = after.reserved();
    let increase = InstanceType {
        vcpus: new.vcpus.saturating_sub(old.vcpus),
        memory: Mib(new.memory.0.saturating_sub(old.memory.0)),
        disk: Mib(new.disk.0.saturating_sub(old.disk.0)),
        devices: None,
        ..new
    };
    // What it takes on its host also depends on whether it releases its room.
    let mut stored = after.clone();
    room::follow(state, Some(before), &mut stored);
    let added = NodeUse::of_instance(&stored).with(NodeUse::of_instance(before), false);
    if (increase.vcpus, increase.memory.0, increase.disk.0) != (0, 0, 0) {
        crate::billing::budget::admit(state, after.project)?;
        // The first row, the instance count, does not change. A quota that was lowered below its
        // usage blocks only increases of that resource.
        let rows = project::quota_rows(state, after.project, &increase, 1);
        let increases = rows.into_iter().skip(1).filter(|row| row.asked > 0);
        project::check(&increases.collect::<Vec<_>>())?;
    } else if (added.vcpus, added.memory.0, added.disk.0) == (0, 0, 0) {
        return Ok(());
    }
    let used = state.node_use(after.node);
    let misfit = match state.nodes.get(&after.node) {
        Some(node) => node.misfit(&used, added.vcpus, added.memory, added.disk),
        None => Some("it is gone".to_owned()),
    };
    match misfit {
        None => Ok(()),
        Some(why) => Err(Refusal::NoRoom {
            name: after.name.clone(),
            why,
        }),
    }
}
