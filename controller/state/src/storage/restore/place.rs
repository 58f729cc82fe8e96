//! Begins a restore: gives the instance a new placement, and its volumes their new contents.

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::hardware::Hardware;
use nube_types::{BackupId, ImageId, Mib, NodeId, OperationId};

use super::plan::{Disk, Fill, Plan};
use super::{Restored, recovery};
use crate::billing::budget;
use crate::cluster::event::{self, Note};
use crate::cluster::operation::{self, Work, moves};
use crate::cluster::{node, problem, trust, version};
use crate::compute::instance::{self, DesiredState, Instance, InstanceState, pinned, rebuild};
use crate::compute::{hardware, placement};
use crate::identity::class::{collection, handout, reset};
use crate::network::uplink;
use crate::storage::backup::{self, Backup, Origin, schedule};
use crate::storage::volume::{self, Volume, refill};
use crate::storage::{displaced, loss};
use crate::{Image, Kind, Node, Outcome, Refusal, State, resource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct BeginRestore {
    #[n(0)]
    pub operation: OperationId,
    /// It is the instance's own host, unless that is lost.
    #[n(1)]
    pub to: NodeId,
    /// The backups whose files the leader has checked.
    #[n(2)]
    pub checked: Vec<BackupId>,
    #[n(3)]
    pub explanation: Option<placement::Explanation>,
}

impl Plan<'_> {
    /// Returns the image that the instance boots with afterwards.
    pub fn image(&self) -> ImageId {
        let backup_image = self.root_backup().and_then(|backup| backup.image);
        backup_image.unwrap_or(self.instance.image)
    }

    /// Returns the devices that the restored system was installed with, on the instance's version.
    pub fn hardware(&self, state: &State) -> Hardware {
        let mut hardware = self.instance.hardware();
        if let Some(backup) = self.root_backup() {
            let of_image = || state.images.get(&self.image()).map(Image::devices);
            let recorded = backup.boot.as_ref().map(|boot| boot.devices);
            hardware.devices = recorded.or_else(of_image).unwrap_or_default();
            hardware.version = hardware
                .version
                .max(hardware::oldest(hardware.devices).version);
        }
        hardware
    }

    fn own_disk_size(&self) -> Mib {
        let backup = self.root_backup().filter(|_| self.root.volume.is_none());
        let backup_size = backup.map_or(Mib(0), |backup| backup.size);
        self.instance.disk.max(backup_size)
    }

    /// Returns what a new host must have free: vCPUs, memory, and disk space including the image.
    pub fn size(&self, state: &State) -> (u32, Mib, Mib) {
        let (vcpus, memory, own_disk) = self.instance.size_on_host();
        // One that releases its room waits for it in the queue, like after a launch.
        let (vcpus, memory) = if self.instance.room.is_some() {
            (0, Mib(0))
        } else {
            (vcpus, memory)
        };
        let other_sizes = self
            .remaining_volumes()
            .map(Volume::local_size)
            .chain(pinned::size(state, self.image()))
            .chain(self.instance.images().skip(1).filter_map(|(_, size)| size));
        let own_disk = own_disk.max(self.own_disk_size());
        let disk = other_sizes.fold(own_disk.0, |sum, size| sum.saturating_add(size.0));
        (vcpus, memory, Mib(disk))
    }

    /// Returns whether the instance's host answers, and has set aside what a refill would overwrite.
    pub fn is_host_ready(&self, state: &State) -> bool {
        let Instance { id, node, .. } = *self.instance;
        let host = state.nodes.get(&node);
        host.is_some_and(|host| host.reachable && !host.awaits_inspection)
            && !displaced::has_pending_volume(state, node, Origin::Instance(id))
    }

    /// Returns whether a host has the drivers and the links for the restored instance.
    pub fn suits(&self, state: &State, host: &Node) -> bool {
        let instance = self.instance;
        host.facts.id != instance.node
            && host.can(Ability::Restores)
            && hardware::why_unsuitable(host, self.hardware(state)).is_none()
            && uplink::why_unsuitable(state, host, instance.network, &instance.instance_type)
                .is_none()
            && self
                .remaining_volumes()
                .all(|volume| host.can(volume.backend.ability()))
    }
}

/// Refuses a command that was planned on an earlier state.
fn check_current(state: &State, plan: &Plan<'_>, command: &BeginRestore) -> Result<(), Refusal> {
    let host = resource::get::<Node>(state, &command.to)?;
    let is_moving = |volume: &Volume| moves::of_volume(state, volume.id).is_some();
    let why = if !plan
        .backups()
        .all(|backup| command.checked.contains(&backup.id))
    {
        Some("its backups have changed".to_owned())
    } else if plan.disks().filter_map(|disk| disk.volume).any(is_moving) {
        Some("a volume is being moved".to_owned())
    } else if plan.fills_missing && !plan.is_host_ready(state) {
        Some("it is being searched for displaced disks".to_owned())
    } else if !plan.is_recovery {
        (command.to != plan.instance.node).then(|| "the instance stays on its host".to_owned())
    } else if plan.suits(state, host) {
        let (vcpus, memory, disk) = plan.size(state);
        host.misfit(&state.node_use(command.to), vcpus, memory, disk)
    } else {
        Some("it cannot run this instance".to_owned())
    };
    why.map_or(Ok(()), |why| {
        Err(Refusal::StalePlacement {
            node: command.to,
            why,
        })
    })
}

pub(crate) fn begin(state: &mut State, command: &BeginRestore) -> Result<Outcome, Refusal> {
    let (restore, _) = super::checking(state, command.operation)?;
    if restore.instance().is_none() {
        return super::volume::begin(state, command);
    }
    // The plan refers to this view, which does not see the changes below.
    let before = state.clone();
    let plan = super::current_plan(&before, command.operation)?;
    check_current(&before, &plan, command)?;
    let (operation, mut job) = super::checking(&before, command.operation)?;

    state.atomically(|state| {
        let instance = restored_instance(state, &plan, command.to)?;
        job.to = Some(command.to);
        job.backup = plan.root_backup().map(|backup| backup.id);
        if plan.is_recovery {
            recover(state, &plan, instance, command.explanation.as_ref())?;
        } else if plan.fills_missing {
            fill_missing(state, &plan, instance)?;
        } else {
            rebuild::renew_placement(state, plan.instance, instance)?;
            for disk in plan.disks() {
                if let (Some(volume), Fill::Backup(backup)) = (disk.volume, disk.fill) {
                    refill::from_backup(state, volume.clone(), backup, Some(command.to));
                }
            }
        }
        if let Some(backup) = plan.root_backup() {
            let is_after_loss = plan.is_recovery || plan.fills_missing;
            handout::note_restore(state, plan.instance, backup, is_after_loss);
            if !is_after_loss {
                reset::note_restore(state, backup);
            }
            if collection::is_being_collected(state, plan.instance) {
                collection::mark_collected(state, plan.instance, backup.id);
            }
        } else if plan.root.fill == Fill::Image {
            handout::note_rebuild(state, plan.instance.id, plan.image());
        }
        reset::restore_cables(state, operation)?;
        state.notes.push(note(&plan));

        job.epoch = resource::get::<Instance>(state, &plan.instance.id)?.epoch;
        let mut operation = operation.clone();
        operation.work = Work::Restore(job);
        operation.done_bytes = 0;
        operation.total_bytes = 0;
        operation::store(state, operation);
        Ok(Outcome::Done)
    })
}

/// Returns the instance with the image, devices and disk of its backup, on the host `to`.
fn restored_instance(state: &State, plan: &Plan<'_>, to: NodeId) -> Result<Instance, Refusal> {
    let mut instance = plan.instance.clone();
    instance.node = to;
    instance.keep_after_shutdown(state.time);
    // The failure is that of the old disk, and must not fail the restore.
    if (instance.desired, instance.state) == (DesiredState::Stopped, InstanceState::Failed) {
        instance.state = InstanceState::Stopping;
        instance.reason.clear();
    }
    if plan.root.fill == Fill::Unchanged {
        return Ok(instance);
    }
    let image = resource::get::<Image>(state, &plan.image())?;
    if image.id != instance.image {
        instance.user.clone_from(&image.spec.user);
    }
    hardware::set(state, &mut instance, image, plan.hardware(state))?;
    instance.image = image.id;
    instance.disk = plan.own_disk_size();
    let backup = plan.root_backup().filter(|_| plan.root.volume.is_none());
    instance.restored = backup.map(|backup| Restored {
        backup: backup.id,
        at: state.time,
        is_pending: true,
    });
    Ok(instance)
}

/// Makes up for the disks that the instance's host lacks, and starts the instance if it ran before.
fn fill_missing(state: &mut State, plan: &Plan<'_>, instance: Instance) -> Result<(), Refusal> {
    if plan.root.fill != Fill::Unchanged {
        rebuild::renew_placement(state, plan.instance, instance.clone())?;
    }
    for disk in plan.disks().filter(|disk| disk.fill != Fill::Unchanged) {
        if let Some(backup) = disk.fill.backup() {
            backup::pin(state, backup.id);
        }
        let Some(volume) = disk.volume.cloned() else {
            schedule::resume(state, Origin::Instance(instance.id));
            continue;
        };
        schedule::resume(state, Origin::Volume(volume.id));
        match disk.fill {
            Fill::Backup(backup) => refill::from_backup(state, volume, backup, Some(instance.node)),
            Fill::Image => refill::from_image(state, volume, &instance)?,
            Fill::Lost | Fill::Unchanged => {
                report_lost_volume(state, &volume, &instance);
                volume::attach::begin_detach(state, volume);
            }
        }
    }
    loss::resume(state, instance.id);
    Ok(())
}

/// Tells the project that a restored instance goes on without one of its volumes.
fn report_lost_volume(state: &mut State, volume: &Volume, instance: &Instance) {
    if version::current(state) >= version::V4 {
        let cause = format!(
            "its data is lost and has no backup, so `{}` was restored without it",
            instance.name
        );
        problem::record_loss(state, volume.project, "data", &volume.name, cause);
    }
}

/// Moves an instance without volumes from its lost host to `to`, with a new disk from a snapshot's image.
pub(crate) fn recover_from_image(
    state: &mut State,
    lost: &Instance,
    image: ImageId,
    to: NodeId,
) -> Result<(), Refusal> {
    let before = state.clone();
    let refuse = |why: &str| Err(Refusal::conflict(crate::Kind::Instance, &lost.name, why));
    let mut plan = super::plan::for_instance(&before, lost, None, true)?;
    plan.root.fill = Fill::Image;
    plan.check_strays(&before)?;
    if !plan.is_recovery {
        return refuse("has its host back; try again");
    } else if plan.disks().any(|disk| disk.volume.is_some()) {
        return refuse(
            "was lost with its host, and has volumes; bring it back with `cloudctl restore` first",
        );
    } else if super::of_instance(&before, lost.id).is_some() {
        return refuse("is being restored from a backup; try again afterwards");
    }

    let image: &Image = resource::get(&before, &image)?;
    let mut instance = Instance {
        image: image.id,
        restored: None,
        ..lost.clone()
    };
    instance.user.clone_from(&image.spec.user);
    instance.disk = instance.disk.max(image.disk_min());
    let wanted = Hardware {
        devices: image.devices(),
        ..instance.hardware()
    };
    instance.set_hardware(wanted);
    let restored = Plan {
        instance: &instance,
        ..plan.clone()
    };
    let host: &Node = resource::get(&before, &to)?;
    let (vcpus, memory, disk) = restored.size(&before);
    let misfit = match restored.suits(&before, host) {
        true => host.misfit(&before.node_use(to), vcpus, memory, disk),
        false => Some("it cannot run this instance".to_owned()),
    };
    if let Some(why) = misfit {
        return Err(Refusal::StalePlacement { node: to, why });
    }
    instance.node = to;
    instance.keep_after_shutdown(state.time);
    loss::pin_last_backup(state, Origin::Instance(lost.id));
    recover(state, &plan, instance, None)
}

/// Moves the instance from its lost host. No quota applies, because the project had all of this.
fn recover(
    state: &mut State,
    plan: &Plan<'_>,
    mut instance: Instance,
    explanation: Option<&placement::Explanation>,
) -> Result<(), Refusal> {
    let before = plan.instance;
    // The removal of a host has recorded its disks already.
    if !trust::is_stranded(state, before) {
        displaced::record_instance(state, before);
        displaced::await_inspection(state, before.node);
    }
    moves::forget_arrival(state, before.id, before.node);
    recovery::end_run(state, before);

    instance.pinned = pinned::size(state, instance.image);
    if std::mem::take(&mut instance.ran_until_loss) {
        instance.desired = DesiredState::Running;
    }
    rebuild::start_placement(state, &mut instance)?;
    instance.force = false;
    if let Some(room) = &mut instance.room {
        room.lose_with_host();
    }
    if budget::is_halted(state, instance.project) {
        instance.desired = DesiredState::Stopped;
    }
    if instance.desired == DesiredState::Stopped {
        instance.state = InstanceState::Stopped;
        instance.reason.clear();
    }
    let lost_host = resource::name_of::<Node>(state, &before.node).to_owned();
    event::note_replaced(state, &instance, &lost_host);
    if let Some(explanation) = explanation {
        placement::keep(state, instance.id, explanation);
    }
    instance::store(state, instance.clone());

    for volume in Vec::from_iter(volume::of_instance(state, instance.id).cloned()) {
        if volume.phase() == Some(volume::Phase::Detaching) {
            volume::store(
                state,
                Volume {
                    attachment: None,
                    ..volume
                },
            );
        }
    }
    for disk in plan.disks() {
        recover_disk(state, disk, &instance)?;
    }
    node::review(state, instance.node);
    Ok(())
}

/// Gives one disk of a recovered instance its contents and its new host, or leaves it lost.
fn recover_disk(state: &mut State, disk: &Disk<'_>, instance: &Instance) -> Result<(), Refusal> {
    if let Some(backup) = disk.fill.backup() {
        backup::pin(state, backup.id);
    }
    let Some(mut volume) = disk.volume.cloned() else {
        schedule::resume(state, Origin::Instance(instance.id));
        return Ok(());
    };
    if !volume.backend.is_shared() && !volume.is_lost {
        let id = volume.id;
        // The instance has its new host already, so `lose` would not recognize the attachment.
        let attachment = volume.attachment.clone();
        volume::host::lose(state, volume);
        volume = resource::get::<Volume>(state, &id)?.clone();
        volume.former_attachment = attachment;
    }
    if disk.fill == Fill::Lost {
        report_lost_volume(state, &volume, instance);
        // The instance may give the volume's slot to another one from now on.
        volume.former_attachment = None;
        volume::store(state, volume);
        return Ok(());
    }

    schedule::resume(state, Origin::Volume(volume.id));
    volume.attachment = volume.attachment.or(volume.former_attachment.take());
    match disk.fill {
        Fill::Backup(backup) => refill::from_backup(state, volume, backup, Some(instance.node)),
        Fill::Image => refill::from_image(state, volume, instance)?,
        Fill::Unchanged | Fill::Lost => {
            refill::attach_again(state, &mut volume, instance.node);
            volume::store(state, volume);
        }
    }
    Ok(())
}

/// Returns the event that tells the project which data each disk has now.
fn note(plan: &Plan<'_>) -> Note {
    let describe = |disk: &Disk<'_>| {
        let name = disk.volume.map_or("root disk".to_owned(), |volume| {
            format!("volume {}", volume.name)
        });
        match disk.fill {
            Fill::Backup(Backup { name: backup, .. }) => format!("{name} from backup {backup}"),
            Fill::Image => format!("{name} from its image"),
            Fill::Unchanged => format!("{name} unchanged"),
            Fill::Lost => format!("{name} lost"),
        }
    };
    let instance = plan.instance;
    let disks: Vec<String> = plan.disks().map(describe).collect();
    Note::new(
        "instance.restored",
        Kind::Instance,
        instance.id,
        &instance.name,
    )
    .in_project(instance.project)
    .detail(node::bounded(&disks.join(", ")))
}
