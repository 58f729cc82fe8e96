//! The leader's loop for backups: it starts those that are due, and carries out the running ones.
//! A new leader starts each of them again from the copy of the disk.

mod transfer;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use nube_state::cluster::operation;
use nube_state::cluster::operation::moves::{self, Step};
use nube_state::storage::backup::job::{self};
use nube_state::storage::backup::{Origin, schedule};
use nube_state::{Command, Operation, State};
use nube_types::{OperationId, ProjectId, Rotation};
use tokio_util::task::AbortOnDropHandle;

use super::{leading_term, propose};
use crate::context::SharedContext;
use crate::loops;

const EVERY: Duration = Duration::from_millis(50);
/// There is one slot per host, within this range, because all data passes through the leader.
const SLOTS: RangeInclusive<usize> = 4..=32;
/// Further slots for projects that have none.
const SLOTS_SPARE: usize = 4;

/// Starts the schedules that are due, one for each project. No I/O.
pub fn due(state: &State, mut new_id: impl FnMut() -> OperationId) -> Vec<Command> {
    let mut due: Vec<_> = schedule::due(state).collect();
    due.sort_by_key(|schedule| (schedule.project, schedule.next_at));
    due.dedup_by_key(|schedule| schedule.project);
    let start =
        |schedule: &schedule::BackupSchedule| Command::RunBackupSchedule(schedule.origin, new_id());
    due.into_iter().map(start).collect()
}

/// Whether the operation is a backup that may run now. It waits while one of its disks is being
/// moved. A backup that is part of another one does not run by itself.
pub fn can_run(state: &State, operation: &Operation) -> bool {
    let is_not_moving = |part: &Operation| {
        let moving = match part.disk {
            Origin::Instance(id) => moves::of_instance(state, id),
            Origin::Volume(id) => moves::of_volume(state, id),
        };
        let step = moving
            .and_then(Operation::as_move)
            .map(|migration| migration.step);
        step.is_none_or(|step| step == Step::Queued)
    };
    operation
        .as_backup()
        .is_some_and(|job| job.part_of.is_none())
        && job::together(state, operation)
            .into_iter()
            .all(is_not_moving)
}

/// The waiting backup that gets a slot now. Projects take turns, each with its oldest first.
fn next<'a>(
    runnable: &[&'a Operation],
    has_slot: impl Fn(&Operation) -> bool,
    slots: usize,
    turns: &mut Rotation<ProjectId>,
) -> Option<&'a Operation> {
    let (busy, waiting): (Vec<&Operation>, Vec<_>) =
        runnable.iter().partition(|operation| has_slot(operation));
    let slots_held = |operation: &Operation| {
        busy.iter()
            .filter(|other| other.project == operation.project)
            .count()
    };
    let rank = |operation: &&Operation| {
        (
            turns.rank(&operation.project, slots_held(operation)),
            operation.created_at,
        )
    };
    let next = waiting.into_iter().min_by_key(rank)?;
    let spare = if slots_held(next) == 0 {
        SLOTS_SPARE
    } else {
        0
    };
    (busy.len() < slots + spare).then(|| {
        turns.serve(next.project);
        next
    })
}

pub async fn run(context: SharedContext) {
    let mut tasks = BTreeMap::<OperationId, AbortOnDropHandle<()>>::new();
    let mut turns = Rotation::default();
    let mut planned_index = 0;
    loop {
        tokio::time::sleep(EVERY).await;
        let Some(term) = leading_term(&context) else {
            tasks.clear();
            continue;
        };
        // The leader's tick changes the index every second.
        let state = context.views.now();
        if std::mem::replace(&mut planned_index, state.index) == state.index {
            continue;
        }
        let runnable: Vec<_> = operation::running(&state)
            .filter(|operation| can_run(&state, operation))
            .collect();
        tasks.retain(|id, task| {
            !task.is_finished() && runnable.iter().any(|operation| operation.id == *id)
        });
        let slots = state.hosts().take(*SLOTS.end()).count().max(*SLOTS.start());
        while let Some(operation) = next(
            &runnable,
            |operation| tasks.contains_key(&operation.id),
            slots,
            &mut turns,
        ) {
            let task = tokio::spawn(loops::inherit(transfer::carry_out(
                Arc::clone(&context),
                term,
                operation.clone(),
            )));
            tasks.insert(operation.id, AbortOnDropHandle::new(task));
        }
        for command in due(&state, || OperationId(rand::random())) {
            // A failure is logged, and the next round plans again.
            propose(&context, term, command).await.ok();
        }
    }
}

#[cfg(test)]
mod test {
    use nube_state::cluster::operation::{Status, Work};
    use nube_state::storage::backup::job::BackupJob;
    use nube_types::{InstanceId, Mib};
    use nube_types::{Name, TimestampMs};

    use super::*;

    fn backup(project: u64, id: u64) -> Operation {
        let name = Name::new("disk").expect("a name");
        Operation {
            id: OperationId(id),
            project: ProjectId(project),
            disk: Origin::Instance(InstanceId(id)),
            name: name.clone(),
            work: Work::Backup(BackupJob {
                name,
                is_scheduled: false,
                purpose: None,
                files: None,
                reserved: Mib(0),
                setup: None,
                part_of: None,
                reads_all: false,
            }),
            status: Status::Running,
            problem: String::new(),
            done_bytes: 0,
            total_bytes: 0,
            by_operator: false,
            created_at: TimestampMs(id),
            deadline: TimestampMs(u64::MAX),
            ended_at: None,
            revision: id,
        }
    }

    #[test]
    fn g10_sixteen_backups_of_one_project_do_not_delay_another_project() {
        let greedy = (1..=16).map(|id| backup(1, id));
        let operations: Vec<_> = greedy.chain([backup(2, 17), backup(2, 18)]).collect();
        let (mut running, mut turns) = (Vec::new(), Rotation::default());
        let mut fill = |runnable: &[Operation]| {
            let runnable = Vec::from_iter(runnable);
            while let Some(started) = next(
                &runnable,
                |operation| running.contains(&operation.id.0),
                4,
                &mut turns,
            ) {
                running.push(started.id.0);
            }
            running.clone()
        };
        assert_eq!(fill(&operations[..16]), [1, 2, 3, 4]);
        assert_eq!(fill(&operations), [1, 2, 3, 4, 17], "a spare slot");
        assert_eq!(
            fill(&operations[2..]),
            [1, 2, 3, 4, 17, 18],
            "it holds fewer"
        );
    }
}
