//! Operations: work that outlives its request. Each has progress and a deadline, and most can be
//! cancelled. `moves`, `task`, `backup::job`, `restore` and `project::closure` define the work.

pub mod moves;
pub mod task;

use minicbor::{Decode, Encode};
use nube_types::limits::OPERATIONS_PER_PROJECT_MAX;
use nube_types::{InstanceId, Name, OperationId, ProjectId, TimestampMs, VolumeId};

use self::moves::{Move, Step};
use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::identity::project::ProjectUse;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reference::{OnDelete, Reference};
use crate::resource::{self, owned_resource};
use crate::state::{Derived, State};
use crate::storage::backup::Origin;
use crate::storage::backup::job::{self, BackupJob};
use crate::storage::restore;
use crate::storage::volume;

const DEADLINE_MS: u64 = 24 * 3600 * 1000;
const KEPT_MS: u64 = 24 * 3600 * 1000;
/// Beyond this number of ended operations, the oldest are dropped early.
const KEPT_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Status {
    #[n(0)]
    Running,
    #[n(1)]
    Succeeded,
    #[n(2)]
    Failed,
    #[n(3)]
    Cancelled,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Work {
    #[n(0)]
    Move(#[n(0)] Move),
    #[n(1)]
    Backup(#[n(0)] BackupJob),
    #[n(2)]
    Task(#[n(0)] task::Task),
    #[n(3)]
    Restore(#[n(0)] restore::RestoreJob),
    #[n(4)]
    Closure(#[n(0)] crate::identity::project::closure::Closure),
}

/// What an operation works on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    Disk(Origin),
    /// An image that does not exist yet.
    Import,
    Project(ProjectId),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Operation {
    #[n(0)]
    pub id: OperationId,
    #[n(1)]
    pub project: ProjectId,
    /// The disk of a move, a backup, a restore or a copy. Other work stores a volume id that no
    /// volume has, so code that sees all kinds of work uses [`Operation::subject`].
    #[n(2)]
    pub disk: Origin,
    /// The subject's name at the start.
    #[n(3)]
    pub name: Name,
    #[n(4)]
    pub work: Work,
    #[n(5)]
    pub status: Status,
    #[n(6)]
    pub problem: String,
    #[n(7)]
    pub done_bytes: u64,
    #[n(8)]
    pub total_bytes: u64,
    /// Only a caller with a role in the cluster may cancel it.
    #[n(9)]
    pub by_operator: bool,
    #[n(10)]
    pub created_at: TimestampMs,
    #[n(11)]
    pub deadline: TimestampMs,
    #[n(12)]
    pub ended_at: Option<TimestampMs>,
    /// Log index of the last change.
    #[n(13)]
    pub revision: u64,
}

owned_resource!(Operation, OperationId, takes: takes, refers: references);

fn references(operation: &Operation) -> Vec<Reference> {
    let Subject::Disk(disk) = operation.subject() else {
        return Vec::new();
    };
    // A delete aborts a move or a scheduled backup, which nobody is waiting for.
    let is_awaited =
        operation.is_running() && operation.as_backup().is_some_and(|job| !job.is_scheduled);
    let on_delete = match is_awaited {
        true => OnDelete::Guards,
        false => OnDelete::Outlives,
    };
    vec![on_delete.reference_to(disk.kind(), disk.digits())]
}

/// A backup's files count towards the quota from before their upload.
fn takes(operation: &Operation) -> Option<ProjectUse> {
    let job = operation.as_backup().filter(|_| operation.is_running())?;
    let counted = if job.purpose.is_some() {
        nube_types::Mib(0)
    } else {
        job.reserved
    };
    Some(ProjectUse::disk(counted))
}

impl Operation {
    pub(crate) fn new(
        state: &State,
        id: OperationId,
        (project, subject, name): (ProjectId, Subject, &Name),
        work: Work,
    ) -> Self {
        let disk = match subject {
            Subject::Disk(disk) => disk,
            Subject::Import | Subject::Project(_) => Origin::Volume(VolumeId(id.0)),
        };
        Self {
            id,
            project,
            disk,
            name: name.clone(),
            work,
            status: Status::Running,
            problem: String::new(),
            done_bytes: 0,
            total_bytes: 0,
            by_operator: false,
            created_at: state.time,
            deadline: TimestampMs(state.time.0.saturating_add(DEADLINE_MS)),
            ended_at: None,
            revision: state.index,
        }
    }

    pub fn subject(&self) -> Subject {
        match self.work {
            Work::Closure(_) => Subject::Project(self.project),
            Work::Task(task) if task.kind == task::TaskKind::Import => Subject::Import,
            Work::Move(_) | Work::Backup(_) | Work::Restore(_) | Work::Task(_) => {
                Subject::Disk(self.disk)
            }
        }
    }

    pub fn is_running(&self) -> bool {
        self.status == Status::Running
    }

    pub fn instance(&self) -> Option<InstanceId> {
        match self.disk {
            Origin::Instance(id) => Some(id),
            Origin::Volume(_) => None,
        }
    }

    pub fn as_move(&self) -> Option<&Move> {
        match &self.work {
            Work::Move(work) => Some(work),
            Work::Backup(_) | Work::Task(_) | Work::Restore(_) | Work::Closure(_) => None,
        }
    }

    pub fn as_backup(&self) -> Option<&BackupJob> {
        match &self.work {
            Work::Backup(job) => Some(job),
            Work::Move(_) | Work::Task(_) | Work::Restore(_) | Work::Closure(_) => None,
        }
    }

    /// Returns the end of a refusal that this move causes.
    pub(crate) fn advice(&self) -> String {
        let id = self.id;
        format!("is being moved; wait, or run `cloudctl operation cancel {id}`")
    }

    /// Returns whether it is running, or is a move that a host still has to finish or clean up.
    fn is_open(&self) -> bool {
        self.is_running()
            || self
                .as_move()
                .is_some_and(|work| work.source_owes || work.target_owes)
    }
}

impl Derived {
    pub(crate) fn index_operation(&mut self, operation: &Operation, is_present: bool) {
        let index = &mut self.storage;
        let id = operation.id;
        let is_open = operation.is_open();
        let closed = operation.ended_at.filter(|_| !is_open).zip(Some(id));
        volume::mark(
            &mut index.open_operations,
            is_open.then_some(id),
            is_present,
        );
        volume::mark(&mut index.closed_operations, closed, is_present);
        if let Some((node, reserved)) = operation.as_move().and_then(Move::reservation) {
            self.count(node, reserved, is_present);
        }
    }
}

/// Returns the operations that are running or wait for a host's cleanup, in id order.
pub fn open(state: &State) -> impl Iterator<Item = &Operation> {
    let ids = state.derived.storage.open_operations.iter();
    ids.filter_map(|id| state.operations.get(id))
}

pub fn running(state: &State) -> impl Iterator<Item = &Operation> {
    open(state).filter(|operation| operation.is_running())
}

/// Returns the ids from `first` on that no operation has.
pub(crate) fn free_ids(state: &State, first: OperationId) -> impl Iterator<Item = OperationId> {
    let ids = (0..).map(move |offset| OperationId(first.0.wrapping_add(offset)));
    ids.filter(|id| state.operations.get(id).is_none())
}

pub(crate) fn check_new(state: &State, project: ProjectId, id: OperationId) -> Result<(), Refusal> {
    resource::check_id::<Operation>(state, &id)?;
    let of_tenant =
        running(state).filter(|operation| operation.project == project && !operation.by_operator);
    let limit_name = "running operations in a project";
    resource::check_room(limit_name, of_tenant.count(), OPERATIONS_PER_PROJECT_MAX)
}

/// Stores an operation and updates the indexes. All changes to operations go through here.
pub(crate) fn store(state: &mut State, mut operation: Operation) {
    let before = state.operations.get(&operation.id).cloned();
    if let Some(before) = &before {
        state.derived.index_operation(before, false);
    }
    state.derived.index_operation(&operation, true);
    let instance = operation.instance().and_then(|id| state.instances.get(&id));
    if let Some(network) = instance.map(|instance| instance.network)
        && before.as_ref().and_then(moves::target) != moves::target(&operation)
    {
        // Its hosts learn the target's WireGuard key now, which shortens the downtime.
        crate::network::network::touch(state, network);
    }
    // The hosts of a move that has begun receive each change of its work.
    let is_changed = before.is_none_or(|before| before.work != operation.work);
    if let Some(work) = operation
        .as_move()
        .filter(|work| is_changed && work.step != Step::Queued)
    {
        for node in [Some(work.from), work.to].into_iter().flatten() {
            volume::notify_host(state, node);
            crate::change_log::notify_node(state, node, operation.instance());
        }
    }
    operation.revision = state.index;
    state.operations.put(operation);
}

/// Records the result. The caller has made the changes that belong to it.
pub(crate) fn end(state: &mut State, mut operation: Operation, status: Status, problem: &str) {
    let action = match status {
        Status::Running | Status::Succeeded => "operation.succeeded",
        Status::Failed => "operation.failed",
        Status::Cancelled => "operation.cancelled",
    };
    let note = Note::new(action, Kind::Operation, operation.id, &operation.name);
    state
        .notes
        .push(note.in_project(operation.project).detail(problem));
    crate::cluster::maintenance::report_restart(state, &operation);
    if status == Status::Succeeded {
        operation.done_bytes = operation.total_bytes;
        restore::report_recovery(state, &operation);
    }
    operation.status = status;
    operation.problem = bounded(problem);
    operation.ended_at = Some(state.time);
    store(state, operation);
}

/// Ends a running operation without its effect.
pub(crate) fn abort(state: &mut State, operation: Operation, status: Status, problem: &str) {
    match operation.work {
        Work::Move(_) => moves::abort(state, operation, status, problem),
        Work::Backup(_) => job::abort(state, &operation, status, problem),
        Work::Restore(_) => {
            crate::identity::class::reset::note_aborted_restore(state, &operation, problem);
            if status == Status::Failed {
                restore::recovery::report_failure(state, &operation, problem);
            }
            end(state, operation, status, problem);
        }
        Work::Task(_) | Work::Closure(_) => end(state, operation, status, problem),
    }
}

pub(crate) fn cancel(
    state: &mut State,
    project: ProjectId,
    id: OperationId,
) -> Result<Outcome, Refusal> {
    let operation = resource::owned::<Operation>(state, project, &id)?.clone();
    if operation.is_running() {
        if operation
            .as_move()
            .is_some_and(|work| work.step == Step::Switched)
        {
            let why = "belongs to its new host already; move it back afterwards";
            return Err(Refusal::conflict(
                operation.disk.kind(),
                &operation.name,
                why,
            ));
        }
        if operation.as_restore().is_some_and(|job| job.to.is_some()) {
            let why = "is getting its restored disks already; wait for the operation";
            return Err(Refusal::conflict(
                operation.disk.kind(),
                &operation.name,
                why,
            ));
        }
        if matches!(operation.work, Work::Closure(_)) {
            let why = "is losing its contents already, which cannot be undone";
            return Err(Refusal::conflict(Kind::Project, &operation.name, why));
        }
        abort(state, operation, Status::Cancelled, "");
    }
    Ok(Outcome::Made(id.0))
}

/// Fails an operation that the leader cannot carry out.
pub(crate) fn fail(
    state: &mut State,
    id: OperationId,
    problem: String,
) -> Result<Outcome, Refusal> {
    let operation = resource::get::<Operation>(state, &id)?.clone();
    // A leader's decision to fail a queued move may arrive after the move has begun.
    if operation.is_running()
        && operation
            .as_move()
            .is_none_or(|work| work.step == Step::Queued)
        && operation.as_restore().is_none_or(|job| job.to.is_none())
    {
        abort(state, operation, Status::Failed, &problem);
    }
    Ok(Outcome::Done)
}

/// Aborts the operations that cannot go on, and drops those that ended long ago.
pub(crate) fn advance(state: &mut State) {
    // Ending one may end another, so each is read when its turn comes.
    for id in state.derived.storage.open_operations.clone() {
        let Some(operation) = state
            .operations
            .get(&id)
            .filter(|operation| operation.is_running())
        else {
            continue;
        };
        let problem = match &operation.work {
            // A closure's last step says what is left at its deadline.
            Work::Closure(_) => None,
            _ if operation.deadline <= state.time => Some("it did not finish in time"),
            Work::Move(work) => moves::obstacle(state, work),
            Work::Backup(_) => job::obstacle(state, operation),
            Work::Task(task) => task::obstacle(state, task),
            Work::Restore(job) => {
                match restore::result(state, operation, job) {
                    Some(Ok(())) => end(state, operation.clone(), Status::Succeeded, ""),
                    Some(Err(problem)) => abort(state, operation.clone(), Status::Failed, &problem),
                    None => {}
                }
                continue;
            }
        };
        if let Some(problem) = problem {
            abort(state, operation.clone(), Status::Failed, problem);
        }
    }
    // The ended operations are dropped oldest first.
    while let Some((at, id)) = state.derived.storage.closed_operations.get_min().copied() {
        let closed = &mut state.derived.storage.closed_operations;
        if closed.len() <= KEPT_MAX && state.time.since_ms(at) < KEPT_MS {
            break;
        }
        closed.remove(&(at, id));
        state.operations.remove(&id);
    }
}

pub(crate) fn note_cancel(state: &State, project: ProjectId, id: OperationId) -> Note {
    Note::about::<Operation>("operation.cancel", state, &id).in_project(project)
}
