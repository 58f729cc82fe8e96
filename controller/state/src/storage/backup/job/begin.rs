//! Starts a backup: checks the request, names the backup, and stores one operation for each disk.

use std::collections::BTreeSet;

use nube_billing::UtcDay;
use nube_types::ability::Ability;
use nube_types::limits::{BACKUPS_PER_PROJECT_MAX, OPERATIONS_PER_PROJECT_MAX};
use nube_types::{BackupId, Mib, Name, OperationId, ProjectId, TimestampMs};

use super::{BackupJob, StartBackup, disk, unused};
use crate::billing::{budget, usage};
use crate::cluster::operation::Subject;
use crate::cluster::operation::{self, Operation, Work};
use crate::cluster::version;
use crate::compute::instance::admission::{self, Action, Condition};
use crate::identity::class::Purpose;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::backup::Origin;
use crate::storage::backup::setup::{self, Setup};
use crate::storage::{backup, released, volume};

enum Initiator {
    Project { is_scheduled: bool },
    Class(Purpose),
}

/// Returns a name with the date and time, such as `db-2026-12-26-031500`.
fn dated(name: &Name, at: TimestampMs) -> Result<Name, Refusal> {
    let day = UtcDay::of_second(at.0 / 1000);
    let second_of_day = at.0 / 1000 % 86_400;
    let hour = second_of_day / 3600;
    let minute = second_of_day / 60 % 60;
    let second = second_of_day % 60;
    // The disk's name is cut to 40 characters, which leaves room for the date and time.
    let text = format!(
        "{:.40}-{day}-{hour:02}{minute:02}{second:02}",
        name.as_str()
    );
    Name::general(&text).map_err(|error| Refusal::invalid("name", error.to_string()))
}

pub(crate) fn start(state: &mut State, command: &StartBackup) -> Result<Outcome, Refusal> {
    start_as(state, command, false)
}

/// Returns a dated name. Backups of the same second take the names of the following seconds.
fn default_name(
    state: &State,
    project: ProjectId,
    disk: &Name,
    planned: &[Operation],
) -> Result<Name, Refusal> {
    let running = operation::running(state).filter(|operation| operation.project == project);
    let running = running
        .chain(planned)
        .filter_map(Operation::as_backup)
        .map(|job| &job.name);
    let existing = backup::of_project(state, project).map(|backup| &backup.name);
    let taken: BTreeSet<&Name> = existing.chain(running).collect();
    let mut at = state.time;
    loop {
        let name = dated(disk, at)?;
        if !taken.contains(&name) {
            return Ok(name);
        }
        at.0 = at.0.checked_add(1000).ok_or(Refusal::NameTaken {
            kind: Kind::Backup,
            name,
        })?;
    }
}

/// Starts one operation for the disk and, with `all_disks`, one for each of its instance's volumes.
pub(in crate::storage::backup) fn start_as(
    state: &mut State,
    command: &StartBackup,
    is_scheduled: bool,
) -> Result<Outcome, Refusal> {
    let id = command.operation;
    let instance = setup::instance_of(state, command.origin);
    let volumes = instance.filter(|_| command.all_disks);
    let volumes = volumes.map_or_else(Vec::new, |instance| setup::data_volumes(state, instance));
    let setup =
        instance.map(|instance| Box::new(Setup::from_instance(state, instance, id, &volumes)));
    let parts = Vec::from_iter(setup.iter().flat_map(|setup| setup.parts()));
    let mut planned = vec![plan(
        state,
        command,
        Initiator::Project { is_scheduled },
        setup,
        None,
        &[],
    )?];
    for (volume, backup) in volumes.iter().zip(parts) {
        let part = StartBackup {
            operation: OperationId(backup.0),
            origin: Origin::Volume(volume.id),
            name: None,
            ..*command
        };
        planned.push(plan(
            state,
            &part,
            Initiator::Project { is_scheduled },
            None,
            Some(id),
            &planned,
        )?);
    }
    if let Some(instance) = instance.filter(|_| planned.len() > 1) {
        let node = state.nodes.get(&instance.node);
        if !node.is_some_and(|host| host.can(Ability::CopiesDisksTogether)) {
            let why = "is on a host that is too old to copy all disks at once; back up each one";
            return Err(Refusal::conflict(Kind::Instance, &instance.name, why));
        }
        let running_count = operation::running(state)
            .filter(|operation| operation.project == command.project && !operation.by_operator)
            .count();
        // `check_room` makes room for one more, so the last planned operation is left out.
        let count = running_count + planned.len() - 1;
        let limit_name = "running operations in a project";
        resource::check_room(limit_name, count, OPERATIONS_PER_PROJECT_MAX)?;
    }
    for operation in planned {
        operation::store(state, operation);
    }
    if let Origin::Volume(volume) = command.origin
        && unused(state, command.origin).is_none()
    {
        volume::host::find_host(state, volume);
    }
    Ok(Outcome::Made(id.0))
}

/// Starts a backup of one disk that ignores the project's budget, quota and running operations.
pub(crate) fn start_for_class(
    state: &mut State,
    command: &StartBackup,
    purpose: Purpose,
) -> Result<(), Refusal> {
    let instance = setup::instance_of(state, command.origin);
    let setup = instance.map(|instance| {
        Box::new(Setup::from_instance(
            state,
            instance,
            command.operation,
            &[],
        ))
    });
    let mut operation = plan(state, command, Initiator::Class(purpose), setup, None, &[])?;
    operation.by_operator = true;
    operation::store(state, operation);
    Ok(())
}

/// Refuses a disk that has no data of its own to copy now.
fn check_readable(
    state: &State,
    origin: Origin,
    disk: &super::Disk<'_>,
    ignored: &[Condition],
) -> Result<(), Refusal> {
    if let Origin::Instance(instance) = origin {
        admission::check_ignoring(
            state,
            resource::get(state, &instance)?,
            Action::BackUp,
            ignored,
        )?;
    }
    let refuse = |why: String| Err(Refusal::conflict(origin.kind(), disk.name, why));
    if crate::storage::restore::is_pending(state, origin) {
        return refuse("has not been used since its restore; back it up afterwards".to_owned());
    }
    let host = disk.node.and_then(|node| state.nodes.get(&node));
    if host.is_some_and(|host| host.data_fault().is_some()) {
        return refuse("is on a host that lacks its data; the operator has been told".to_owned());
    }
    if disk.content.is_none() {
        let why = match state.cluster.and_then(|cluster| cluster.restored_at) {
            Some(_) if crate::cluster::version::current(state) >= crate::cluster::version::V2 => {
                "has no data yet, or got it after the cluster's backup; attach it first"
            }
            _ => "has no data yet; attach it first",
        };
        return refuse(why.to_owned());
    }
    Ok(())
}

/// Refuses a disk's first backup at once if the quota has no room at all, as in a class by default.
fn check_quota_left(state: &State, project: ProjectId, origin: Origin) -> Result<(), Refusal> {
    let is_first = backup::of_origin(state, project, origin)
        .iter()
        .all(|backup| backup.is_of_class);
    match is_first && version::current(state) >= version::V4 {
        true => crate::identity::project::check_disk(state, project, Mib(1)),
        false => Ok(()),
    }
}

/// Returns the operation for one disk. `planned` are those for the instance's earlier disks.
fn plan(
    state: &State,
    command: &StartBackup,
    initiator: Initiator,
    setup: Option<Box<Setup>>,
    part_of: Option<OperationId>,
    planned: &[Operation],
) -> Result<Operation, Refusal> {
    let project = command.project;
    let origin = command.origin;
    let id = command.operation;
    let disk = disk(state, project, origin)?;
    let (is_scheduled, purpose, ignored) = match initiator {
        Initiator::Project { is_scheduled } => (is_scheduled, None, &[][..]),
        Initiator::Class(purpose) => (false, Some(purpose), &[Condition::HeldAtLimit][..]),
    };
    check_readable(state, origin, &disk, ignored)?;
    let refuse = |why: String| Err(Refusal::conflict(origin.kind(), disk.name, why));
    let project_operations =
        || operation::running(state).filter(|operation| operation.project == project);
    if let Some(other) =
        project_operations().find(|other| other.disk == origin && other.as_backup().is_some())
    {
        return refuse(format!(
            "is being backed up; wait for operation {}",
            other.id
        ));
    }
    if purpose.is_none() {
        budget::admit(state, project)?;
        check_quota_left(state, project, origin)?;
        released::check(state, project, released::Files::Backups)?;
        operation::check_new(state, project, id)?;
    } else {
        // The class's operations need no limit of their own, because each server has at most one.
        released::check_for_class(state, project)?;
        resource::check_id::<Operation>(state, &id)?;
    }
    if usage::newest(state, BackupId(id.0).into()).is_some() {
        return Err(Refusal::IdTaken(id.to_string()));
    }
    let name = match &command.name {
        Some(name) => name.clone(),
        None => default_name(state, project, disk.name, planned)?,
    };
    resource::check_name(backup::of_project(state, project), &name)?;
    if project_operations()
        .filter_map(Operation::as_backup)
        .any(|job| job.name == name)
    {
        let kind = Kind::Backup;
        return Err(Refusal::NameTaken { kind, name });
    }
    let counted =
        backup::of_project(state, project).filter(|backup| backup.is_of_class == purpose.is_some());
    let count = counted.count() + planned.len();
    resource::check_room("backups in a project", count, BACKUPS_PER_PROJECT_MAX)?;
    let work = Work::Backup(BackupJob {
        name,
        is_scheduled,
        files: None,
        reserved: Mib(0),
        setup,
        part_of,
        reads_all: command.reads_all,
        purpose,
    });
    let subject = (project, Subject::Disk(origin), disk.name);
    Ok(Operation::new(state, id, subject, work))
}
