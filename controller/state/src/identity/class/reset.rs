//! A reset that can be undone. The server's disk is backed up first, and replaced only when that has
//! succeeded. Undoing is a reset too, so it also keeps what it replaces.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use nube_types::limits::{REPLACED_DISK_DAYS, REPLACED_DISKS_MAX};
use nube_types::{BackupId, ImageId, InstanceId, ProjectId, TimestampMs};

use super::{Coursework, Purpose, Requester};
use crate::billing::account;
use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::cluster::{clock, problem, version};
use crate::command::{RebuildInstance, StartRestore};
use crate::compute::instance::rebuild;
use crate::compute::lab;
use crate::identity::child;
use crate::storage::backup::{self, BroughtBack, protection};
use crate::storage::loss::{self, OwnDisk};
use crate::storage::{restore, volume};
use crate::{Backup, Instance, Kind, Operation, Outcome, Refusal, State, reference};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Replacement {
    /// A disk from this image, with this encrypted user-data.
    #[n(0)]
    Template(#[n(0)] ImageId, #[n(1)] ByteVec),
    #[n(1)]
    Backup(#[n(0)] BackupId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct ReplacedDisk {
    /// It is older than the reset if the server had not run since its restore.
    #[n(0)]
    pub backup: BackupId,
    #[n(1)]
    pub replaced_at: TimestampMs,
}

impl ReplacedDisk {
    pub fn kept_until(self) -> TimestampMs {
        let kept_ms = REPLACED_DISK_DAYS * 86_400_000;
        TimestampMs(self.replaced_at.0.saturating_add(kept_ms))
    }
}

/// Returns the disks that resets of the project's servers have replaced, oldest first.
pub fn replaced_disks(
    state: &State,
    project: ProjectId,
) -> impl Iterator<Item = (ReplacedDisk, &Backup)> {
    let servers = super::servers(state, project).into_iter();
    let origins =
        Vec::from_iter(servers.map(|(_, server)| protection::root_disk(state, server.id)));
    let coursework = state.coursework.get(&project).into_iter();
    coursework
        .flat_map(|coursework| &coursework.replaced_disks)
        .filter_map(|disk| Some((*disk, state.backups.get(&disk.backup)?)))
        .filter(move |(_, backup)| origins.contains(&backup.origin))
}

/// Returns the disk that the last reset has replaced.
pub fn previous_disk(state: &State, project: ProjectId) -> Option<ReplacedDisk> {
    replaced_disks(state, project).last().map(|(disk, _)| disk)
}

/// Returns whether a reset or an undo has replaced the disk that this backup holds.
pub fn has_replaced(state: &State, backup: &Backup) -> bool {
    replaced_disks(state, backup.project).any(|(disk, _)| disk.backup == backup.id)
}

/// Returns whether a recovery from this backup takes back a reset or an undo.
pub fn is_reverted_by(state: &State, backup: &Backup) -> bool {
    has_replaced(state, backup) && !backup.is_back()
}

/// Makes the backup that an undo restores outrank those of the disk that it replaces.
pub(crate) fn note_restore(state: &mut State, backup: &Backup) {
    if !has_replaced(state, backup) {
        return;
    }
    let index = state.index;
    state.backups.update(&backup.id, |backup| {
        backup.brought_back = Some(BroughtBack {
            index,
            is_replaced_again: false,
        });
        backup.revision = index;
    });
}

/// Notes that the instance gets a new disk, in place of any that an undo has brought back.
pub(crate) fn note_new_disk(state: &mut State, instance: &Instance) {
    let disk = protection::root_disk(state, instance.id);
    let backups = backup::of_origin(state, instance.project, disk).into_iter();
    let brought_back = backups.filter(|backup| backup.is_back());
    for id in Vec::from_iter(brought_back.map(|backup| backup.id)) {
        mark_replaced_again(state, id);
    }
}

fn mark_replaced_again(state: &mut State, id: BackupId) {
    let index = state.index;
    state.backups.update(&id, |backup| {
        if let Some(back) = &mut backup.brought_back {
            back.is_replaced_again = true;
            backup.revision = index;
        }
    });
}

/// Tells the teacher if a server that was lost has come back with a disk that a reset had replaced.
pub(crate) fn note_recovery(state: &mut State, operation: &Operation, backup: BackupId) {
    let backup = state.backups.get(&backup);
    if !backup.is_some_and(|backup| is_reverted_by(state, backup)) {
        return;
    }
    let project = operation.project;
    let name = format!("reset of {}", account::project_name(state, project));
    let cause = format!(
        "`{}` lost its disk, and was restored with the one from before its reset or undo; repeat that if it still applies",
        operation.name
    );
    problem::record_incident(state, child::payer(state, project), name, cause);
}

/// Tells the teacher that a server has a placement which is newer than the cluster's backup. If a
/// reset has made it, the record of the replaced disk is lost.
pub(crate) fn note_forgotten_placement(state: &mut State, server: &Instance) {
    let project = server.project;
    let has_seat = child::get(state, project).is_some_and(|child| child.seat.is_some());
    let is_of_class = has_seat && super::name_of(state, server).is_some();
    if !is_of_class || version::current(state) < version::V4 {
        return;
    }
    let name = format!("reset of {}", account::project_name(state, project));
    let cause = format!(
        "the cluster was restored to a time before `{}` was last reset, rebuilt, restored or moved; \
         it keeps its present disk, but a disk that a reset has kept since that time is lost, and \
         `cloudctl class reset --undo` cannot bring it back",
        server.name
    );
    problem::record_incident(state, child::payer(state, project), name, cause);
}

/// Refuses to keep more replaced disks than a student may have for each server. The last place is
/// reserved for an undo.
fn check_room(state: &State, project: ProjectId, replacement: &Replacement) -> Result<(), Refusal> {
    let coursework = state.coursework.get(&project);
    let servers = super::servers(state, project).len().max(1);
    let kept = coursework.map_or(0, |coursework| coursework.replaced_disks.len()) / servers;
    let reserved = usize::from(matches!(replacement, Replacement::Template(..)));
    if kept + reserved < REPLACED_DISKS_MAX {
        return Ok(());
    }
    let why = format!(
        "keeps {kept} replaced disks already, each for {REPLACED_DISK_DAYS} days; the teacher can \
         reset it with --discard, or restore one of the backups {} with `cloudctl restore`, and both lose the present disk",
        Vec::from_iter(
            replaced_disks(state, project)
                .map(|(_, backup)| backup.name.as_str())
                .take(kept)
        )
        .join(", ")
    );
    Err(Refusal::blocked(
        Kind::Project,
        account::project_name(state, project),
        why,
    ))
}

/// Returns whether a server of the project still has the disk that a reset is about to replace.
pub fn is_under_way(state: &State, project: ProjectId) -> bool {
    super::servers(state, project)
        .into_iter()
        .any(|(_, server)| {
            let restore = restore::of_instance(state, server.id).and_then(Operation::as_restore);
            matches!(
                super::running_backup(state, server),
                Some(Purpose::Reset(..))
            ) || restore.is_some_and(|job| job.to.is_none())
        })
}

/// Refuses while a reset or an undo is about to replace the server's disk. It would replace an
/// adopted disk, of which it has no backup.
pub(crate) fn check_none_pending(state: &State, server: &Instance) -> Result<(), Refusal> {
    let is_saving = matches!(
        super::running_backup(state, server),
        Some(Purpose::Reset(..))
    );
    let undo = restore::of_instance(state, server.id).and_then(awaited_backup);
    if !is_saving && undo.is_none() {
        return Ok(());
    }
    let why = "is being reset by its class; run `cloudctl cluster differences` again afterwards";
    Err(Refusal::conflict(Kind::Instance, &server.name, why))
}

/// Returns whether the server's root disk may hold anything that a student has written.
pub(super) fn has_data(state: &State, server: &Instance) -> bool {
    server.own_disk == Some(OwnDisk::Made)
        || (server.own_disk.is_none() && !loss::has_reported_disks(state, server.node))
        || server.pending_backup().is_some()
        || volume::root_of(state, server.id).is_some()
}

/// Resets one server: the one that is named, or else the first.
pub(crate) fn start(
    state: &mut State,
    project: ProjectId,
    replacement: Replacement,
    server: Option<InstanceId>,
) -> Result<Outcome, Refusal> {
    let name = account::project_name(state, project);
    if child::find(state, project)?.seat.is_none() {
        return Err(Refusal::blocked(Kind::Project, name, "belongs to no class"));
    }
    let mut servers = super::servers(state, project)
        .into_iter()
        .map(|(_, server)| server);
    let server = servers
        .find(|listed| server.is_none_or(|id| id == listed.id))
        .cloned();
    let server = server.ok_or_else(|| Refusal::blocked(Kind::Project, &name, "has no server"))?;
    state.atomically(|state| {
        super::update_coursework(state, project, |coursework| {
            coursework.reset_problem.clear()
        });
        if !has_data(state, &server) {
            return replace(state, project, server.id, &replacement);
        }
        check_room(state, project, &replacement)?;
        // A disk that has not been used since its restore still equals that backup.
        if let Some(backup) = server.pending_backup() {
            keep(
                state,
                project,
                backup,
                lab::change::as_wired(state, &server),
            );
            return replace(state, project, server.id, &replacement);
        }
        // A trial on a copy of the state refuses now what would be refused after the backup.
        replace(&mut state.clone(), project, server.id, &replacement)?;
        super::start_backup(state, &server, Purpose::Reset(server.id, replacement))?;
        Ok(Outcome::Instances(vec![server.id]))
    })
}

/// Replaces the disk, or starts the restore that will.
fn replace(
    state: &mut State,
    project: ProjectId,
    server: InstanceId,
    replacement: &Replacement,
) -> Result<Outcome, Refusal> {
    state.atomically(|state| match replacement {
        Replacement::Template(image, user_data) => {
            let command = RebuildInstance {
                project,
                instance: server,
                image: *image,
                user_data_sealed: Some(user_data.to_vec()),
            };
            lab::change::retype(state, server)?;
            let outcome = rebuild::rebuild_for(state, &command, Requester::Class)?;
            lab::change::rewire(state, server, None)?;
            Ok(outcome)
        }
        Replacement::Backup(backup) => {
            let command = StartRestore {
                operation: super::operation_id(state, server),
                project,
                instance: server,
                backup: Some(*backup),
                may_rebuild: false,
            };
            restore::start_for(state, &command, Requester::Class)
        }
    })
}

/// Returns the backup that an undo brings back, if the operation is its restore and has not begun.
fn awaited_backup(operation: &Operation) -> Option<BackupId> {
    // Only undos and recoveries are `by_operator`, and a recovery has no backup until it begins.
    let job = operation.as_restore().filter(|_| operation.by_operator)?;
    job.backup.filter(|_| job.to.is_none())
}

/// Gives a lab's server the cables of its earlier disk, if the restore that begins is an undo.
pub(crate) fn restore_cables(state: &mut State, operation: &Operation) -> Result<(), Refusal> {
    let coursework = state.coursework.get(&operation.project);
    let cables = awaited_backup(operation)
        .and_then(|backup| coursework?.replaced_cables.get(&backup).cloned());
    match operation.instance().zip(cables) {
        Some((server, cables)) => lab::change::rewire(state, server, Some(cables)),
        None => Ok(()),
    }
}

pub(super) fn after_backup(
    state: &mut State,
    project: ProjectId,
    (server, replacement): (InstanceId, &Replacement),
    result: Result<BackupId, &str>,
) {
    let cables = state
        .instances
        .get(&server)
        .and_then(|server| lab::change::as_wired(state, server));
    let replaced = result
        .map_err(|problem| format!("its disk could not be saved: {problem}"))
        .and_then(
            |backup| match replace(state, project, server, replacement) {
                Ok(_) => Ok(backup),
                Err(refusal) => Err(refusal.to_string()),
            },
        );
    match replaced {
        Ok(backup) => keep(state, project, backup, cables),
        Err(cause) => record_failure(state, project, &cause),
    }
}

fn keep(state: &mut State, project: ProjectId, backup: BackupId, cables: Option<lab::Server>) {
    let disk = ReplacedDisk {
        backup,
        replaced_at: state.time,
    };
    mark_replaced_again(state, backup);
    super::update_coursework(state, project, |coursework| {
        coursework.replaced_disks.push(disk);
        coursework
            .replaced_cables
            .extend(cables.map(|cables| (backup, cables)));
    });
}

fn record_failure(state: &mut State, project: ProjectId, cause: &str) {
    super::update_coursework(state, project, |coursework| {
        coursework.reset_problem = bounded(cause)
    });
    let name = format!("reset of {}", account::project_name(state, project));
    let cause = format!("the server is unchanged, because {cause}");
    problem::record_incident(state, child::payer(state, project), name, cause);
}

/// Records the failure of an undo whose restore ends before it has replaced the disk.
pub(crate) fn note_aborted_restore(state: &mut State, operation: &Operation, problem: &str) {
    let backup = awaited_backup(operation);
    if replaced_disks(state, operation.project).any(|(disk, _)| Some(disk.backup) == backup) {
        let problem = if problem.is_empty() {
            "it was cancelled"
        } else {
            problem
        };
        record_failure(
            state,
            operation.project,
            &format!("the restore has ended: {problem}"),
        );
    }
}

/// Returns a replaced disk whose time is over. One that a restore still needs expires afterwards.
pub(super) fn expired(state: &State, coursework: &Coursework) -> Option<ReplacedDisk> {
    let is_unused = |disk: &ReplacedDisk| {
        let backup = state.backups.get(&disk.backup);
        backup.is_none_or(|backup| reference::check_unused(state, backup).is_ok())
    };
    let disks = coursework.replaced_disks.iter().copied();
    let expired = disks
        .filter(|disk| clock::after_restore_grace(state, disk.kept_until()) <= state.time)
        .find(is_unused);
    expired.filter(|_| clock::unconfirmed_since(state).is_none())
}

pub(super) fn expire(state: &mut State, project: ProjectId) {
    let coursework = state.coursework.get(&project);
    if let Some(disk) = coursework.and_then(|coursework| expired(state, coursework)) {
        state.coursework.update(&project, |coursework| {
            coursework.replaced_disks.retain(|kept| *kept != disk);
            let disks = &coursework.replaced_disks;
            coursework
                .replaced_cables
                .retain(|backup, _| disks.iter().any(|kept| kept.backup == *backup));
        });
        backup::delete_unneeded_of_class(state, project);
    }
}

pub(crate) fn note(
    state: &State,
    project: ProjectId,
    replacement: Replacement,
    _: Option<InstanceId>,
) -> Note {
    let action = match replacement {
        Replacement::Template(..) => "child.reset",
        Replacement::Backup(_) => "child.undo_reset",
    };
    child::note(action, state, project)
}
