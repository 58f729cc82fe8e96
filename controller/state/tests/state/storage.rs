//! Volumes, moves and backups: ownership, quota and the bill.

mod adoption;
mod all_disks;
mod bound;
mod hardware;
mod memory;
mod references;
pub mod restore;

use crate::fixture;
use nube_billing::{Subject, UsageInterval};
use nube_state::cluster::node::NodeUse;
use nube_state::cluster::operation::Status;
use nube_state::cluster::operation::moves::Task;
use nube_state::command::CloseProject;
use nube_state::command::PowerAction;
use nube_state::compute::instance::DesiredState;
use nube_state::site::mail::Topic;
use nube_state::storage::backup;
use nube_state::storage::volume::Phase;
use nube_state::{Command, InstanceState, Operation, Quota, Refusal, Volume};
use nube_types::{BackupId, InstanceId, Mib, NodeId, OperationId, VolumeId};

use crate::fixture::storage::{self, EVERY_S, MOVE, ORIGIN, SOURCE, TARGET, VM, VOLUME, finished};
use crate::fixture::{PROJECT, TestCluster, action, at_ms, launch_one, observed};

const SECOND_VM: InstanceId = InstanceId(41);
const DAY_MS: u64 = 86_400_000;

impl TestCluster {
    fn all(&mut self, commands: impl IntoIterator<Item = Command>) {
        for command in commands {
            self.done(command);
        }
    }

    fn conflicts(&mut self, command: Command, words: &str) {
        let refusal = self.refused(command);
        let is_conflict = matches!(refusal, Refusal::Conflict { .. });
        assert!(
            is_conflict && refusal.to_string().contains(words),
            "{refusal}"
        );
    }

    fn volume(&self) -> &Volume {
        self.state.volumes.get(&VOLUME).expect("created")
    }

    fn moving(&self) -> &Operation {
        self.state.operations.get(&MOVE).expect("queued")
    }

    fn task(&self, node: NodeId) -> Option<Task> {
        self.moving().as_move().expect("a move").task(node)
    }

    /// The hosts of the instance and of its volume.
    fn owners(&self) -> (NodeId, Option<NodeId>) {
        (self.instance(VM).node, self.volume().node)
    }

    fn runs(&self, subject: impl Into<Subject>) -> Vec<UsageInterval> {
        let subject = subject.into();
        let all = self.state.usage.iter();
        all.filter(|run| run.subject == subject).cloned().collect()
    }

    /// The id and stored MiB of each backup, oldest first.
    fn backups(&self) -> Vec<(u64, u64)> {
        let all = backup::of_origin(&self.state, PROJECT, ORIGIN);
        all.iter()
            .map(|backup| (backup.id.0, backup.stored.0))
            .collect()
    }
}

fn attached() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.all(storage::beginning());
    // The scenario has used the first sequence number of the host's reports.
    cluster.report(SOURCE, Vec::new());
    assert_eq!(cluster.volume().phase(), Some(Phase::Attached));
    cluster
}

fn copying() -> TestCluster {
    let mut cluster = attached();
    cluster.all([
        storage::queue(MOVE, false),
        Command::BeginMove(MOVE, TARGET),
    ]);
    assert_eq!(cluster.task(TARGET), Some(Task::Receive));
    cluster
}

#[test]
fn no_command_of_the_scenario_is_refused() {
    let mut cluster = TestCluster::with_nodes(&[]);
    cluster.all(storage::scenario());
    let state = cluster.state;
    assert!(state.volumes.is_empty() && state.backup_schedules.is_empty());
    assert_eq!(state.remnants.len(), 2, "both hosts still have a file");
}

#[test]
fn a_volume_has_one_attachment_until_its_host_confirms_the_detach() {
    let mut cluster = attached();
    cluster.done(launch_one(SECOND_VM, SOURCE));
    cluster.conflicts(storage::attach(SECOND_VM), "is attached to `store`");
    cluster.conflicts(storage::delete(), "detach it first");
    cluster.done(storage::detach());
    // Neither another host nor an outdated report confirms it.
    cluster.all([storage::applied(TARGET, 2), storage::applied(SOURCE, 1)]);
    cluster.conflicts(storage::attach(SECOND_VM), "is still detaching");
    let writer = cluster.volume().writer;
    cluster.all([storage::applied(SOURCE, 2), storage::attach(SECOND_VM)]);
    assert!(cluster.volume().writer > writer);
}

#[test]
fn a_volume_that_the_guest_keeps_returns_to_attached() {
    let mut cluster = attached();
    cluster.done(storage::detach());
    cluster.pass(nube_state::storage::volume::attach::PROBLEM_MS);
    assert_eq!(cluster.volume().phase(), Some(Phase::Attached));
    assert!(!cluster.volume().abandoned.is_empty());
}

#[test]
fn volumes_and_backups_count_towards_the_disk_quota() {
    let mut cluster = attached();
    let quota = Quota {
        disk_mib: cluster.state.project_use(PROJECT).disk_mib + 16,
        ..Quota::UNLIMITED
    };
    let (other, [announce, ..]) = (VolumeId(2), storage::store_backup(1, &[]));
    cluster.done(Command::SetProjectQuota(PROJECT, quota));
    cluster.all([storage::create(other, 16), storage::start_backup(1)]);
    for command in [
        storage::create(VolumeId(3), 16),
        storage::grow(65),
        announce,
    ] {
        let refusal = cluster.refused(command);
        assert!(
            matches!(refusal, Refusal::QuotaExceeded { .. }),
            "{refusal}"
        );
    }
    cluster.all([Command::DeleteVolume(PROJECT, other), storage::grow(80)]);
    assert_eq!(cluster.state.project_use(PROJECT).disk_mib, quota.disk_mib);
}

#[test]
fn a_volume_outlives_its_instance_and_is_billed_by_the_second_until_its_delete() {
    let mut cluster = attached();
    cluster.pass(61_000);
    cluster.all([storage::grow(128), action(VM, PowerAction::Delete, true)]);
    cluster.report(SOURCE, vec![observed(VM, InstanceState::Deleted, 2)]);
    cluster.done(storage::applied(SOURCE, 3));
    assert_eq!(cluster.volume().attachment, None);
    cluster.pass(7_000);
    cluster.done(storage::delete());
    let runs = cluster.runs(VOLUME);
    let runs: Vec<_> = runs
        .iter()
        .map(|run| (run.size, run.start, run.end))
        .collect();
    let (grown, deleted) = (at_ms(61_000), at_ms(68_000));
    assert_eq!(
        runs,
        [(64, at_ms(0), Some(grown)), (128, grown, Some(deleted))]
    );
    // The space is free only when the host has deleted the file.
    assert_eq!(cluster.state.node_use(SOURCE).disk, Mib(128));
    cluster.done(storage::applied(SOURCE, 4));
    assert_eq!(cluster.state.node_use(SOURCE), NodeUse::default());
}

#[test]
fn a_local_volume_moves_to_the_host_of_its_next_instance() {
    let mut cluster = attached();
    cluster.all([storage::detach(), storage::applied(SOURCE, 2)]);
    cluster.all([launch_one(SECOND_VM, TARGET), storage::attach(SECOND_VM)]);
    cluster.done(Command::BeginMove(MOVE, TARGET));
    assert_eq!(cluster.volume().user(&cluster.state), None);
    cluster.all([finished(TARGET, Task::Receive), storage::applied(TARGET, 3)]);
    let volume = cluster.volume();
    assert_eq!(
        (volume.node, volume.phase()),
        (Some(TARGET), Some(Phase::Attached))
    );
}

#[test]
fn one_entry_changes_the_owner_and_the_bill_has_no_gap_or_overlap() {
    let mut cluster = copying();
    let before = cluster.instance(VM).clone();
    let bill = |cluster: &TestCluster| (cluster.runs(VM), cluster.runs(VOLUME));
    let (billed, reserved) = (bill(&cluster), cluster.state.node_use(TARGET));
    assert!(billed.0.len() == 1 && billed.0[0].is_open());
    cluster.pass(90_000);
    // Only the target knows that it has everything.
    cluster.all([
        finished(SOURCE, Task::Send),
        finished(SOURCE, Task::Receive),
    ]);
    assert_eq!(cluster.owners(), (SOURCE, Some(SOURCE)));
    cluster.done(finished(TARGET, Task::Receive));
    assert_eq!(cluster.owners(), (TARGET, Some(TARGET)));
    let after = cluster.instance(VM);
    assert_eq!(
        (after.epoch.0, after.address),
        (before.epoch.0 + 1, before.address)
    );
    let used = cluster.state.node_use(TARGET);
    assert_eq!((used.memory, used.disk), (reserved.memory, reserved.disk));
    assert!(cluster.state.evictions.get(&(VM, SOURCE)).is_some());
    cluster.conflicts(Command::CancelOperation(PROJECT, MOVE), "new host already");
    cluster.done(finished(TARGET, Task::Finish));
    let generation = cluster.instance(VM).generation;
    cluster.report(
        SOURCE,
        vec![observed(VM, InstanceState::Deleted, generation)],
    );
    assert!(cluster.state.evictions.is_empty());
    assert_eq!(cluster.moving().status, Status::Succeeded);
    assert_eq!(cluster.instance(VM).state, InstanceState::Running);
    assert_eq!(bill(&cluster), billed);
}

#[test]
fn a_cold_move_stops_the_instance_and_starts_it_on_the_new_host() {
    let mut cluster = attached();
    cluster.all([storage::queue(MOVE, true), Command::BeginMove(MOVE, TARGET)]);
    assert_eq!(cluster.task(SOURCE), None);
    cluster.report(SOURCE, vec![observed(VM, InstanceState::Stopped, 2)]);
    assert_eq!(cluster.task(SOURCE), Some(Task::Send));
    cluster.done(finished(TARGET, Task::Receive));
    let instance = cluster.instance(VM);
    assert_eq!(
        (instance.node, instance.desired),
        (TARGET, DesiredState::Running)
    );
}

#[test]
fn a_move_excludes_another_move_and_changes_of_its_disks() {
    let (mut cluster, second) = (copying(), OperationId(31));
    for command in [
        storage::queue(second, false),
        storage::detach(),
        storage::grow(128),
        fixture::resize(VM, None, Some(2_048)),
    ] {
        cluster.conflicts(command, "is being moved");
    }
    cluster.done(Command::CancelOperation(PROJECT, MOVE));
    cluster.done(storage::queue(second, false));
    // The next one waits for the cleanup of both hosts.
    for (node, task) in [(SOURCE, Task::Resume), (TARGET, Task::Discard)] {
        let refusal = cluster.refused(Command::BeginMove(second, TARGET));
        assert!(
            matches!(refusal, Refusal::StalePlacement { .. }),
            "{refusal}"
        );
        cluster.done(finished(node, task));
    }
    cluster.done(Command::BeginMove(second, TARGET));
}

/// The move has failed, the target's late report changes nothing, and its discard frees it.
fn assert_aborted(mut cluster: TestCluster, problem: &str) {
    let operation = cluster.moving();
    assert_eq!(
        (operation.status, operation.problem.as_str()),
        (Status::Failed, problem)
    );
    cluster.done(finished(TARGET, Task::Receive));
    assert_eq!(cluster.owners(), (SOURCE, Some(SOURCE)));
    assert_eq!(cluster.task(SOURCE), Some(Task::Resume));
    assert_ne!(cluster.state.node_use(TARGET), NodeUse::default());
    cluster.done(finished(TARGET, Task::Discard));
    assert_eq!(cluster.state.node_use(TARGET), NodeUse::default());
}

#[test]
fn a_delete_aborts_a_move() {
    let mut cluster = copying();
    cluster.done(action(VM, PowerAction::Delete, false));
    assert_eq!(cluster.volume().phase(), Some(Phase::Detaching));
    assert_aborted(cluster, "the instance was deleted");
}

#[test]
fn a_newer_placement_on_the_source_aborts_a_move() {
    let mut cluster = copying();
    cluster.done(fixture::raise_version(4));
    let mut newer = observed(VM, InstanceState::Running, cluster.instance(VM).generation);
    newer.epoch.0 += 2;
    cluster.report(SOURCE, vec![newer]);
    assert_aborted(
        cluster,
        "its host has a newer disk than the cluster knew of",
    );
}

#[test]
fn a_move_fails_at_its_deadline() {
    let mut cluster = copying();
    cluster.pass(DAY_MS - 1);
    assert!(cluster.moving().is_running());
    cluster.pass(1);
    assert_aborted(cluster, "it did not finish in time");
}

#[test]
fn a_move_fails_when_its_target_does_not_answer() {
    let mut cluster = copying();
    cluster.all([fixture::reachable(TARGET, false, at_ms(0)), fixture::tick()]);
    assert_aborted(cluster, "the new host does not answer");
}

#[test]
fn a_shared_pack_is_billed_once_to_the_oldest_backup() {
    let mut cluster = attached();
    for (number, reused) in [(1, &[][..]), (2, &[1][..])] {
        cluster.done(storage::start_backup(number));
        cluster.conflicts(storage::start_backup(9), "is being backed up");
        cluster.all(storage::store_backup(number, reused));
    }
    assert_eq!(cluster.backups(), [(1, 3), (2, 3)]);
    cluster.done(Command::DeleteBackup(PROJECT, BackupId(1)));
    cluster.all([
        storage::detach(),
        storage::applied(SOURCE, 2),
        storage::delete(),
    ]);
    assert_eq!(cluster.backups(), [(2, 5)]);
    let runs = cluster.runs(BackupId(2));
    assert!(runs.iter().map(|run| run.size).eq([3, 5]));
}

#[test]
fn closing_a_project_with_a_chain_of_backups_leaves_an_exact_bill() {
    let mut cluster = attached();
    for (number, reused) in [(1, &[][..]), (2, &[1]), (3, &[1, 2])] {
        cluster.done(storage::start_backup(number));
        cluster.all(storage::store_backup(number, reused));
    }
    cluster.all([
        fixture::raise_version(3),
        fixture::project(fixture::OTHER, "other", None),
    ]);
    cluster
        .state
        .cluster
        .as_mut()
        .expect("initialised")
        .default_project = fixture::OTHER;
    cluster.done(Command::CloseProject(CloseProject {
        operation: OperationId(9),
        project: PROJECT,
        confirmed: Vec::new(),
    }));
    cluster.pass(1_000);
    assert_eq!(cluster.backups(), []);
    let state = &cluster.state;
    let transitions = Vec::from_iter(state.transitions.iter().cloned());
    let ledger = Vec::from_iter(state.usage.iter().cloned());
    let verified = nube_billing::verify(&transitions, &ledger, &state.prices, state.time);
    assert!(verified.is_clean(), "{:?}", verified.findings);
}

#[test]
fn a_schedule_deletes_only_its_own_oldest_backups_and_only_after_a_success() {
    let run = |number: u8| Command::RunBackupSchedule(ORIGIN, OperationId(number.into()));
    let mut cluster = attached();
    cluster.done(storage::start_backup(1));
    cluster.all(storage::store_backup(1, &[]));
    cluster.done(storage::schedule(2));
    for number in 2..=4 {
        cluster.done(run(number));
        cluster.all(storage::store_backup(number, &[]));
        cluster.pass(EVERY_S * 1000 - 1);
        assert_eq!(backup::schedule::due(&cluster.state).count(), 0);
        cluster.pass(1);
    }
    cluster.all([
        run(5),
        Command::FailOperation(OperationId(5), "why".to_owned()),
    ]);
    assert_eq!(cluster.backups(), [(1, 3), (3, 3), (4, 3)]);
    let schedule = cluster.state.backup_schedules.get(&ORIGIN).expect("set");
    let retry_at = at_ms(cluster.now_ms + 60_000);
    assert_eq!(
        (schedule.problem.as_str(), schedule.next_at),
        ("why", retry_at)
    );
}

#[test]
fn a_failed_backup_is_mailed_but_not_the_retries_of_a_schedule() {
    let run = |id: u64| Command::RunBackupSchedule(ORIGIN, OperationId(id));
    let fail = |id: u64, why: &str| Command::FailOperation(OperationId(id), why.to_owned());
    let mut cluster = attached();
    cluster.all([fixture::raise_version(2), fixture::site::configure()]);
    cluster.all([storage::start_backup(1), fail(1, "manual")]);
    cluster.all([storage::schedule(2), run(2), fail(2, "scheduled")]);
    cluster.pass(60_000);
    cluster.all([run(3), fail(3, "retried")]);
    let schedule = cluster.state.backup_schedules.get(&ORIGIN).expect("set");
    assert_eq!(schedule.failures, 2);
    let topic = |why: &str| Topic::BackupFailed(cluster.volume().name.clone(), why.to_owned());
    let topics = Vec::from_iter(cluster.state.mail.iter().map(|mail| mail.topic.clone()));
    assert_eq!(topics, [topic("manual"), topic("scheduled")]);
}
