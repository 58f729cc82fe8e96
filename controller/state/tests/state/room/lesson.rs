//! The instances of a class with hours release their room, and others give way to its lessons.

use nube_state::cluster::operation;
use nube_state::command::{LaunchInstances, LaunchOptions, PowerAction};
use nube_state::compute::instance::sleep::Request;
use nube_state::compute::room::grant::{self, Sacrifice};
use nube_state::storage::backup::Origin;
use nube_state::{Command, InstanceState, Reason};

use super::{Cloud, FIRST, RUNNING_MIB, SECOND, THIRD, furnished};
use crate::class::{DAY_MS, HOUR_MS, class_owner, collect, period, set_hours, week};
use crate::fixture::room::{self, CONTAINER, ORDINARY, WHOLE, WHOLE_MIB, vacate};
use crate::fixture::{OTHER, PROJECT, at_ms};
use crate::storage::restore::{HOME, MINUTE_MS, SPARE, loss};

/// [`PROJECT`] is a student's, whose class has a lesson for the next hour.
fn in_lesson() -> Cloud {
    let mut cloud = furnished(Cloud::in_class());
    cloud.done(set_hours(true, HOUR_MS));
    cloud
}

/// [`FIRST`] of another project fills [`HOME`], where the student's [`SECOND`] waits.
fn displacing(size: &str) -> Cloud {
    let mut cloud = in_lesson();
    cloud.run_on_home(OTHER, FIRST, size);
    cloud.launch_on_home(PROJECT, SECOND, ORDINARY);
    cloud
}

fn end_lesson(cloud: &mut Cloud) {
    cloud.pass(HOUR_MS);
    cloud.done(Command::AdvanceTimetable(
        class_owner(),
        at_ms(HOUR_MS),
        period(false, DAY_MS),
    ));
    cloud.lead(0);
}

fn sacrifice(cloud: &Cloud) -> Option<Sacrifice> {
    grant::sacrifice(cloud.state(), cloud.instance(FIRST))
}

#[test]
fn hours_make_a_class_release_the_room_of_any_type() {
    let mut cloud = furnished(Cloud::in_class());
    cloud.run_on_home(PROJECT, FIRST, ORDINARY);
    cloud.power_and_settle(FIRST, PowerAction::Stop);
    assert_eq!(cloud.memory_used_mib(HOME), WHOLE_MIB);
    cloud.done(set_hours(false, HOUR_MS));
    assert_eq!(cloud.memory_used_mib(HOME), 0);
}

#[test]
fn a_class_releases_its_room_after_a_lesson_and_asks_for_it_at_the_next() {
    let mut cloud = in_lesson();
    cloud.run_on_home(PROJECT, FIRST, ORDINARY);
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
    end_lesson(&mut cloud);
    cloud.answer(FIRST, true);
    cloud.release(FIRST);
    assert_eq!((cloud.memory_used_mib(HOME), cloud.waiting()), (0, vec![]));

    cloud.lead(DAY_MS - HOUR_MS);
    let next = period(true, DAY_MS + HOUR_MS);
    cloud.done(Command::AdvanceTimetable(
        class_owner(),
        at_ms(DAY_MS),
        next,
    ));
    cloud.lead(0);
    assert_eq!(cloud.waiting(), [FIRST]);
    cloud.grant(FIRST, HOME);
    cloud.answer(FIRST, false);
    assert_eq!(cloud.billed_s(FIRST), [(0, Some(3_600)), (86_400, None)]);
}

/// [`FIRST`] has saved its memory for a collection, and its host has offered its room.
fn collecting() -> Cloud {
    let mut cloud = in_lesson();
    cloud.run_on_home(PROJECT, FIRST, ORDINARY);
    loss::report(&mut cloud, Origin::Instance(FIRST), true);
    cloud.done(collect(1, 0));
    cloud.answer(FIRST, true);
    cloud.release(FIRST);
    cloud
}

#[test]
fn a_vm_keeps_its_room_during_a_collection() {
    let mut cloud = collecting();
    assert_eq!(cloud.memory_used_mib(HOME), RUNNING_MIB);
    assert!(!grant::is_leaving(cloud.state(), cloud.instance(FIRST)));
    let backup = operation::running(cloud.state())
        .find(|running| running.as_backup().is_some())
        .map(|running| running.id);
    cloud.store(backup.expect("a backup runs"), |_| ());
    cloud.lead(1);
    assert_eq!(cloud.open_request(FIRST), Some(Request::Wake));
    assert_eq!(
        (cloud.memory_used_mib(HOME), cloud.waiting()),
        (RUNNING_MIB, vec![])
    );
}

#[test]
fn the_end_of_a_lesson_frees_the_room_of_a_vm_that_is_being_collected() {
    let mut cloud = collecting();
    cloud.done(set_hours(false, DAY_MS));
    assert_eq!(cloud.memory_used_mib(HOME), 0);
}

#[test]
fn a_lesson_comes_before_those_that_have_waited_longer() {
    let mut cloud = in_lesson();
    cloud.launch_on_home(OTHER, FIRST, WHOLE);
    cloud.pass(1_000);
    cloud.launch_on_home(PROJECT, SECOND, ORDINARY);
    cloud.launch_on_home(PROJECT, THIRD, ORDINARY);
    assert_eq!(cloud.waiting(), [SECOND, THIRD, FIRST]);
}

#[test]
fn the_end_of_a_lesson_ends_its_waits() {
    for (is_binding, reason) in [
        (true, Reason::OutsideHours),
        (false, Reason::OutsideTimetable),
    ] {
        let mut cloud = displacing(WHOLE);
        let hours = (week(is_binding), period(true, HOUR_MS));
        cloud.done(Command::SetTimetable(class_owner(), Some(hours)));
        end_lesson(&mut cloud);
        cloud.settle();
        cloud.assert_stopped_for(SECOND, reason);
    }
}

#[test]
fn a_launch_can_await_a_lesson_whose_hours_are_not_binding() {
    let mut cloud = furnished(Cloud::in_class());
    let hours = (week(false), period(false, HOUR_MS));
    cloud.done(Command::SetTimetable(class_owner(), Some(hours)));
    for (id, awaits_lesson) in [(FIRST, true), (SECOND, false)] {
        let options = LaunchOptions {
            awaits_lesson,
            ..LaunchOptions::default()
        };
        cloud.done(Command::LaunchInstances(LaunchInstances {
            options: Some(options),
            ..room::launch(PROJECT, id, ORDINARY, HOME)
        }));
    }
    cloud.settle();
    assert_eq!(cloud.instance(FIRST).state, InstanceState::Stopped);
    assert_eq!(cloud.waiting(), [SECOND]);
}

#[test]
fn a_vm_sleeps_for_a_lesson_and_resumes_after_it() {
    let mut cloud = displacing(WHOLE);
    assert_eq!(sacrifice(&cloud), Some(Sacrifice::Time));
    cloud.done(vacate(FIRST));
    assert_eq!(cloud.open_request(FIRST), Some(Request::SleepUntilWoken));
    cloud.assert_notified(FIRST, "a lesson needs its memory");
    let events = Vec::from_iter(cloud.state().events.iter());
    let event = events.last().expect("the launches have events");
    assert_eq!(event.id, FIRST.to_string());
    assert!(event.detail.contains("a lesson needs"), "{event:?}");
    cloud.answer(FIRST, true);
    cloud.refuses_grant(&[(SECOND, HOME)], "the room is gone");
    cloud.release(FIRST);
    assert_eq!(cloud.waiting(), [SECOND, FIRST]);
    cloud.grant(SECOND, HOME);
    cloud.settle();

    end_lesson(&mut cloud);
    cloud.answer(SECOND, true);
    cloud.release(SECOND);
    cloud.grant(FIRST, HOME);
    assert_eq!(cloud.open_request(FIRST), Some(Request::Wake));
    cloud.answer(FIRST, false);
    assert_eq!(cloud.billed_s(FIRST).last(), Some(&(3_600, None)));
}

#[test]
fn a_container_is_stopped_for_a_lesson_only_while_it_sleeps() {
    let mut cloud = displacing(CONTAINER);
    cloud.done(vacate(FIRST));
    assert_eq!(cloud.instance(FIRST).state, InstanceState::Running);

    cloud.fall_asleep(FIRST);
    assert_eq!(cloud.memory_used_mib(HOME), WHOLE_MIB);
    cloud.done(vacate(FIRST));
    cloud.settle();
    cloud.assert_stopped_for(FIRST, Reason::RoomNeeded);
    cloud.assert_notified(FIRST, "another server needs its room");
    cloud.grant(SECOND, HOME);
}

#[test]
fn neither_an_ordinary_vm_nor_one_in_its_lesson_gives_way() {
    for project in [OTHER, PROJECT] {
        let mut cloud = in_lesson();
        cloud.run_on_home(project, FIRST, ORDINARY);
        let before = cloud.instance(FIRST).clone();
        cloud.done(vacate(FIRST));
        assert_eq!((sacrifice(&cloud), cloud.instance(FIRST)), (None, &before));
    }
}

#[test]
fn a_server_that_is_lost_in_its_lesson_is_restored_to_a_full_host_and_waits_there() {
    let mut cloud = in_lesson();
    cloud.run_on_home(PROJECT, FIRST, ORDINARY);
    cloud.back_up(Origin::Instance(FIRST));
    cloud.done(Command::LaunchInstances(room::launch(
        OTHER, SECOND, WHOLE, SPARE,
    )));
    cloud.settle();
    cloud.grant(SECOND, SPARE);
    cloud.settle();
    cloud.silence(HOME);
    cloud.pass(3 * MINUTE_MS);
    cloud.recover(HOME, false);
    cloud.begin(cloud.restore_of(FIRST).expect("a restore"), SPARE);
    cloud.settle();
    assert_eq!(cloud.instance(FIRST).node, SPARE);
    assert_eq!(
        (cloud.memory_used_mib(SPARE), cloud.waiting()),
        (RUNNING_MIB, vec![FIRST])
    );
}
