//! Restores an instance in place: its disks are refilled from backups, and it stays the same
//! instance. `plan` chooses the backups, `place` gives the instance its new placement, and
//! `recovery` starts restores when a host is lost.
//!
//! ```text
//!  checking ── the leader has read the files and chosen a host ──► filling ──► succeeded
//!      │                                                              │
//!      └──► failed: the instance is unchanged                         └──► failed
//! ```

pub mod place;
pub mod plan;
pub mod recovery;
pub mod volume;

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::{
    BackupId, InstanceId, NodeId, OperationId, PlacementEpoch, ProjectId, TimestampMs,
};

use self::plan::Plan;
use crate::billing::ledger;
use crate::cluster::event::Note;
use crate::cluster::operation::Subject;
use crate::cluster::operation::{self, Operation, Status, Work};
use crate::cluster::{problem, version};
use crate::compute::instance::admission::{self, Action, Condition};
use crate::compute::instance::{self, DesiredState, Instance, InstanceState};
use crate::identity::class::Requester;
use crate::storage::backup::{Backup, Origin};
use crate::storage::loss;
use crate::storage::volume::{Volume, of_instance as volumes_of};
use crate::{Kind, Node, Outcome, Project, Refusal, State, resource};

/// The last restore of an instance's own disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Restored {
    /// The backup may be deleted once the disk is no longer pending.
    #[n(0)]
    pub backup: BackupId,
    #[n(1)]
    pub at: TimestampMs,
    /// The guest has not run with the new disk yet, so its host may still have to fill it.
    #[n(2)]
    pub is_pending: bool,
}

/// The work of a restore operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RestoreJob {
    /// The backup of the root disk. Until the restore begins, `None` means the newest intact one.
    #[n(0)]
    pub backup: Option<BackupId>,
    /// A root disk without a backup is made again from its image.
    #[n(1)]
    pub may_rebuild: bool,
    #[n(2)]
    pub from: NodeId,
    /// The host that fills the disks. It is `None` while the backups are being checked.
    #[n(3)]
    pub to: Option<NodeId>,
    /// The instance's placement. Any other placement ends the operation.
    #[n(4)]
    pub epoch: PlacementEpoch,
    /// The instance's host was lost when the operation started.
    #[n(5)]
    pub is_recovery: bool,
    /// Nobody waits for the result, so the operation waits for room instead of failing.
    #[n(6)]
    pub is_automatic: bool,
    /// The instance's host lacked one of its disks when the operation started.
    #[cbor(n(7), skip_if = "std::ops::Not::not")]
    pub fills_missing: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct StartRestore {
    /// The proposer generates the id.
    #[n(0)]
    pub operation: OperationId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub instance: InstanceId,
    /// `None` means the newest intact backup.
    #[n(3)]
    pub backup: Option<BackupId>,
    /// See [`RestoreJob::may_rebuild`].
    #[n(4)]
    pub may_rebuild: bool,
}

impl Instance {
    /// Returns the backup from which its host may still have to fill its own disk.
    pub fn pending_backup(&self) -> Option<BackupId> {
        let pending = self.restored.filter(|restored| restored.is_pending);
        pending.map(|restored| restored.backup)
    }
}

impl Operation {
    pub fn as_restore(&self) -> Option<&RestoreJob> {
        match &self.work {
            Work::Restore(job) => Some(job),
            Work::Move(_) | Work::Backup(_) | Work::Task(_) | Work::Closure(_) => None,
        }
    }
}

impl RestoreJob {
    fn new(state: &State, instance: &Instance, may_rebuild: bool) -> Self {
        Self {
            backup: None,
            may_rebuild,
            from: instance.node,
            to: None,
            epoch: instance.epoch,
            is_recovery: recovery::is_lost(state, instance),
            is_automatic: false,
            fills_missing: !recovery::is_lost(state, instance) && loss::lacks_disk(state, instance),
        }
    }

    fn into_operation(self, state: &State, id: OperationId, instance: &Instance) -> Operation {
        let subject = Subject::Disk(Origin::Instance(instance.id));
        let subject = (instance.project, subject, &instance.name);
        Operation::new(state, id, subject, Work::Restore(self))
    }
}

/// Returns whether the instance can run only on a host that [restores](Ability::Restores).
pub fn needs_support(state: &State, instance: &Instance) -> bool {
    instance.failover.is_some()
        || instance.pending_backup().is_some()
        || volumes_of(state, instance.id).any(Volume::awaits_refill)
}

/// Refuses unless the instance's host [restores](Ability::Restores).
pub fn check_host(state: &State, instance: &Instance) -> Result<(), Refusal> {
    if state.host_can(instance.node, Ability::Restores) {
        return Ok(());
    }
    let why = "is on a host whose agent is older than 0.4.0; ask the operator to upgrade it";
    Err(Refusal::conflict(Kind::Instance, &instance.name, why))
}

/// Returns the running restore of an instance.
pub fn of_instance(state: &State, id: InstanceId) -> Option<&Operation> {
    of_disk(state, Origin::Instance(id))
}

fn of_disk(state: &State, disk: Origin) -> Option<&Operation> {
    operation::running(state)
        .find(|operation| operation.disk == disk && operation.as_restore().is_some())
}

/// Returns whether a disk is being restored, or still equals the backup that it was restored from.
pub fn is_pending(state: &State, disk: Origin) -> bool {
    let (user, awaits_data) = match disk {
        Origin::Instance(id) => {
            let instance = state.instances.get(&id);
            (
                Some(id),
                instance.and_then(Instance::pending_backup).is_some(),
            )
        }
        Origin::Volume(id) => {
            let volume = state.volumes.get(&id);
            let attachment = volume.and_then(|volume| volume.attachment.as_ref());
            let user = attachment.map(|attachment| attachment.instance);
            let is_being_restored = of_disk(state, disk).is_some();
            (
                user,
                is_being_restored || volume.is_some_and(Volume::awaits_refill),
            )
        }
    };
    awaits_data || user.is_some_and(|id| of_instance(state, id).is_some())
}

/// Makes all checks of [`StartRestore`], and returns what it would do to each disk.
pub fn check<'a>(state: &'a State, command: &StartRestore) -> Result<Plan<'a>, Refusal> {
    check_for(state, command, Requester::Project)
}

fn check_for<'a>(
    state: &'a State,
    command: &StartRestore,
    requester: Requester,
) -> Result<Plan<'a>, Refusal> {
    let instance = instance::living(state, command.project, command.instance)?;
    let refuse = |why: String| Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    let is_lost = recovery::is_lost(state, instance);
    // The moves and copies of a lost instance are about to fail.
    let ignored: &[Condition] = match is_lost {
        true => &[Condition::Moving, Condition::Copying],
        false => &[],
    };
    admission::check_ignoring(state, instance, Action::Restore, ignored)?;
    if !is_lost {
        let host = resource::get::<Node>(state, &instance.node)?;
        if !host.reachable || host.trust.gone {
            return refuse(
                "is on a host that does not answer; wait for it, or ask the operator to run \
                 `cloudctl node recover`"
                    .to_owned(),
            );
        }
        // The protection is for the data, and a missing disk has none.
        let replaces_data = command.backup.is_some() || !loss::lacks_disk(state, instance);
        if replaces_data && requester == Requester::Project {
            instance::update::check_unprotected(instance)?;
        }
        check_host(state, instance)?;
        instance::rebuild::check_host_works(state, instance)?;
    }
    match requester {
        Requester::Project => operation::check_new(state, command.project, command.operation)?,
        Requester::Class => resource::check_id::<Operation>(state, &command.operation)?,
    }
    ledger::check_room(state, command.project)?;
    let plan = plan::for_instance(state, instance, command.backup, command.may_rebuild)?;
    plan.check(state)?;
    Ok(plan)
}

/// Returns the running backups of the instance's own disk and of its volumes.
pub(crate) fn running_backups<'a>(
    state: &'a State,
    instance: &Instance,
) -> impl Iterator<Item = &'a Operation> + use<'a> {
    let volumes = volumes_of(state, instance.id).map(|volume| Origin::Volume(volume.id));
    let disks: Vec<Origin> = volumes.chain([Origin::Instance(instance.id)]).collect();
    operation::running(state)
        .filter(move |operation| operation.as_backup().is_some() && disks.contains(&operation.disk))
}

pub(crate) fn start(state: &mut State, command: &StartRestore) -> Result<Outcome, Refusal> {
    start_for(state, command, Requester::Project)
}

/// Creates the operation. The instance stays unchanged until the leader has checked the backups.
pub(crate) fn start_for(
    state: &mut State,
    command: &StartRestore,
    requester: Requester,
) -> Result<Outcome, Refusal> {
    let plan = check_for(state, command, requester)?;
    let instance = plan.instance;
    let mut job = RestoreJob::new(state, instance, command.may_rebuild);
    // Only a recovery may fall back to an older backup, because it has no current data to lose.
    job.backup = match job.is_recovery || job.fills_missing {
        true => command.backup,
        false => command.backup.or(plan.root_backup().map(|root| root.id)),
    };
    let mut restore = job.into_operation(state, command.operation, instance);
    // A lab has more servers than its project may have operations.
    restore.by_operator = requester == Requester::Class;

    // A scheduled backup would copy the data that is being discarded, and expire an older one.
    for backup in Vec::from_iter(running_backups(state, instance).cloned()) {
        operation::abort(
            state,
            backup,
            Status::Cancelled,
            "its disk is being restored",
        );
    }
    operation::store(state, restore);
    Ok(Outcome::Made(command.operation.0))
}

/// Returns a restore that has not begun yet.
fn checking(state: &State, id: OperationId) -> Result<(&Operation, RestoreJob), Refusal> {
    let operation = resource::get::<Operation>(state, &id)?;
    match operation.as_restore() {
        Some(job) if operation.is_running() && job.to.is_none() => Ok((operation, *job)),
        _ => Err(resource::absent::<Operation>(&id)),
    }
}

/// Returns what a restore that has not begun would do now, or why it cannot.
pub fn current_plan(state: &State, id: OperationId) -> Result<Plan<'_>, Refusal> {
    let (operation, job) = checking(state, id)?;
    let instance = operation.instance().and_then(|id| state.instances.get(&id));
    let instance = instance.ok_or_else(|| resource::absent::<Operation>(&id))?;
    if let Some(why) = obstacle(state, instance, &job) {
        return Err(Refusal::blocked(Kind::Operation, id, why));
    }
    let plan = plan::for_instance(state, instance, job.backup, job.may_rebuild)?;
    plan.check(state)?;
    Ok(plan)
}

/// Returns the backups that a restore that has not begun would use now, or why it cannot begin.
pub fn planned_backups(state: &State, id: OperationId) -> Result<Vec<&Backup>, Refusal> {
    let (operation, _) = checking(state, id)?;
    match operation.disk {
        Origin::Instance(_) => Ok(current_plan(state, id)?.backups().collect()),
        Origin::Volume(_) => Ok(vec![volume::current_plan(state, id)?.backup]),
    }
}

/// Records how much of the backups the leader has checked.
pub(crate) fn progress(
    state: &mut State,
    id: OperationId,
    done_bytes: u64,
    total_bytes: u64,
) -> Result<Outcome, Refusal> {
    let mut operation = checking(state, id)?.0.clone();
    operation.done_bytes = done_bytes.min(total_bytes);
    operation.total_bytes = total_bytes;
    operation::store(state, operation);
    Ok(Outcome::Done)
}

/// Returns why a running restore cannot go on, or `None` if it can.
fn obstacle(state: &State, instance: &Instance, job: &RestoreJob) -> Option<&'static str> {
    let host = state.nodes.get(&instance.node);
    if instance.desired == DesiredState::Deleted {
        Some("the instance was deleted")
    } else if instance.epoch != job.epoch {
        Some("the instance got another disk or host meanwhile")
    } else if job.is_recovery && job.to.is_none() {
        let has_returned =
            !recovery::is_lost(state, instance) && !loss::lacks_disk(state, instance);
        has_returned.then_some("its host has returned, so it keeps its disks")
    } else if job.fills_missing && job.to.is_none() {
        // The agent of a host whose directory was just accepted has yet to register.
        let is_back = !loss::lacks_disk(state, instance);
        is_back.then_some("its disks are back, so it keeps them")
    } else {
        let answers = host.is_some_and(|host| host.reachable && !host.trust.gone);
        (!answers).then_some("its host does not answer")
    }
}

/// Ends the restore of a disk if a host's report has just completed it. Before cluster version 4,
/// only a tick does that.
pub(crate) fn end_if_complete(state: &mut State, disk: Origin) {
    let is_complete = |operation: &&Operation| {
        let job = operation.as_restore();
        job.and_then(|job| result(state, operation, job)) == Some(Ok(()))
    };
    if version::current(state) >= version::V4
        && let Some(operation) = of_disk(state, disk).filter(is_complete)
    {
        operation::end(state, operation.clone(), Status::Succeeded, "");
    }
}

/// Returns how a running restore ends now, or `None` if it goes on.
pub(crate) fn result(
    state: &State,
    operation: &Operation,
    job: &RestoreJob,
) -> Option<Result<(), String>> {
    if let Origin::Volume(id) = operation.disk {
        return volume::result(state, id, job);
    }
    let Some(instance) = operation.instance().and_then(|id| state.instances.get(&id)) else {
        return Some(Err("the instance was deleted".to_owned()));
    };
    if let Some(why) = obstacle(state, instance, job) {
        return Some(Err(why.to_owned()));
    }
    // A restore whose backups are still being checked goes on.
    job.to?;
    let unfilled = || volumes_of(state, instance.id).filter(|disk| disk.awaits_refill());
    // This tick gives such a volume up, and it may be detached before the next one.
    let is_late = |volume: &&Volume| {
        let attachment = volume.attachment.as_ref();
        attachment.is_some_and(|attachment| attachment.deadline <= state.time)
    };
    if let Some(volume) = unfilled().find(is_late) {
        let problem = match volume.problem.as_str() {
            "" => "its host did not fill it in time",
            problem => problem,
        };
        return Some(Err(format!("volume `{}`: {problem}", volume.name)));
    }
    match instance.state {
        InstanceState::Failed => Some(Err(instance.reason.clone())),
        // A start that waits for room is like a stop, and may have to move before it can run.
        InstanceState::Pending
            if instance.awaits_start()
                && instance.applied_generation >= instance.generation
                && unfilled().next().is_none() =>
        {
            Some(Ok(()))
        }
        InstanceState::Running | InstanceState::Stopped if unfilled().next().is_none() => {
            Some(Ok(()))
        }
        _ => None,
    }
}

/// Tells the project if an operation that has just succeeded has recovered its instance.
pub(crate) fn report_recovery(state: &mut State, operation: &Operation) {
    let after_loss = |job: &&RestoreJob| job.is_recovery || job.fills_missing;
    let Some(job) = operation.as_restore().filter(after_loss) else {
        return;
    };
    let backup = job.backup.and_then(|id| state.backups.get(&id));
    let source = match backup {
        Some(backup) => format!("its backup of {}", nube_billing::rfc3339(backup.created_at)),
        None => "its image, or with the disks that it still had".to_owned(),
    };
    let mut cause = match job.is_recovery {
        true => format!("its host was lost, so it was restored on another from {source}"),
        false => format!("a disk was missing on its host, so it was restored from {source}"),
    };
    if version::current(state) >= version::V4 {
        if let Some(Backup { name, .. }) = backup {
            cause += &format!("; that backup is kept until `cloudctl backup acknowledge {name}`");
        }
        if job.is_automatic {
            let project = resource::name_of::<Project>(state, &operation.project);
            let name = format!("restore of {project}/{}", operation.name);
            problem::record_incident_for(state, None, name, cause.clone());
        }
    }
    problem::record_loss(state, operation.project, "restore", &operation.name, cause);
    if let Some(backup) = job.backup {
        crate::identity::class::reset::note_recovery(state, operation, backup);
    }
}

pub(crate) fn note_start(state: &State, command: &StartRestore) -> Note {
    let source = command.backup.map_or("its newest backup", |id| {
        resource::name_of::<Backup>(state, &id)
    });
    Note::of_instance("instance.restore", state, command.project, command.instance)
        .detail(format!("from {source}"))
}
