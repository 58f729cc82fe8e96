//! The wait for room: its order, its bill and its end.

use nube_state::billing::budget::Action;
use nube_state::command::{LaunchInstances, PowerAction};
use nube_state::compute::instance::sleep::Request;
use nube_state::compute::room::queue;
use nube_state::{Command, DesiredState, HostFailurePolicy, InstanceState, Reason, codec};
use nube_types::limits::ROOM_WAIT_MS;
use nube_types::{InstanceId, Nanos, OperationId};

use super::{FIRST, RUNNING_MIB, SECOND, crowded, crowded_with_sleeper, empty};
use crate::class::HOUR_MS;
use crate::fixture::room::{self, HALF, WHOLE};
use crate::fixture::{self, OTHER, PROJECT, billing};
use crate::storage::restore::{HOME, SPARE};

#[test]
fn a_start_waits_as_pending_and_is_billed_only_once_it_runs() {
    let mut cloud = crowded();
    cloud.pass(2 * HOUR_MS);
    let waiting = cloud.instance(SECOND);
    assert_eq!(waiting.state, InstanceState::Pending);
    assert_eq!(waiting.desired_on_host(), DesiredState::Stopped);
    assert_eq!(cloud.billed_s(SECOND), []);

    cloud.power_and_settle(FIRST, PowerAction::Stop);
    cloud.grant(SECOND, HOME);
    // The deadline of the start counts from the grant.
    cloud.pass(5_000);
    assert_eq!(cloud.instance(SECOND).state, InstanceState::Pending);
    cloud.settle();
    assert_eq!(cloud.billed_s(SECOND), [(7_205, None)]);
}

#[test]
fn projects_take_turns_and_a_snapshot_keeps_their_order() {
    let mut cloud = empty();
    for (id, project) in (1..).zip([PROJECT, PROJECT, PROJECT, OTHER, OTHER]) {
        cloud.pass(1_000);
        cloud.launch_on_home(project, InstanceId(id), WHOLE);
    }
    let order = [1, 4, 2, 5, 3].map(InstanceId);
    assert_eq!(cloud.waiting(), order);
    assert_eq!(
        queue::ahead_of(cloud.state(), cloud.instance(InstanceId(5))),
        3
    );

    let read = codec::decode_snapshot(&codec::encode_snapshot(cloud.state())).expect("own bytes");
    assert!(queue::in_order(&read).map(|instance| instance.id).eq(order));
}

#[test]
fn a_project_that_was_just_served_does_not_overtake_one_that_waits() {
    let mut cloud = empty();
    cloud.launch_on_home(PROJECT, FIRST, WHOLE);
    cloud.pass(1_000);
    cloud.launch_on_home(OTHER, SECOND, WHOLE);
    cloud.grant(FIRST, HOME);
    cloud.settle();
    cloud.pass(1_000);
    cloud.power_and_settle(FIRST, PowerAction::Stop);
    cloud.power_and_settle(FIRST, PowerAction::Start);
    assert_eq!(cloud.waiting(), [SECOND, FIRST]);
}

#[test]
fn of_a_hundred_starts_only_those_that_fit_get_room() {
    let mut cloud = empty();
    cloud.done(billing::overcommit(HOME, None, Some(1_000)));
    let new = |id| fixture::new_instance(InstanceId(id), &format!("web-{id}"), HOME);
    cloud.done(Command::LaunchInstances(LaunchInstances {
        instances: (1..=100).map(new).collect(),
        ..room::launch(PROJECT, FIRST, HALF, HOME)
    }));
    let all = Vec::from_iter(cloud.waiting().into_iter().map(|id| (id, HOME)));
    cloud.refuses_grant(&all, "the room is gone");
    cloud.done(room::grant(&all[..2], OperationId(1)));
    cloud.refuses_grant(&all[2..3], "the room is gone");
    assert_eq!(cloud.waiting().len(), 98);
}

#[test]
fn a_stop_or_a_deletion_ends_the_wait() {
    for (action, state) in [
        (PowerAction::Stop, InstanceState::Stopped),
        (PowerAction::Delete, InstanceState::Deleted),
    ] {
        let mut cloud = crowded();
        cloud.done(cloud.power_command(SECOND, action));
        assert_eq!(cloud.waiting(), [], "{action:?}");
        cloud.settle();
        assert_eq!(cloud.instance(SECOND).state, state);
        assert_eq!(cloud.billed_s(SECOND), []);
    }
}

#[test]
fn a_start_is_given_up_after_a_day() {
    let mut cloud = crowded();
    cloud.pass(ROOM_WAIT_MS - 1);
    assert_eq!(cloud.waiting(), [SECOND]);
    cloud.pass(1);
    cloud.settle();
    cloud.assert_stopped_for(SECOND, Reason::NoRoomInTime);
    cloud.assert_notified(SECOND, "no host has had 640 MiB of memory free");
    assert_eq!(cloud.billed_s(SECOND), []);

    cloud.power_and_settle(SECOND, PowerAction::Start);
    cloud.pass(ROOM_WAIT_MS - 1);
    assert_eq!(cloud.waiting(), [SECOND]);
}

#[test]
fn a_wake_is_given_up_after_a_day_and_the_vm_keeps_its_memory() {
    let mut cloud = crowded_with_sleeper();
    cloud.pass(ROOM_WAIT_MS - 1);
    assert_eq!(cloud.waiting(), [SECOND]);
    cloud.pass(1);
    assert_eq!(cloud.open_request(SECOND), Some(Request::Sleep));
    cloud.answer(SECOND, true);
    assert_eq!(cloud.waiting(), []);
    assert!(cloud.instance(SECOND).sleeps_without_room());
}

#[test]
fn a_wait_on_a_silent_host_gets_no_room_until_the_host_returns() {
    let mut cloud = crowded();
    cloud.power_and_settle(FIRST, PowerAction::Stop);
    cloud.silence(HOME);
    cloud.refuses_grant(&[(SECOND, HOME)], "the room is gone");
    cloud.refuses_grant(&[(SECOND, SPARE)], "cannot move there now");
    cloud.done(room::host(HOME));
    cloud.grant(SECOND, HOME);
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
}

#[test]
fn a_wait_on_a_dead_host_ends_at_its_deadline_or_with_the_hosts_removal() {
    for mut cloud in [crowded(), crowded_with_sleeper()] {
        cloud.fence(HOME);
        let before = cloud.cluster.clone();
        assert_eq!(cloud.waiting(), [SECOND]);
        cloud.pass(ROOM_WAIT_MS);
        assert_eq!(cloud.waiting(), []);

        cloud.cluster = before;
        cloud.done(fixture::remove_node(HOME, true));
        assert_eq!(cloud.waiting(), []);
    }
}

#[test]
fn an_instance_that_is_replaced_during_its_wait_keeps_its_place() {
    let mut cloud = empty();
    cloud.done(Command::LaunchInstances(LaunchInstances {
        on_host_failure: HostFailurePolicy::Replace,
        ..room::launch(PROJECT, FIRST, WHOLE, HOME)
    }));
    cloud.pass(1_000);
    let wait = cloud.instance(FIRST).wait().cloned();
    cloud.fence(HOME);
    cloud.done(fixture::replace(FIRST, HOME, 1, SPARE));
    assert_eq!(cloud.instance(FIRST).wait(), wait.as_ref());
    assert_eq!(cloud.memory_used_mib(SPARE), 0);
    cloud.grant(FIRST, SPARE);
    cloud.settle();
    assert_eq!(cloud.billed_s(FIRST), [(1, None)]);
}

#[test]
fn a_vm_that_sleeps_without_room_gets_room_to_shut_down_only_on_its_own_host() {
    let mut cloud = crowded_with_sleeper();
    cloud.done(cloud.power_command(SECOND, PowerAction::Stop));
    cloud.refuses_grant(&[(SECOND, SPARE)], "cannot move there now");
    cloud.done(cloud.power_command(FIRST, PowerAction::Stop));
    let off = fixture::observed(
        FIRST,
        InstanceState::Stopped,
        cloud.instance(FIRST).generation,
    );
    cloud.report(HOME, vec![off], false);
    cloud.grant(SECOND, HOME);
    cloud.answer(SECOND, false);
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
    cloud.settle();
    assert_eq!((cloud.memory_used_mib(HOME), cloud.waiting()), (0, vec![]));
}

#[test]
fn a_spending_limit_ends_the_wait() {
    for mut cloud in [crowded(), crowded_with_sleeper()] {
        cloud.done(billing::budget(Nanos(1_000_000), &[(100, Action::Stop)]));
        assert_eq!(cloud.waiting(), [SECOND]);
        cloud.lead(HOUR_MS);
        cloud.settle();
        cloud.assert_stopped_for(SECOND, Reason::SpendingLimit);
    }
}

#[test]
fn a_reboot_of_a_vm_that_sleeps_without_room_waits_for_room() {
    let mut cloud = crowded_with_sleeper();
    cloud.power_and_settle(SECOND, PowerAction::Reboot);
    assert!(cloud.instance(SECOND).awaits_start());
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
}

#[test]
fn a_reboot_of_a_vm_that_sleeps_without_room_may_bill_its_shutdown() {
    let mut cloud = crowded_with_sleeper();
    assert!(cloud.state().overruns.get(&SECOND).is_none());
    cloud.power_and_settle(SECOND, PowerAction::Reboot);
    assert!(cloud.state().overruns.get(&SECOND).is_some());
}
