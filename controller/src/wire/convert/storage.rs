//! Converts volumes, backups and operations.

use nube_proto::v1;
use nube_proto::v1::OperationStep as ApiStep;
use nube_state::billing::account::project_name;
use nube_state::cluster::operation::Subject;
use nube_state::cluster::operation::moves::Step;
use nube_state::cluster::operation::task::{TaskKind, TaskStep};
use nube_state::cluster::operation::{Status, Work};
use nube_state::storage::backup::job;
use nube_state::storage::backup::schedule::BackupSchedule;
use nube_state::storage::backup::{Origin, protection};
use nube_state::storage::loss;
use nube_state::storage::volume::{Backend, Content, Phase};
use nube_state::{Backup, Kind, Operation, State, Volume};
use nube_types::hardware::DiskBus;
use nube_types::{BackupId, NodeId};
use nube_types::{Mib, ProjectId};

use super::{disk_use, id_or_empty, labels, monthly_price};

pub fn backend(backend: Backend) -> v1::VolumeBackend {
    match backend {
        Backend::Local => v1::VolumeBackend::Local,
        Backend::Ceph => v1::VolumeBackend::Ceph,
    }
}

pub fn content(content: Option<Content>) -> v1::VolumeContent {
    match content {
        None => v1::VolumeContent::Unspecified,
        Some(Content::Block) => v1::VolumeContent::Block,
        Some(Content::Filesystem) => v1::VolumeContent::Filesystem,
        Some(Content::ContainerRoot) => v1::VolumeContent::ContainerRoot,
    }
}

fn node_name(state: &State, node: Option<NodeId>, sees_hosts: bool) -> String {
    let node = node
        .filter(|_| sees_hosts)
        .and_then(|id| state.nodes.get(&id));
    id_or_empty(node.map(|node| &node.facts.name))
}

/// What udev puts before a disk's serial number in the name of its link.
fn link_prefix(bus: DiskBus) -> &'static str {
    match bus {
        DiskBus::Virtio => "virtio-",
        DiskBus::Sata | DiskBus::Ide => "ata-QEMU_HARDDISK_",
        DiskBus::Pvscsi | DiskBus::LsiSas => "scsi-0QEMU_QEMU_HARDDISK_",
    }
}

pub fn volume(state: &State, volume: &Volume, sees_hosts: bool) -> v1::Volume {
    let attachment = volume.attachment.as_ref();
    let instance = attachment.and_then(|attachment| state.instances.get(&attachment.instance));
    let home = volume.node.filter(|_| !volume.backend.is_shared());
    let phase = match volume.phase() {
        _ if volume.has_lost_data() => v1::VolumeState::Lost,
        None => v1::VolumeState::Available,
        Some(Phase::Attaching) => v1::VolumeState::Attaching,
        Some(Phase::Attached) => v1::VolumeState::Attached,
        Some(Phase::Detaching) => v1::VolumeState::Detaching,
    };
    let bus = instance
        .map(|instance| instance.hardware().devices.disk_bus)
        .unwrap_or_default();
    let path = attachment
        .filter(|attachment| attachment.slot.is_some())
        .map(|attachment| match attachment.path.as_str() {
            "" => format!("/dev/disk/by-id/{}{}", link_prefix(bus), volume.id),
            path => path.to_owned(),
        });
    let problem = [&volume.problem, &volume.abandoned]
        .into_iter()
        .find(|text| !text.is_empty());
    v1::Volume {
        id: volume.id.to_string(),
        name: volume.name.to_string(),
        project_id: volume.project.to_string(),
        size_mib: volume.size.0,
        backend: backend(volume.backend).into(),
        content: content(volume.content).into(),
        state: phase.into(),
        instance_id: id_or_empty(attachment.map(|attachment| attachment.instance)),
        instance_name: id_or_empty(instance.map(|instance| &instance.name)),
        is_root: volume.is_root(),
        path: path.unwrap_or_default(),
        image_id: id_or_empty(volume.image),
        iops: volume.iops,
        mib_per_second: volume.mib_per_s,
        problem: id_or_empty(problem),
        settled: volume.is_settled(),
        delete_with_instance: volume.is_bound(),
        deleting: volume.fate == Some(nube_state::storage::volume::bound::Fate::Doomed),
        awaits_start: volume.awaits_start
            && instance
                .is_some_and(|instance| instance.state == nube_state::InstanceState::Running),
        zone: id_or_empty(
            home.and_then(|id| state.nodes.get(&id))
                .map(|node| &node.facts.zone),
        ),
        node_name: node_name(state, home, sees_hosts),
        price_nanos_per_month: match volume.has_lost_data() {
            true => 0,
            false => monthly_price(state, volume.project, nube_billing::DISK, volume.size),
        },
        currency: state.prices.currency.clone(),
        labels: labels(state, Kind::Volume, volume.id.0),
        created_at_ms: volume.created_at.0,
        may_be_mounted: false,
        displaced_from_id: id_or_empty(volume.displaced.map(|from| from.disk)),
        revision: volume.revision,
    }
}

pub fn backup(state: &State, backup: &Backup) -> v1::Backup {
    v1::Backup {
        id: backup.id.to_string(),
        name: backup.name.to_string(),
        project_id: backup.project.to_string(),
        source_id: backup.origin.to_string(),
        source_name: backup.origin_name.to_string(),
        size_mib: backup.size.0,
        stored_mib: backup.stored.0,
        scheduled: backup.is_scheduled,
        image_id: id_or_empty(backup.image),
        disk_use: disk_use(backup.disk_use).into(),
        price_nanos_per_month: monthly_price(
            state,
            backup.project,
            nube_billing::SNAPSHOT,
            backup.stored,
        ),
        currency: state.prices.currency.clone(),
        labels: labels(state, Kind::Backup, backup.id.0),
        created_at_ms: backup.created_at.0,
        revision: backup.revision,
        instance: backup.setup.as_ref().map(|stored| setup(state, stored)),
        root_backup_id: id_or_empty(backup.part_of),
        damaged: backup.is_damaged,
        suspect: backup.is_suspect,
        of_class: backup.is_of_class,
        held: backup.is_held,
        from_bitmap: backup.full_read_at.is_some(),
        project_name: project_name(state, backup.project),
    }
}

fn setup(state: &State, setup: &nube_state::storage::backup::setup::Setup) -> v1::BackupInstance {
    // The pattern has no `..`, so that a new setting cannot be left out of the message.
    let nube_state::storage::backup::setup::Setup {
        instance_type,
        network,
        subnet,
        security_groups,
        disks,
        behavior,
        sleep_policy,
        is_confined,
    } = setup;
    let disks = disks.iter().map(|disk| v1::BackupDisk {
        backup_id: disk.backup.to_string(),
        backup_name: id_or_empty(state.backups.get(&disk.backup).map(|backup| &backup.name)),
        backend: backend(disk.backend).into(),
        path: disk.path.clone(),
    });
    v1::BackupInstance {
        instance_type: instance_type.clone(),
        network_id: network.to_string(),
        subnet_id: subnet.to_string(),
        security_group_ids: security_groups.iter().map(ToString::to_string).collect(),
        disks: disks.collect(),
        behavior: super::inherited_behavior(*behavior),
        sleep_policy: sleep_policy.clone().map(Into::into),
        without_way_out: *is_confined,
    }
}

pub fn schedule(state: &State, schedule: &BackupSchedule) -> v1::BackupSchedule {
    // A disk that was lost with its host has no name here.
    let disk = job::disk(state, schedule.project, schedule.origin).ok();
    let retention = schedule.retention.unwrap_or_default();
    v1::BackupSchedule {
        source_id: schedule.origin.to_string(),
        source_name: id_or_empty(disk.map(|disk| disk.name)),
        every_seconds: schedule.every_s,
        keep: schedule.keep,
        next_at_ms: schedule.next_at.0,
        problem: schedule.problem.clone(),
        all_disks: schedule.all_disks,
        keep_hourly: retention.hourly,
        keep_daily: retention.daily,
        keep_weekly: retention.weekly,
        project_name: project_name(state, schedule.project),
    }
}

pub fn default_schedule(state: &State, project: ProjectId) -> v1::DefaultBackupSchedule {
    let default = protection::default_schedule(state);
    v1::DefaultBackupSchedule {
        every_seconds: default.map_or(0, |default| default.every_s),
        keep: default.map_or(0, |default| default.keep),
        price_nanos_per_gib_month: monthly_price(state, project, nube_billing::SNAPSHOT, Mib::GIB),
        currency: state.prices.currency.clone(),
    }
}

pub fn unprotected_disk(state: &State, disk: Origin) -> v1::UnprotectedDisk {
    let (project, name) = loss::owner(state, disk).unzip();
    let schedule = protection::schedule_of(state, disk);
    v1::UnprotectedDisk {
        id: disk.to_string(),
        name: id_or_empty(name),
        project_name: id_or_empty(project.map(|project| project_name(state, project))),
        backup_created_at_ms: loss::last_backup(state, disk).map_or(0, |last| last.created_at.0),
        every_seconds: schedule.map_or(0, |schedule| schedule.every_s),
        problem: id_or_empty(schedule.map(|schedule| &schedule.problem)),
    }
}

fn kind_and_step(work: &Work) -> (v1::OperationKind, ApiStep) {
    match work {
        Work::Restore(job) => (
            v1::OperationKind::Restore,
            job.to.map_or(ApiStep::Checking, |_| ApiStep::Copying),
        ),
        Work::Closure(_) => (v1::OperationKind::Closure, ApiStep::Deleting),
        Work::Backup(_) => (v1::OperationKind::Backup, ApiStep::Copying),
        Work::Task(task) => (
            match task.kind {
                TaskKind::Import => v1::OperationKind::Import,
                TaskKind::Clone => v1::OperationKind::Clone,
                TaskKind::Snapshot => v1::OperationKind::Snapshot,
                TaskKind::Restore => v1::OperationKind::Restore,
            },
            match task.step {
                TaskStep::Receiving => ApiStep::Receiving,
                TaskStep::Converting => ApiStep::Converting,
                TaskStep::Copying => ApiStep::Copying,
            },
        ),
        Work::Move(migration) => (
            v1::OperationKind::Move,
            match migration.step {
                Step::Queued => ApiStep::Queued,
                Step::Stopping => ApiStep::Stopping,
                Step::Copying => ApiStep::Copying,
                Step::Switched => ApiStep::Resuming,
                Step::Aborted => ApiStep::Unspecified,
            },
        ),
    }
}

pub fn operation(state: &State, operation: &Operation, sees_hosts: bool) -> v1::Operation {
    let (kind, step) = kind_and_step(&operation.work);
    let (status, step) = match operation.status {
        Status::Running => (v1::OperationState::Running, step),
        Status::Succeeded => (v1::OperationState::Succeeded, ApiStep::Unspecified),
        Status::Failed => (v1::OperationState::Failed, ApiStep::Unspecified),
        Status::Cancelled => (v1::OperationState::Cancelled, ApiStep::Unspecified),
    };
    let moving = operation.as_move();
    let restore = operation.as_restore();
    let recovery = restore
        .filter(|job| job.is_recovery)
        .map(|job| (job.from, job.to));
    let (from, to) = moving
        .map(|migration| (migration.from, migration.to))
        .or(recovery)
        .unzip();
    let created_backup = operation.as_backup().map(|_| BackupId(operation.id.0));
    let resource_id = match operation.subject() {
        Subject::Disk(disk) => disk.to_string(),
        Subject::Import => String::new(),
        Subject::Project(project) => project.to_string(),
    };
    let total_resources = match operation.work {
        Work::Closure(closure) => closure.resources,
        _ => 0,
    };
    let resources_left = nube_state::identity::project::contents::count(state, operation.project);
    v1::Operation {
        id: operation.id.to_string(),
        project_id: operation.project.to_string(),
        kind: kind.into(),
        resource_id,
        done_resources: total_resources.saturating_sub(resources_left),
        total_resources,
        resource_name: operation.name.to_string(),
        state: status.into(),
        step: step.into(),
        done_bytes: operation.done_bytes,
        total_bytes: operation.total_bytes,
        problem: operation.problem.clone(),
        live: moving.is_some_and(|migration| migration.is_live && migration.step != Step::Queued),
        source_node_name: node_name(state, from, sees_hosts),
        target_node_name: node_name(state, to.flatten(), sees_hosts),
        backup_id: id_or_empty(created_backup.or(restore.and_then(|job| job.backup))),
        created_at_ms: operation.created_at.0,
        deadline_ms: operation.deadline.0,
        ended_at_ms: operation.ended_at.map_or(0, |at| at.0),
        revision: operation.revision,
    }
}
