//! The recovery of a whole host at an operator's request.

use nube_state::cluster::operation::Status;
use nube_state::command::PowerAction;
use nube_state::storage::backup::{Origin, schedule};
use nube_state::storage::volume::{Backend, Phase};
use nube_state::{Command, HostFailurePolicy, InstanceState, Quota};
use nube_types::{BackupId, InstanceId, VolumeId};

use super::cloud::{Cloud, OLD_HOST};
use super::in_place::assert_same_instance;
use super::{DATA, DATA_DISK, HOME, MINUTE_MS, OWN_DISK, SPARE, THIRD, VM, server};
use crate::fixture::{self, PROJECT, action, networks, settings};

/// The host's last heartbeat is after one minute, and it is recovered after three.
fn lose_and_recover(cloud: &mut Cloud, may_rebuild: bool) {
    cloud.pass(MINUTE_MS);
    cloud.silence(HOME);
    cloud.pass(2 * MINUTE_MS);
    cloud.recover(HOME, may_rebuild);
}

#[test]
fn a_server_comes_back_elsewhere_as_the_same_instance() {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.done(fixture::resize(VM, None, Some(2_048)));
    cloud.done(Command::AddAddressPool(networks::range("203.0.113.0/24")));
    cloud.done(networks::address(50, "front"));
    cloud.done(networks::associate(50, VM, false));
    cloud.done(settings::update(VM, |update| update.protected = Some(true)));
    cloud.schedule(OWN_DISK, 3, None);
    let backup = cloud.run_schedule(OWN_DISK, 0);
    let before = cloud.instance(VM).clone();
    let addresses = cloud.state().addresses.digest();

    lose_and_recover(&mut cloud, false);
    assert!(cloud.host(HOME).trust.gone && cloud.volume(DATA).is_lost);
    cloud.pass(MINUTE_MS);
    cloud.finish_restore(VM, SPARE);

    let after = cloud.instance(VM);
    assert_same_instance(&before, after);
    assert_eq!((after.node, after.state), (SPARE, InstanceState::Running));
    assert_eq!(cloud.state().addresses.digest(), addresses);
    let volume = cloud.volume(DATA);
    assert_eq!(volume.node, Some(SPARE));
    assert_eq!(volume.phase(), Some(Phase::Attached));
    assert!(cloud.backup(backup).is_held && cloud.backup(BackupId(backup.0 + 1)).is_held);
    let without_outage = [(0, Some(60)), (240, None)];
    assert_eq!(cloud.billed_s(VM), without_outage);
    assert_eq!(cloud.billed_s(DATA), without_outage);
    let disk = nube_billing::Subject::Disk(VM);
    assert_eq!(cloud.billed_s(disk), without_outage);
    assert_eq!(schedule::due(cloud.state()).count(), 1);
    cloud.run_schedule(OWN_DISK, 0);
}

#[test]
fn a_host_that_answers_is_not_recovered() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let command = cloud.recover_command(HOME, true);
    cloud.refuses(command, "node drain --evacuate");
}

#[test]
fn a_server_without_a_backup_is_rebuilt_only_on_request() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let before = cloud.instance(VM).clone();
    lose_and_recover(&mut cloud, false);
    assert_eq!(cloud.restore_of(VM), None);
    cloud.refuses(action(VM, PowerAction::Start, false), "cloudctl restore");
    let restore = cloud.restore_command(VM, None);
    cloud.refuses(restore, "--from-image");

    cloud.recover(HOME, true);
    cloud.finish_restore(VM, SPARE);
    assert_same_instance(&before, cloud.instance(VM));
    assert_eq!(cloud.instance(VM).restored, None);
    let volume = cloud.volume(DATA);
    assert!(volume.is_lost && volume.last_attachment().is_none());
    let told = ["root disk from its image, volume data-90 lost"];
    assert_eq!(cloud.events("instance.restored"), told);
    assert_eq!(cloud.billed_s(DATA), [(0, Some(60))]);
}

#[test]
fn a_repeated_recovery_restores_nothing_twice() {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.back_up(OWN_DISK);
    lose_and_recover(&mut cloud, false);
    let operations = cloud.state().operations.len();
    cloud.recover(HOME, false);
    cloud.finish_restore(VM, SPARE);
    let volumes = cloud.state().volumes.digest();
    cloud.recover(HOME, true);
    assert_eq!(cloud.state().operations.len(), operations);
    assert_eq!(cloud.state().volumes.digest(), volumes);
}

#[test]
fn a_second_host_that_dies_while_it_fills_the_disks_is_recovered_too() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let backup = cloud.back_up(OWN_DISK);
    lose_and_recover(&mut cloud, false);
    let first = cloud.restore_of(VM).expect("a restore");
    cloud.begin(first, SPARE);
    cloud.silence(SPARE);
    cloud.pass(MINUTE_MS);
    assert_eq!(cloud.operation(first).status, Status::Failed);

    cloud.recover(SPARE, false);
    let second = cloud.restore_of(VM).expect("a restore");
    cloud.begin(second, THIRD);
    assert_eq!(cloud.instance(VM).pending_backup(), Some(backup));
    assert_eq!(cloud.source_of(DATA), Some(BackupId(backup.0 + 1)));
    cloud.settle();
    assert_eq!(cloud.operation(second).status, Status::Succeeded);
}

#[test]
fn only_a_suitable_host_with_room_takes_the_server() {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.back_up(OWN_DISK);
    lose_and_recover(&mut cloud, false);
    let restore = cloud.restore_of(VM).expect("a restore");
    for host in [HOME, OLD_HOST] {
        cloud.refuses(cloud.begin_command(restore, host), "cannot run");
    }
    let filler = InstanceId(91);
    cloud.launch(filler, SPARE, HostFailurePolicy::Keep);
    cloud.done(fixture::resize(filler, None, Some(14_500)));
    cloud.refuses(cloud.begin_command(restore, SPARE), "disk MiB");
    cloud.done(Command::FailOperation(restore, "no room".to_owned()));

    // The project had all of this before, so a lowered quota does not apply.
    let quota = Quota {
        disk_mib: 1,
        ..Quota::UNLIMITED
    };
    cloud.done(Command::SetProjectQuota(PROJECT, quota));
    cloud.start_restore(VM, None);
    cloud.finish_restore(VM, THIRD);
}

#[test]
fn a_recovery_falls_back_to_the_newest_intact_backup() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let first = cloud.back_up(OWN_DISK);
    let second = cloud.back_up(OWN_DISK);
    lose_and_recover(&mut cloud, false);
    let restore = cloud.restore_of(VM).expect("a restore");
    let outdated = cloud.begin_command(restore, SPARE);
    cloud.damage(second);
    cloud.refuses(outdated, "its backups have changed");
    cloud.begin(restore, SPARE);
    assert_eq!(cloud.instance(VM).pending_backup(), Some(first));
    assert_eq!(cloud.source_of(DATA), Some(BackupId(first.0 + 1)));
}

#[test]
fn a_volume_gets_its_own_backup_if_that_is_newer() {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.back_up(OWN_DISK);
    let newer = cloud.back_up(DATA_DISK);
    lose_and_recover(&mut cloud, false);
    let restore = cloud.restore_of(VM).expect("a restore");
    cloud.begin(restore, SPARE);
    assert_eq!(cloud.source_of(DATA), Some(newer));
}

#[test]
fn a_ceph_volume_follows_with_its_current_data() {
    let mut cloud = Cloud::new();
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.add_volume(DATA, Backend::Ceph, VM);
    cloud.back_up(OWN_DISK);
    let writer = cloud.volume(DATA).writer;
    lose_and_recover(&mut cloud, false);
    cloud.finish_restore(VM, SPARE);
    let volume = cloud.volume(DATA);
    assert_eq!((volume.node, volume.refill), (Some(SPARE), None));
    assert!(volume.writer > writer && volume.phase() == Some(Phase::Attached));
    assert_eq!(cloud.billed_s(DATA), [(0, None)]);
}

#[test]
fn a_stopped_server_is_recovered_as_stopped() {
    let mut cloud = server(HostFailurePolicy::Keep);
    cloud.back_up(OWN_DISK);
    cloud.done(action(VM, PowerAction::Stop, false));
    cloud.settle();
    lose_and_recover(&mut cloud, false);
    cloud.finish_restore(VM, SPARE);
    assert_eq!(cloud.instance(VM).state, InstanceState::Stopped);
    assert_eq!(cloud.billed_s(VM), [(0, Some(0))]);
}

#[test]
fn volumes_without_a_server_are_restored_by_the_same_entry() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let [detaching, unsaved] = [91, 92].map(VolumeId);
    cloud.add_volume(detaching, Backend::Local, VM);
    cloud.add_volume(unsaved, Backend::Local, VM);
    let backups = [DATA, detaching].map(|id| cloud.back_up(Origin::Volume(id)));
    cloud.schedule(DATA_DISK, 1, None);
    cloud.done(Command::DetachVolume(PROJECT, DATA));
    cloud.done(Command::DetachVolume(PROJECT, unsaved));
    cloud.settle();
    cloud.done(Command::DetachVolume(PROJECT, detaching));
    lose_and_recover(&mut cloud, false);

    for (id, backup) in [DATA, detaching].into_iter().zip(backups) {
        assert_eq!(cloud.source_of(id), Some(backup));
        assert!(cloud.backup(backup).is_held);
        assert_eq!(cloud.billed_s(id), [(0, Some(60)), (180, None)]);
    }
    assert!(cloud.volume(unsaved).is_lost);
    assert_eq!(cloud.events("volume.restored").len(), 2);
    assert_eq!(schedule::due(cloud.state()).count(), 0);

    let user = InstanceId(91);
    cloud.launch(user, SPARE, HostFailurePolicy::Keep);
    let attach = cloud.attach_command(DATA, user);
    cloud.done(attach);
    cloud.settle();
    cloud.run_schedule(DATA_DISK, 0);
}

#[test]
fn the_volume_of_a_server_that_was_given_up_is_restored_alone() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let backup = cloud.back_up(DATA_DISK);
    lose_and_recover(&mut cloud, false);
    assert!(cloud.volume(DATA).is_lost, "it waits for its server");
    cloud.done(action(VM, PowerAction::Delete, false));
    cloud.recover(HOME, false);
    assert_eq!(cloud.source_of(DATA), Some(backup));
}

#[test]
fn before_version_3_a_removal_leaves_no_trace_for_a_recovery() {
    let mut cluster = crate::storage::attached();
    cluster.done(fixture::raise_version(2));
    cluster.done(fixture::storage::schedule(1));
    cluster.done(fixture::remove_node(fixture::storage::SOURCE, true));
    assert!(cluster.state.displaced.is_empty() && cluster.state.backup_schedules.is_empty());
    assert_eq!(cluster.volume().former_attachment, None);
}
