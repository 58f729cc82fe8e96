//! Instances with the policy `restore`, which leave a silent host once their lease has expired.

use nube_state::cluster::operation::Status;
use nube_state::command::{ExpireLease, PowerAction};
use nube_state::storage::restore::recovery;
use nube_state::storage::volume::Backend;
use nube_state::{Command, HostFailurePolicy, InstanceState, Reason};
use nube_types::{InstanceId, PlacementEpoch, VolumeId};

use super::cloud::{Cloud, OLD_HOST, new_launch};
use super::in_place::assert_same_instance;
use super::{DATA, HOME, MINUTE_MS, OWN_DISK, SPARE, THIRD, VM, server};
use crate::fixture::{self, action, settings};

/// The host's last heartbeat was after one minute, and ten more have passed.
fn fenced() -> Cloud {
    let mut cloud = server(HostFailurePolicy::Restore);
    cloud.back_up(OWN_DISK);
    cloud.pass(MINUTE_MS);
    cloud.fence(HOME);
    cloud.pass(10 * MINUTE_MS);
    cloud
}

fn set_policy(policy: Option<HostFailurePolicy>, delay_s: Option<u32>) -> Command {
    settings::update(VM, |update| {
        update.on_host_failure = policy;
        update.restore_delay_s = delay_s;
    })
}

#[test]
fn only_the_leased_instance_leaves_and_the_host_stays() {
    let mut cloud = server(HostFailurePolicy::Restore);
    let neighbor = InstanceId(91);
    let on_ceph = VolumeId(91);
    cloud.launch(neighbor, HOME, HostFailurePolicy::Keep);
    cloud.add_volume(on_ceph, Backend::Ceph, VM);
    cloud.back_up(OWN_DISK);
    let before = cloud.instance(VM).clone();
    cloud.pass(MINUTE_MS);
    cloud.fence(HOME);
    cloud.pass(10 * MINUTE_MS);
    assert_eq!(*cloud.instance(VM), before, "a fence alone ends nothing");
    let of_neighbor = cloud.expiry(neighbor);
    cloud.refuses(Command::ExpireLease(of_neighbor), "changed meanwhile");

    cloud.expire_lease(VM);
    cloud.finish_restore(VM, SPARE);
    assert_same_instance(&before, cloud.instance(VM));
    assert_eq!(cloud.instance(neighbor).node, HOME);
    assert!(!cloud.host(HOME).trust.gone && cloud.host(HOME).awaits_inspection);
    assert_eq!(cloud.billed_s(VM), [(0, Some(60)), (660, None)]);
    assert_eq!(cloud.billed_s(DATA), [(0, Some(60)), (660, None)]);
    // The old host closes the Ceph image, and is told to delete nothing.
    let remnants = cloud.state().remnants.iter();
    let remnants = Vec::from_iter(remnants.map(|remnant| (remnant.volume, remnant.destroy)));
    assert_eq!(remnants, [(on_ceph, false)]);
    assert!(cloud.state().evictions.is_empty());
    assert_eq!(cloud.volume(on_ceph).refill, None);
}

#[test]
fn no_restore_starts_while_the_lease_may_be_valid() {
    let mut cloud = fenced();
    let restore = cloud.restore_command(VM, None);
    cloud.refuses(restore, "does not answer");
    let expiry = cloud.expiry(VM);
    let of_other_placement = ExpireLease {
        epoch: PlacementEpoch(2),
        ..expiry
    };
    cloud.refuses(Command::ExpireLease(of_other_placement), "changed");

    cloud.connect(HOME);
    cloud.refuses(Command::ExpireLease(expiry), "changed");
    cloud.fence(HOME);
    cloud.refuses(Command::ExpireLease(expiry), "changed");
    assert_eq!(cloud.billed_s(VM), [(0, None)]);
}

#[test]
fn a_host_that_returns_before_the_restore_begins_keeps_its_instance() {
    let mut cloud = fenced();
    let restore = cloud.expire_lease(VM);
    let begin = cloud.begin_command(restore, SPARE);
    cloud.connect(HOME);
    cloud.refuses(begin.clone(), "has returned");
    // The host may have got a new lease before this second fence.
    cloud.fence(HOME);
    cloud.refuses(begin, "has returned");

    cloud.connect(HOME);
    cloud.settle();
    assert_eq!(cloud.operation(restore).status, Status::Failed);
    let instance = cloud.instance(VM);
    assert_eq!(instance.state, InstanceState::Running);
    assert_eq!((instance.node, instance.epoch.0), (HOME, 1));
    assert!(cloud.state().displaced.is_empty() && !cloud.host(HOME).awaits_inspection);
    assert_eq!(cloud.billed_s(VM), [(0, Some(60)), (660, None)]);
}

#[test]
fn the_project_and_the_operator_learn_of_a_failed_restore_unless_the_host_is_back() {
    for is_back in [false, true] {
        let mut cloud = fenced();
        cloud.done(fixture::raise_version(4));
        let restore = cloud.expire_lease(VM);
        if is_back {
            cloud.connect(HOME);
        }
        cloud.done(Command::FailOperation(restore, "no room".to_owned()));
        let problems = cloud.state().problems.iter();
        let failures = problems.filter(|problem| problem.finding.cause.contains("tries again"));
        let audiences = Vec::from_iter(failures.map(|problem| problem.audience));
        match is_back {
            true => assert!(audiences.is_empty(), "{audiences:?}"),
            false => assert_eq!(audiences, [None, Some(fixture::PROJECT)]),
        }
    }
}

#[test]
fn an_instance_without_a_backup_waits_for_its_host() {
    let mut cloud = server(HostFailurePolicy::Restore);
    cloud.fence(HOME);
    cloud.expire_lease(VM);
    assert_eq!(cloud.restore_of(VM), None);
    let instance = cloud.instance(VM);
    assert_eq!(instance.reason, Reason::HostLostWithoutBackup.to_string());
    assert_eq!(recovery::awaited_delay_s(cloud.state(), instance), None);
    cloud.connect(HOME);
    cloud.settle();
    assert_eq!(cloud.instance(VM).state, InstanceState::Running);
}

#[test]
fn a_stop_during_the_wait_is_kept() {
    let mut cloud = fenced();
    cloud.expire_lease(VM);
    cloud.done(action(VM, PowerAction::Stop, false));
    cloud.finish_restore(VM, SPARE);
    assert_eq!(cloud.instance(VM).state, InstanceState::Stopped);
}

#[test]
fn the_new_host_has_a_lease_of_its_own() {
    let mut cloud = fenced();
    let first = cloud.expire_lease(VM);
    cloud.begin(first, SPARE);
    cloud.fence(SPARE);
    cloud.pass(MINUTE_MS);
    assert!(!recovery::is_lost(cloud.state(), cloud.instance(VM)));
    cloud.expire_lease(VM);
    cloud.finish_restore(VM, THIRD);
    assert_eq!(cloud.state().displaced.len(), 4);
}

#[test]
fn a_removal_of_the_host_does_not_disturb_a_waiting_restore() {
    let mut cloud = fenced();
    let restore = cloud.expire_lease(VM);
    cloud.recover(HOME, false);
    assert_eq!(cloud.restore_of(VM), Some(restore));
    cloud.finish_restore(VM, SPARE);
    assert_eq!(cloud.volume(DATA).node, Some(SPARE));
}

#[test]
fn the_policy_changes_only_while_the_guest_is_known_to_be_off() {
    let mut cloud = server(HostFailurePolicy::Keep);
    let restore = Some(HostFailurePolicy::Restore);
    cloud.refuses(set_policy(restore, None), "stop it");
    cloud.done(action(VM, PowerAction::Stop, false));
    cloud.refuses(set_policy(restore, None), "stop it");
    cloud.settle();
    cloud.refuses(set_policy(None, Some(60)), "only together with");
    cloud.refuses(set_policy(restore, Some(29)), "29 is not 30 to");
    let replace = Some(HostFailurePolicy::Replace);
    cloud.refuses(set_policy(replace, None), "cannot follow");

    let delay_s = |cloud: &Cloud| cloud.instance(VM).failover.map(|failover| failover.delay_s);
    cloud.done(set_policy(restore, None));
    assert_eq!(delay_s(&cloud), Some(600));
    cloud.done(set_policy(None, Some(30)));
    cloud.done(set_policy(restore, None));
    assert_eq!(delay_s(&cloud), Some(30));
    cloud.silence(HOME);
    cloud.refuses(set_policy(None, Some(60)), "does not answer");
    cloud.connect(HOME);
    cloud.done(set_policy(Some(HostFailurePolicy::Keep), None));
    assert_eq!(delay_s(&cloud), None);
}

#[test]
fn an_old_agent_gets_no_long_lease() {
    let mut cloud = Cloud::new();
    let launch = new_launch(VM, OLD_HOST, HostFailurePolicy::Restore);
    cloud.refuses(Command::LaunchInstances(launch), "older than 0.4.0");
    cloud.done(fixture::launch_one(VM, OLD_HOST));
    cloud.done(action(VM, PowerAction::Stop, false));
    cloud.settle();
    let restore = Some(HostFailurePolicy::Restore);
    cloud.refuses(set_policy(restore, None), "older than 0.4.0");
}
