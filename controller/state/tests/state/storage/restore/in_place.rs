//! Restores of an instance on its own, healthy host.

use nube_state::cluster::operation::Status;
use nube_state::command::{MoveInstance, PowerAction};
use nube_state::storage::backup::{Origin, schedule};
use nube_state::storage::volume::attach::PROBLEM_MS;
use nube_state::storage::volume::{Backend, Phase};
use nube_state::{Command, HostFailurePolicy, Instance, InstanceState};
use nube_types::{BackupId, InstanceId, Mib, OperationId, VolumeId};

use super::cloud::{Cloud, OLD_HOST};
use super::{DATA, DATA_DISK, HOME, MINUTE_MS, OWN_DISK, SPARE, VM, server};
use crate::fixture::{self, PROJECT, action, settings};

const OTHER_VOLUME: VolumeId = VolumeId(91);

fn backed_up() -> (Cloud, BackupId) {
    let mut cloud = server(HostFailurePolicy::Keep);
    let backup = cloud.back_up(OWN_DISK);
    (cloud, backup)
}

fn refuses_restore(cloud: &mut Cloud, backup: Option<BackupId>, words: &str) {
    let command = cloud.restore_command(VM, backup);
    cloud.refuses(command, words);
}

/// Asserts that nothing but the placement and the disk differs.
#[track_caller]
pub fn assert_same_instance(before: &Instance, after: &Instance) {
    let identity = |instance: &Instance| {
        let port = (instance.network, instance.address, instance.mac);
        let keys = (
            instance.authorized_keys.clone(),
            instance.ssh_host_public_key.clone(),
        );
        let settings = (instance.labels.clone(), instance.user_data_sealed.clone());
        (instance.name.clone(), port, keys, settings)
    };
    assert_eq!(identity(after), identity(before));
    assert_eq!(after.on_host_failure, before.on_host_failure);
    assert!(after.epoch > before.epoch);
}

#[test]
fn the_newest_backup_refills_the_own_disk_and_the_local_volumes() {
    let (mut cloud, _) = backed_up();
    let newest = cloud.back_up(OWN_DISK);
    let before = cloud.instance(VM).clone();
    cloud.pass(MINUTE_MS);
    let restore = cloud.start_restore(VM, None);
    assert_eq!(*cloud.instance(VM), before, "the check changes nothing");

    cloud.begin(restore, HOME);
    assert_same_instance(&before, cloud.instance(VM));
    assert_eq!(cloud.instance(VM).pending_backup(), Some(newest));
    assert_eq!(cloud.source_of(DATA), Some(BackupId(newest.0 + 1)));
    cloud.report_instances(HOME);
    cloud.pass(MINUTE_MS);
    assert!(cloud.operation(restore).is_running(), "the volume is empty");

    cloud.settle();
    assert_eq!(cloud.operation(restore).status, Status::Succeeded);
    assert_eq!(cloud.instance(VM).pending_backup(), None);
    assert_eq!(cloud.volume(DATA).phase(), Some(Phase::Attached));
    assert_eq!(cloud.billed_s(DATA), [(0, None)]);
    assert!(!cloud.backup(newest).is_held);
    assert!(cloud.state().displaced.is_empty());
}

#[test]
fn a_ceph_volume_and_a_volume_that_came_later_keep_their_data() {
    let mut cloud = Cloud::new();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.add_volume(DATA, Backend::Ceph, VM);
    cloud.back_up(OWN_DISK);
    cloud.add_volume(OTHER_VOLUME, Backend::Local, VM);
    let volumes = cloud.state().volumes.digest();
    cloud.start_restore(VM, None);
    cloud.finish_restore(VM, HOME);
    assert_eq!(cloud.state().volumes.digest(), volumes);
    let told = cloud.events("instance.restored").concat();
    assert!(told.contains("volume data-90 unchanged"), "{told}");
}

#[test]
fn a_stopped_instance_stays_stopped_and_keeps_its_backup_until_it_has_run() {
    let (mut cloud, backup) = backed_up();
    cloud.done(action(VM, PowerAction::Stop, false));
    cloud.settle();
    cloud.schedule(OWN_DISK, 1, None);
    cloud.start_restore(VM, None);
    cloud.finish_restore(VM, HOME);
    assert_eq!(cloud.instance(VM).state, InstanceState::Stopped);
    cloud.refuses(Command::DeleteBackup(PROJECT, backup), "until that has run");
    let (_, start_backup) = cloud.backup_command(OWN_DISK);
    cloud.refuses(start_backup, "since its restore");
    assert_eq!(schedule::due(cloud.state()).count(), 0);

    cloud.done(action(VM, PowerAction::Start, false));
    cloud.settle();
    assert_eq!(schedule::due(cloud.state()).count(), 1);
    cloud.done(Command::DeleteBackup(PROJECT, backup));
}

#[test]
fn the_delete_of_an_instance_ends_its_restore_and_frees_its_backup() {
    let (mut cloud, backup) = backed_up();
    let restore = cloud.start_restore(VM, None);
    cloud.begin(restore, HOME);
    cloud.done(action(VM, PowerAction::Delete, false));
    cloud.settle();
    assert_eq!(cloud.operation(restore).problem, "the instance was deleted");
    cloud.done(Command::DeleteBackup(PROJECT, backup));
    cloud.done(Command::DeleteBackup(PROJECT, BackupId(backup.0 + 1)));
    cloud.pass(2 * 86_400_000);
    assert!(cloud.state().instances.is_empty());
}

#[test]
fn an_instance_whose_host_has_lost_its_disk_is_restored() {
    let (mut cloud, _) = backed_up();
    cloud.report(HOME, Vec::new(), true);
    assert_eq!(cloud.instance(VM).state, InstanceState::Failed);
    let restore = cloud.start_restore(VM, None);
    cloud.begin(restore, HOME);
    cloud.pass(1_000);
    cloud.settle();
    assert_eq!(cloud.operation(restore).status, Status::Succeeded);
    assert_eq!(cloud.instance(VM).state, InstanceState::Stopped);
}

#[test]
fn disks_that_have_grown_keep_their_sizes() {
    let (mut cloud, _) = backed_up();
    cloud.done(fixture::resize(VM, None, Some(3_000)));
    let Command::UpdateVolume(mut grow) = fixture::storage::grow(2_000) else {
        unreachable!("the fixture updates a volume");
    };
    grow.id = DATA;
    cloud.done(Command::UpdateVolume(grow));
    cloud.start_restore(VM, None);
    cloud.finish_restore(VM, HOME);
    assert_eq!(cloud.instance(VM).disk, Mib(3_000));
    assert_eq!(cloud.volume(DATA).size, Mib(2_000));
}

#[test]
fn a_restore_is_refused_with_the_next_step() {
    let mut cloud = server(HostFailurePolicy::Keep);
    refuses_restore(&mut cloud, None, "cloudctl backup create");
    let of_volume = cloud.back_up(DATA_DISK);
    refuses_restore(&mut cloud, Some(of_volume), "not of the root disk");
    refuses_restore(&mut cloud, Some(BackupId(7)), "backup");

    let (running, start_backup) = cloud.backup_command(OWN_DISK);
    cloud.done(start_backup);
    refuses_restore(&mut cloud, None, "is being backed up");
    cloud.store(running, |_| ());

    cloud.done(settings::update(VM, |update| update.protected = Some(true)));
    refuses_restore(&mut cloud, None, "protect");
    cloud.done(settings::update(VM, |update| {
        update.protected = Some(false)
    }));

    cloud.silence(HOME);
    refuses_restore(&mut cloud, None, "node recover");
    cloud.connect(HOME);
    cloud.start_restore(VM, None);
    refuses_restore(&mut cloud, None, "is being restored");
}

#[test]
fn an_old_agent_restores_nothing() {
    let mut cloud = Cloud::new();
    cloud.launch(VM, OLD_HOST, HostFailurePolicy::Keep);
    cloud.back_up(OWN_DISK);
    refuses_restore(&mut cloud, None, "older than 0.4.0");
}

#[test]
fn a_damaged_backup_offers_the_one_before() {
    let (mut cloud, first) = backed_up();
    let second = cloud.back_up(OWN_DISK);
    let offer = format!("--backup copy-{}", first.0);
    for damaged in [second, BackupId(second.0 + 1)] {
        cloud.damage(damaged);
        refuses_restore(&mut cloud, Some(second), &offer);
        cloud.repair(damaged);
    }
    cloud.damage(first);
    refuses_restore(&mut cloud, Some(first), "no earlier backup is intact");
}

#[test]
fn damage_that_the_check_finds_leaves_the_instance_unchanged() {
    let (mut cloud, first) = backed_up();
    let second = cloud.back_up(OWN_DISK);
    let restore = cloud.start_restore(VM, None);
    let begin = cloud.begin_command(restore, HOME);
    cloud.damage(second);
    cloud.refuses(begin, &format!("--backup copy-{}", first.0));
    cloud.done(Command::FailOperation(restore, "damaged".to_owned()));
    assert_eq!(cloud.instance(VM).epoch.0, 1);

    cloud.start_restore(VM, None);
    cloud.finish_restore(VM, HOME);
    let restored = cloud.instance(VM).restored.expect("a restore");
    assert_eq!(restored.backup, first);
}

#[test]
fn a_restore_can_be_cancelled_only_until_it_begins() {
    let (mut cloud, _) = backed_up();
    let cancelled = cloud.start_restore(VM, None);
    let late_begin = cloud.begin_command(cancelled, HOME);
    cloud.done(Command::CancelOperation(PROJECT, cancelled));
    cloud.refuses(late_begin, "");

    let restore = cloud.start_restore(VM, None);
    cloud.refuses(cloud.begin_command(restore, SPARE), "stays on its host");
    let begin = cloud.begin_command(restore, HOME);
    cloud.done(begin.clone());
    cloud.refuses(begin, "");
    cloud.refuses(Command::CancelOperation(PROJECT, restore), "already");
    cloud.done(Command::FailOperation(restore, "late".to_owned()));
    assert!(cloud.operation(restore).is_running());
}

#[test]
fn a_restore_cancels_a_scheduled_backup() {
    let (mut cloud, _) = backed_up();
    cloud.schedule(OWN_DISK, 1, None);
    let scheduled = OperationId(cloud.new_id());
    cloud.done(Command::RunBackupSchedule(OWN_DISK, scheduled));
    cloud.start_restore(VM, None);
    assert_eq!(cloud.operation(scheduled).status, Status::Cancelled);
}

#[test]
fn a_move_waits_for_a_restore() {
    let mut cloud = Cloud::new();
    let lone = InstanceId(91);
    cloud.launch(lone, HOME, HostFailurePolicy::Keep);
    cloud.back_up(Origin::Instance(lone));
    cloud.start_restore(lone, None);
    let operation = OperationId(cloud.new_id());
    cloud.done(Command::MoveInstance(MoveInstance {
        operation,
        project: PROJECT,
        instance: lone,
        to: Some(SPARE),
        is_cold: true,
        by_operator: true,
    }));
    cloud.refuses(Command::BeginMove(operation, SPARE), "must wait");
    cloud.finish_restore(lone, HOME);
    cloud.done(Command::BeginMove(operation, SPARE));
}

#[test]
fn a_volume_that_cannot_be_filled_fails_the_restore() {
    let (mut cloud, _) = backed_up();
    let restore = cloud.start_restore(VM, None);
    cloud.begin(restore, HOME);
    cloud.report_problem(DATA, "no space");
    cloud.pass(PROBLEM_MS);
    // The host confirms the detach and starts the guest before the next tick.
    cloud.settle();
    assert_eq!(cloud.volume(DATA).attachment, None);
    let problem = &cloud.operation(restore).problem;
    assert_eq!(problem, "volume `data-90`: no space");
}
