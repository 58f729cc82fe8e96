//! Restores one volume in place. No guest may be using it. A detached volume gets its new contents
//! when it is next attached.

use minicbor::{Decode, Encode};
use nube_types::{BackupId, NodeId, OperationId, PlacementEpoch, ProjectId, VolumeId};

use super::place::BeginRestore;
use super::{RestoreJob, plan, recovery};
use crate::billing::ledger;
use crate::cluster::event::Note;
use crate::cluster::operation::Subject;
use crate::cluster::operation::{self, Operation, Work};
use crate::compute::instance::{self, DesiredState, InstanceState};
use crate::storage::backup::{Backup, Origin, schedule};
use crate::storage::volume::{self, Phase, Volume, refill};
use crate::storage::{loss, stray};
use crate::{Kind, Outcome, Refusal, State, resource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct StartVolumeRestore {
    /// The proposer generates the id.
    #[n(0)]
    pub operation: OperationId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub volume: VolumeId,
    /// `None` means the newest intact backup.
    #[n(3)]
    pub backup: Option<BackupId>,
}

pub struct Plan<'a> {
    pub volume: &'a Volume,
    pub backup: &'a Backup,
}

/// Refuses while the volume's instance may write to it, or has to be restored itself.
fn check_user(state: &State, volume: &Volume) -> Result<(), Refusal> {
    let attachment = volume.last_attachment();
    let user = attachment.and_then(|attachment| state.instances.get(&attachment.instance));
    let Some(user) = user.filter(|user| user.desired != DesiredState::Deleted) else {
        return Ok(());
    };
    let name = &user.name;
    let is_off = user.desired == DesiredState::Stopped
        && (user.state == InstanceState::Stopped || loss::lacks_disk(state, user));
    let answers = state
        .nodes
        .get(&user.node)
        .is_some_and(|host| host.reachable);
    let why = if volume.is_root() || recovery::is_lost(state, user) {
        format!("is restored with its instance; use `cloudctl restore {name}`")
    } else if !is_off {
        format!("is in use; first run `cloudctl stop {name}`, or detach it")
    } else if !answers {
        "is on a host that does not answer; wait for it".to_owned()
    } else if volume.phase() != Some(Phase::Attached)
        || super::of_instance(state, user.id).is_some()
    {
        "is being attached, detached or restored; try again shortly".to_owned()
    } else if volume.is_missing {
        return Ok(());
    } else {
        return instance::update::check_unprotected(user);
    };
    Err(volume.conflict(why))
}

fn plan_for(
    state: &State,
    (project, id): (ProjectId, VolumeId),
    chosen: Option<BackupId>,
) -> Result<Plan<'_>, Refusal> {
    let volume = volume::change::idle(state, project, id)?;
    let origin = Origin::Volume(id);
    check_user(state, volume)?;
    stray::check_none(state, origin)?;
    let name = &volume.name;
    let backup = match chosen {
        Some(chosen) => resource::owned::<Backup>(state, project, &chosen)?,
        None => plan::newest_of_volume(state, volume, None)
            .ok_or_else(|| volume.conflict("has no intact backup"))?,
    };
    // A displaced disk's volume is the way back to the data that a lost host had.
    let is_of_copy = || match backup.origin {
        Origin::Volume(copy) => {
            let displaced = state.volumes.get(&copy).and_then(|copy| copy.displaced);
            displaced.is_some_and(|from| from.disk == origin)
        }
        Origin::Instance(_) => false,
    };
    let why = if backup.origin != origin && !is_of_copy() {
        let other = &backup.origin_name;
        format!("is of `{other}`; see `cloudctl backup list --volume {name}`")
    } else if backup.is_damaged {
        format!("is damaged; choose another from `cloudctl backup list --volume {name}`")
    } else if backup.size > volume.size {
        format!(
            "needs {}; grow `{name}` with `cloudctl volume resize`",
            backup.size
        )
    } else {
        return Ok(Plan { volume, backup });
    };
    Err(Refusal::conflict(Kind::Backup, &backup.name, why))
}

/// Creates the operation. The volume stays unchanged until the leader has checked the backup.
pub(crate) fn start(state: &mut State, command: &StartVolumeRestore) -> Result<Outcome, Refusal> {
    let Plan { volume, backup } =
        plan_for(state, (command.project, command.volume), command.backup)?;
    let origin = Origin::Volume(volume.id);
    if let Some(other) = operation::running(state).find(|other| other.disk == origin) {
        return Err(volume.conflict(format!("is busy; wait for operation {}", other.id)));
    }
    operation::check_new(state, command.project, command.operation)?;
    ledger::check_room(state, command.project)?;
    let job = RestoreJob {
        backup: Some(backup.id),
        may_rebuild: false,
        from: volume.node.unwrap_or(NodeId(0)),
        to: None,
        epoch: PlacementEpoch(0),
        is_recovery: false,
        is_automatic: false,
        fills_missing: volume.has_lost_data(),
    };
    let subject = (volume.project, Subject::Disk(origin), &volume.name);
    let restore = Operation::new(state, command.operation, subject, Work::Restore(job));
    operation::store(state, restore);
    Ok(Outcome::Made(command.operation.0))
}

/// Returns what a volume's restore that has not begun would do now, or why it cannot.
pub fn current_plan(state: &State, id: OperationId) -> Result<Plan<'_>, Refusal> {
    let (operation, job) = super::checking(state, id)?;
    let Origin::Volume(volume) = operation.disk else {
        return Err(resource::absent::<Operation>(&id));
    };
    let plan = plan_for(state, (operation.project, volume), job.backup)?;
    match job.fills_missing && !plan.volume.has_lost_data() {
        true => Err(plan.volume.conflict("has its data again, and keeps it")),
        false => Ok(plan),
    }
}

pub(super) fn begin(state: &mut State, command: &BeginRestore) -> Result<Outcome, Refusal> {
    // The plan refers to this view, which does not see the changes below.
    let before = state.clone();
    let Plan { volume, backup } = current_plan(&before, command.operation)?;
    if !command.checked.contains(&backup.id) {
        return Err(Refusal::invalid("checked", "the backup was not checked"));
    }
    let (operation, mut job) = super::checking(&before, command.operation)?;
    let user = volume.user(&before).map(|attachment| attachment.instance);
    refill_alone(state, volume, backup, user.and(volume.node));
    if let Some(user) = user.filter(|_| volume.is_missing) {
        loss::resume(state, user);
    }
    job.to = Some(job.from);
    let operation = Operation {
        work: Work::Restore(job),
        ..operation.clone()
    };
    match user {
        Some(_) => operation::store(state, operation),
        // It is filled at its next attachment, whose move would wait for this operation.
        None => operation::end(state, operation, operation::Status::Succeeded, ""),
    }
    Ok(Outcome::Done)
}

/// Refills a volume by itself, on `node` or else at its next attachment, and records the event.
pub(super) fn refill_alone(
    state: &mut State,
    volume: &Volume,
    backup: &Backup,
    node: Option<NodeId>,
) {
    let detail = format!("from backup {}", backup.name);
    let note = Note::new("volume.restored", Kind::Volume, volume.id, &volume.name);
    state
        .notes
        .push(note.in_project(volume.project).detail(detail));
    refill::from_backup(state, volume.clone(), backup, node);
    if volume.has_lost_data() {
        crate::storage::backup::pin(state, backup.id);
        schedule::resume(state, Origin::Volume(volume.id));
    }
}

/// Returns how a running restore ends now, or `None` if it goes on.
pub(super) fn result(state: &State, id: VolumeId, job: &RestoreJob) -> Option<Result<(), String>> {
    let Some(volume) = state.volumes.get(&id) else {
        return Some(Err("the volume was deleted".to_owned()));
    };
    job.to?;
    // A volume that was detached meanwhile is filled at its next attachment.
    let is_filled_later = volume.attachment.is_none() && volume.abandoned.is_empty();
    if !volume.awaits_refill() || is_filled_later {
        return Some(Ok(()));
    }
    (!volume.abandoned.is_empty()).then(|| Err(volume.abandoned.clone()))
}

pub(crate) fn note_start(state: &State, command: &StartVolumeRestore) -> Note {
    let source = command.backup.map_or("its newest backup", |id| {
        resource::name_of::<Backup>(state, &id)
    });
    Note::about::<Volume>("volume.restore", state, &command.volume)
        .in_project(command.project)
        .detail(format!("from {source}"))
}
