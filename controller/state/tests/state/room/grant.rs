//! The grant of room, on an instance's own host and by a move.

use nube_billing::Subject;
use nube_state::cluster::operation::Status;
use nube_state::cluster::operation::moves::Task;
use nube_state::command::PowerAction;
use nube_state::compute::instance::sleep::Request;
use nube_state::compute::lab::change::LabEdit;
use nube_state::{Command, InstanceState};
use nube_types::OperationId;

use super::{Cloud, FIRST, RUNNING_MIB, SECOND, THIRD, crowded, crowded_with_sleeper, empty};
use crate::fixture::lab::{self, PC, ROUTER};
use crate::fixture::room::{self, HALF, WHOLE};
use crate::fixture::{self, OTHER, PROJECT};
use crate::storage::restore::{HOME, MINUTE_MS, SPARE};

#[test]
fn a_wake_on_the_own_host_needs_a_grant_for_the_release() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    cloud.sleep_and_release(FIRST);
    cloud.done(cloud.sleep_command(FIRST, Request::Wake));
    assert_eq!(cloud.waiting(), [FIRST]);
    assert_eq!(cloud.instance(FIRST).undone_release(), 0);

    cloud.pass(MINUTE_MS);
    cloud.grant(FIRST, HOME);
    let instance = cloud.instance(FIRST);
    let released = instance.sleep.as_ref().map(|sleep| sleep.last.released);
    assert_eq!(Some(instance.undone_release()), released);
    cloud.answer(FIRST, false);
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
    assert_eq!(cloud.billed_s(FIRST).last(), Some(&(60, None)));

    // The promise that the grant has undone does not count for the next sleep.
    cloud.fall_asleep(FIRST);
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
}

#[test]
fn a_stopped_instance_moves_to_a_host_with_room_and_starts_there() {
    let mut cloud = crowded();
    let operation = cloud.grant(SECOND, SPARE);
    assert_eq!(cloud.memory_used_mib(SPARE), RUNNING_MIB);
    assert_eq!(cloud.billed_s(SECOND), []);
    cloud.pass(MINUTE_MS);
    cloud.complete_move(operation, SPARE);

    let moved = cloud.instance(SECOND);
    assert_eq!((moved.node, moved.state), (SPARE, InstanceState::Running));
    assert_eq!(cloud.operation(operation).status, Status::Succeeded);
    assert_eq!(
        [HOME, SPARE].map(|host| cloud.memory_used_mib(host)),
        [RUNNING_MIB; 2]
    );
    assert_eq!(cloud.billed_s(SECOND), [(60, None)]);
}

#[test]
fn a_sleeping_vm_changes_hosts_with_its_memory_in_one_entry() {
    let mut cloud = crowded_with_sleeper();
    let billed_awake = cloud.billed_s(SECOND);
    let operation = cloud.grant(SECOND, SPARE);
    cloud.done(Command::BeginMove(operation, SPARE));
    cloud.pass(MINUTE_MS);
    assert!(
        cloud
            .operation(operation)
            .as_move()
            .is_some_and(|work| work.is_asleep)
    );
    assert!(cloud.instance(SECOND).node == HOME && cloud.instance(SECOND).sleeps_without_room());

    cloud.done(room::finished(operation, SPARE, Task::Receive));
    let moved = cloud.instance(SECOND);
    assert!(moved.node == SPARE && moved.is_billed_asleep() && moved.holds_room());
    assert_eq!(
        [HOME, SPARE].map(|host| cloud.memory_used_mib(host)),
        [RUNNING_MIB; 2]
    );
    assert_eq!(cloud.open_request(SECOND), Some(Request::Wake));
    assert_eq!(cloud.billed_s(SECOND), billed_awake);

    cloud.done(room::finished(operation, SPARE, Task::Finish));
    cloud.settle();
    cloud.answer(SECOND, false);
    assert_eq!(cloud.billed_s(SECOND).last(), Some(&(60, None)));
    assert_eq!(cloud.billed_s(Subject::Memory(SECOND)), [(0, Some(60))]);
}

#[test]
fn a_wake_for_the_hosts_own_work_is_not_worth_a_move() {
    let mut cloud = crowded_with_sleeper();
    cloud.journal(SECOND, |entry| entry.wants_room_for_work = true);
    cloud.refuses_grant(&[(SECOND, SPARE)], "cannot move there now");
    cloud.journal(SECOND, |entry| entry.wants_room_for_work = false);
    cloud.grant(SECOND, SPARE);
}

#[test]
fn saved_memory_moves_only_to_an_open_host_whose_agent_can_take_it() {
    let mut cloud = crowded_with_sleeper();
    cloud.done(lab::capable_host(cloud.host(SPARE).facts.clone()));
    cloud.refuses_grant(&[(SECOND, SPARE)], "cannot move there now");
    cloud.done(room::host(SPARE));
    cloud.done(Command::SetNodeDrained(SPARE, true));
    cloud.refuses_grant(&[(SECOND, SPARE)], "cannot move there now");
    cloud.done(Command::SetNodeDrained(SPARE, false));
    cloud.grant(SECOND, SPARE);
}

#[test]
fn a_stale_grant_is_refused() {
    const GONE: &str = "the instance or the room is gone";
    let mut cloud = crowded();
    cloud.launch_on_home(OTHER, THIRD, WHOLE);
    cloud.refuses_grant(&[(SECOND, HOME)], GONE);
    cloud.refuses_grant(&[(FIRST, SPARE)], GONE);
    cloud.refuses_grant(&[(SECOND, SPARE), (THIRD, SPARE)], GONE);

    // A queued move has its room, and its instance gets no second grant.
    cloud.grant(SECOND, SPARE);
    cloud.refuses_grant(&[(THIRD, SPARE)], GONE);
    cloud.power_and_settle(FIRST, PowerAction::Stop);
    cloud.refuses_grant(&[(SECOND, HOME)], GONE);

    cloud.power_and_settle(THIRD, PowerAction::Stop);
    cloud.refuses_grant(&[(THIRD, HOME)], GONE);
    cloud.power_and_settle(THIRD, PowerAction::Start);
    cloud.grant(THIRD, HOME);
}

#[test]
fn a_stop_frees_the_room_of_a_queued_move() {
    let mut cloud = crowded();
    let operation = cloud.grant(SECOND, SPARE);
    cloud.power_and_settle(SECOND, PowerAction::Stop);
    assert_eq!(cloud.operation(operation).status, Status::Failed);
    assert_eq!(cloud.memory_used_mib(SPARE), 0);
}

#[test]
fn a_resize_does_not_outgrow_the_room_of_a_queued_move() {
    let mut cloud = empty();
    cloud.launch_on_home(PROJECT, FIRST, HALF);
    cloud.launch_on_home(PROJECT, SECOND, HALF);
    let operation = cloud.grant(FIRST, SPARE);
    cloud.complete_move(operation, SPARE);
    let operation = cloud.grant(SECOND, SPARE);
    // Either the resize or the move must give way.
    cloud.apply(cloud.resize_command(SECOND, WHOLE));
    if cloud.operation(operation).is_running() {
        cloud.complete_move(operation, SPARE);
    }
    let used_mib = cloud.memory_used_mib(SPARE);
    assert!(used_mib <= 1_024, "{used_mib} MiB");
}

#[test]
fn a_target_that_dies_costs_neither_the_place_nor_the_saved_memory() {
    for mut cloud in [crowded(), crowded_with_sleeper()] {
        let was_asleep = cloud.instance(SECOND).is_asleep();
        let operation = cloud.grant(SECOND, SPARE);
        cloud.done(Command::BeginMove(operation, SPARE));
        cloud.silence(SPARE);
        cloud.pass(1_000);
        assert_eq!(cloud.operation(operation).status, Status::Failed);
        let instance = cloud.instance(SECOND);
        assert_eq!((instance.node, instance.is_asleep()), (HOME, was_asleep));
        assert_eq!(
            instance.wait().map(|wait| wait.since),
            Some(fixture::at_ms(0))
        );

        cloud.done(room::host(SPARE));
        cloud.done(room::finished(operation, SPARE, Task::Discard));
        cloud.refuses_grant(&[(SECOND, SPARE)], "cannot move there now");
        cloud.pass(5 * MINUTE_MS);
        cloud.grant(SECOND, SPARE);
    }
}

#[test]
fn a_cold_move_of_a_running_vm_keeps_its_room_for_the_restart() {
    let mut cloud = crowded();
    cloud.done(room::move_to(FIRST, SPARE, true));
    cloud.complete_move(room::MOVE, SPARE);
    assert_eq!(cloud.instance(FIRST).state, InstanceState::Running);
    assert_eq!(cloud.memory_used_mib(SPARE), RUNNING_MIB);
    cloud.grant(SECOND, HOME);
}

#[test]
fn a_cold_move_of_a_sleeper_takes_no_room_along_that_it_got_for_its_shutdown() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    cloud.sleep_and_release(FIRST);
    cloud.done(room::move_to(FIRST, SPARE, true));
    cloud.done(Command::BeginMove(room::MOVE, SPARE));
    cloud.journal(FIRST, |entry| entry.wants_room = true);
    cloud.grant(FIRST, HOME);
    assert!(cloud.instance(FIRST).holds_room());
    cloud.settle();
    assert_eq!(cloud.instance(FIRST).state, InstanceState::Stopped);
    assert!(!cloud.instance(FIRST).holds_room());
}

#[test]
fn an_operators_move_of_a_sleeping_vm_neither_wakes_it_nor_takes_room() {
    let mut cloud = empty();
    cloud.run_on_home(PROJECT, FIRST, WHOLE);
    cloud.sleep_and_release(FIRST);
    cloud.done(room::move_to(FIRST, SPARE, false));
    cloud.complete_move(room::MOVE, SPARE);
    let moved = cloud.instance(FIRST);
    assert!(moved.node == SPARE && moved.sleeps_without_room());
    assert_eq!(
        (cloud.open_request(FIRST), cloud.memory_used_mib(SPARE)),
        (None, 0)
    );
}

/// [`PC`] and [`ROUTER`] wait on [`HOME`], and need all of it.
fn waiting_lab() -> Cloud {
    let mut up = lab::whole(HOME);
    for server in &mut up.definition.as_mut().expect("defined").servers {
        server.instance_type = HALF.to_owned();
    }
    for (_, launch) in &mut up.launches {
        launch.instance_type = HALF.to_owned();
    }
    let mut cloud = empty();
    cloud.done(lab::up(up));
    cloud.settle();
    cloud
}

#[test]
fn a_lab_gets_room_whole_or_not_at_all() {
    let mut cloud = waiting_lab();
    cloud.run_on_home(OTHER, FIRST, HALF);
    cloud.refuses_grant(&[(PC, HOME)], "more servers of its lab wait");
    cloud.refuses_grant(&[(PC, HOME), (ROUTER, HOME)], "the room is gone");
    assert_eq!(cloud.waiting(), [PC, ROUTER]);

    cloud.done(room::grant(&[(ROUTER, SPARE), (PC, HOME)], OperationId(1)));
    cloud.complete_move(OperationId(1), SPARE);
    assert_eq!(
        [PC, ROUTER].map(|id| cloud.instance(id).state),
        [InstanceState::Running; 2]
    );
}

#[test]
fn a_lab_has_one_place_in_the_queue() {
    let mut cloud = waiting_lab();
    cloud.pass(1_000);
    cloud.launch_on_home(OTHER, FIRST, HALF);
    assert_eq!(cloud.waiting(), [PC, ROUTER, FIRST]);
}

#[test]
fn traffic_for_one_server_of_a_sleeping_lab_asks_for_the_room_of_all() {
    let both = [(PC, HOME), (ROUTER, HOME)];
    let mut cloud = waiting_lab();
    cloud.done(room::grant(&both, OperationId(1)));
    cloud.settle();
    cloud.done(lab::edit(LabEdit::Sleep));
    for id in [PC, ROUTER] {
        cloud.answer(id, true);
        cloud.release(id);
    }
    assert_eq!(cloud.memory_used_mib(HOME), 0);

    cloud.journal(PC, |entry| entry.wants_room = true);
    cloud.refuses_grant(&both[..1], "more servers of its lab wait");
    cloud.done(room::grant(&both, OperationId(1)));
    assert_eq!(cloud.waiting(), []);
}
