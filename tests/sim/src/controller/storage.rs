//! The leader's loops for room, moves and backups, using the real plans. Disks have no data here, so the
//! files of a backup are random, and it takes one step in each round.

use std::borrow::Cow;

use nube_controller::reconcile::{backups, moves, room};
use nube_scheduler::Request;
use nube_state::cluster::{operation, version};
use nube_state::storage::backup::job::{self, Files};
use nube_state::storage::backup::{self, Origin};
use nube_state::{Blob, Command, DiskUse, Operation, State, apply};
use nube_types::queue::Rotation;
use nube_types::{NodeId, OperationId};
use rand::Rng;
use rand::rngs::StdRng;

use crate::checker::fail;
use crate::world::World;

/// Simulated hosts are alike, and report no problems.
struct Alike;

/// The real loop plans again after each entry, and so makes several grants between two rounds.
const ROOM_COMMANDS_MAX: usize = 4;

impl moves::Facts for Alike {
    fn processor(&self, _: NodeId) -> String {
        String::new()
    }

    fn lacks_cpu_feature(&self, _: NodeId, _: NodeId) -> bool {
        false
    }

    fn avoid(&self, _: &Request) -> Vec<NodeId> {
        Vec::new()
    }
}

impl World {
    /// Replaces the loops in `nube_controller::reconcile::{moves, backups, room}`.
    pub(crate) fn operate(&mut self, at: usize) {
        let state = &self.controllers[at].state;
        let random = &mut self.random;
        let mut commands = backups::due(state, || OperationId(random.random()));
        commands.extend(moves::next(state, &Alike, &mut Rotation::default()));
        commands.extend(room_commands(random, state));
        for operation in
            operation::running(state).filter(|operation| backups::can_run(state, operation))
        {
            let fails = random.random_bool(0.05) && self.scenario.faults.failing_verbs;
            let starts_again = random.random_bool(0.1) && !self.calm;
            let step = backup_step(random, state, operation, starts_again);
            // The real loop fails a backup after a refusal.
            let step = step.filter(|command| apply::preview(state, command).is_ok());
            let step = step.filter(|_| self.calm || !fails);
            let fail = || Command::FailOperation(operation.id, "the copy failed".to_owned());
            commands.push(step.unwrap_or_else(fail));
        }
        for command in commands {
            self.propose_own(at, command);
        }
    }
}

/// Returns the next commands for the queue, each planned as if those before it had taken effect.
fn room_commands(random: &mut StdRng, state: &State) -> Vec<Command> {
    let mut staged = Cow::Borrowed(state);
    let mut commands = Vec::new();
    while commands.len() < ROOM_COMMANDS_MAX
        && let Some(command) = room::next(&staged, &Alike, &mut || OperationId(random.random()))
    {
        match apply::previewed(&staged, &command) {
            Ok(after) => staged = Cow::Owned(after),
            Err(refusal) => fail("C27", format!("the leader plans {command:?}: {refusal:?}")),
        }
        commands.push(command);
    }
    commands
}

/// Returns a backup's next command, or `None` if its disk is gone. With `starts_again`, it
/// announces other files, as a new leader does.
fn backup_step(
    random: &mut StdRng,
    state: &State,
    operation: &Operation,
    starts_again: bool,
) -> Option<Command> {
    let is_new =
        |operation: &&Operation| operation.as_backup().is_some_and(|job| job.files.is_none());
    let new = job::together(state, operation).into_iter().find(is_new);
    let operation = new.unwrap_or(operation);
    let id = operation.id;
    let announced = operation.as_backup()?.files.as_ref();
    Some(match announced.filter(|_| !starts_again) {
        None => Command::AnnounceBackup(id, files(random, state, operation)?),
        Some(_) if operation.done_bytes == 0 => Command::ReportBackupProgress(id, 1 << 20),
        Some(files) => Command::FinishBackup(id, files.index.clone()),
    })
}

fn files(random: &mut StdRng, state: &State, operation: &Operation) -> Option<Files> {
    let project = operation.project;
    let origin = operation.disk;
    let last = backup::of_origin(state, project, origin).pop();
    let packs = last.into_iter().flat_map(|last| &last.packs);
    let reused_packs = packs.filter(|_| random.random_bool(0.7)).cloned().collect();
    let mut blob = || Blob {
        sha256: random.random(),
        size_bytes: random.random_range(1..8 << 20),
    };
    let index = blob();
    // The digest is random, so it saves a draw that would change the runs of archived seeds.
    let chance = (version::current(state) >= version::V3).then_some(index.sha256[0] % 8);
    Some(Files {
        index,
        new_packs: vec![blob(), blob()],
        reused_packs,
        size: match origin {
            Origin::Instance(id) => state.instances.get(&id)?.disk,
            Origin::Volume(id) => state.volumes.get(&id)?.size,
        },
        disk_use: DiskUse::Unknown,
        image: job::disk(state, project, origin).ok()?.image,
        boot: None,
        is_from_bitmap: matches!(chance, Some(0..=3)),
        contradicts_bitmap: chance == Some(4),
    })
}
