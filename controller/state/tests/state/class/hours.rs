//! Timetables, and what is billed outside a class's hours.

use nube_billing::UtcMonth;
use nube_state::billing::budget;
use nube_state::command::PowerAction;
use nube_state::compute::instance::sleep::Request;
use nube_state::compute::timetable::Owner;
use nube_state::identity::child::UpdateChild;
use nube_state::identity::child::limits::Limits;
use nube_state::{Command, DesiredState, HostFailurePolicy, Quota, State};
use nube_types::{InstanceId, Nanos, OperationId};

use super::{DAY_MS, HOUR_MS, class_owner, period, set_hours, term, week};
use crate::fixture::class::{QUOTA, limits};
use crate::fixture::{self, PROJECT, at_ms};
use crate::storage::restore::cloud::new_launch;
use crate::storage::restore::{HOME, MINUTE_MS, VM};

fn advance(owner: Owner, after_ms: u64, is_open: bool, until_ms: u64) -> Command {
    Command::AdvanceTimetable(owner, at_ms(after_ms), period(is_open, until_ms))
}

#[test]
fn a_lesson_is_billed_to_its_end_even_if_the_leader_is_late() {
    let mut cloud = term();
    cloud.done(set_hours(true, HOUR_MS));
    cloud.pass(HOUR_MS + 20 * MINUTE_MS);
    cloud.done(advance(class_owner(), HOUR_MS, false, DAY_MS));
    assert_eq!(cloud.billed_s(VM), [(0, Some(3_600))]);
    assert!(cloud.instance(VM).is_held_asleep());
}

#[test]
fn an_extra_lesson_is_not_audited_as_new_hours() {
    let mut cloud = term();
    let commands = [set_hours(false, DAY_MS), set_hours(true, HOUR_MS)];
    for (command, number) in commands.into_iter().zip(1..) {
        let request = fixture::request(number, 1);
        cloud.cluster.apply(Some(request), command);
    }
    assert_eq!(cloud.events("class.hours"), ["linux: 1 a week in UTC"]);
    assert_eq!(cloud.events("class.open").len(), 1);
}

#[test]
fn new_hours_end_the_running_lesson_even_if_they_are_not_binding() {
    let mut cloud = term();
    for is_open in [true, false] {
        let hours = (week(false), period(is_open, HOUR_MS));
        cloud.done(Command::SetTimetable(class_owner(), Some(hours)));
    }
    let request = cloud.instance(VM).sleep.as_ref().map(|sleep| sleep.request);
    assert_eq!(request, Some(Request::Sleep));
}

#[test]
fn new_hours_start_no_server_that_was_stopped_in_the_running_lesson() {
    let mut cloud = term();
    let hours = (week(false), period(true, HOUR_MS));
    cloud.done(Command::SetTimetable(class_owner(), Some(hours)));
    cloud.done(fixture::action(VM, PowerAction::Stop, false));
    cloud.settle();
    cloud.done(set_hours(true, 2 * HOUR_MS));
    assert_eq!(cloud.instance(VM).desired, DesiredState::Stopped);
}

#[test]
fn a_sleep_defers_the_minimum_charge_and_a_stop_keeps_it() {
    let spent = |state: &State| budget::spent(state, PROJECT, UtcMonth::containing(state.time));
    let mut cloud = term();
    cloud.done(set_hours(true, HOUR_MS));
    cloud.pass(10_000);
    let with_minimum = spent(cloud.state());

    cloud.done(Command::RequestSleep(PROJECT, VM, Request::Sleep));
    cloud.report_sleep(true);
    assert!(spent(cloud.state()) < with_minimum);
    cloud.done(Command::RequestSleep(PROJECT, VM, Request::Wake));
    cloud.report_sleep(false);
    assert_eq!(spent(cloud.state()), with_minimum);

    cloud.done(fixture::action(VM, PowerAction::Stop, false));
    cloud.settle();
    assert_eq!(spent(cloud.state()), with_minimum);
}

#[test]
fn nothing_runs_between_binding_lessons_and_everything_starts_for_the_next() {
    let late = InstanceId(91);
    let mut cloud = term();
    cloud.done(set_hours(false, HOUR_MS));
    cloud.report_sleep(true);
    let wake = Command::RequestSleep(PROJECT, VM, Request::Wake);
    cloud.refuses(wake, "only during its class's hours");
    cloud.done(Command::LaunchInstances(new_launch(
        late,
        HOME,
        HostFailurePolicy::Keep,
    )));
    assert_eq!(cloud.instance(late).desired, DesiredState::Stopped);

    cloud.lead(HOUR_MS);
    cloud.done(advance(class_owner(), HOUR_MS, true, 2 * HOUR_MS));
    cloud.lead(0);
    cloud.report_sleep(false);
    cloud.done(fixture::room::grant(&[(late, HOME)], OperationId(1)));
    cloud.settle();
    for id in [VM, late] {
        assert_eq!(cloud.billed_s(id).last(), Some(&(3_600, None)), "{id}");
    }
}

#[test]
fn an_instance_s_own_timetable_lets_it_be_woken_between_lessons() {
    let owner = || Owner::Instance(PROJECT, VM);
    let set = |is_binding| {
        Command::SetTimetable(owner(), Some((week(is_binding), period(true, HOUR_MS))))
    };
    let mut cloud = term();
    cloud.refuses(set(true), "only the hours of a class");
    cloud.done(set(false));
    cloud.pass(HOUR_MS);
    cloud.done(advance(owner(), HOUR_MS, false, DAY_MS));
    cloud.report_sleep(true);
    cloud.done(Command::RequestSleep(PROJECT, VM, Request::Wake));
    cloud.report_sleep(false);

    // A repeated entry of the leader does not put it to sleep again.
    cloud.done(advance(owner(), HOUR_MS, false, DAY_MS));
    assert!(
        cloud
            .instance(VM)
            .sleep
            .as_ref()
            .is_some_and(|sleep| sleep.pending.is_none())
    );

    cloud.done(fixture::action(VM, PowerAction::Delete, false));
    cloud.settle();
    assert!(cloud.state().timetables.is_empty());
}

#[test]
fn a_lesson_that_ends_or_begins_during_a_collection_takes_effect_after_it() {
    for is_open in [false, true] {
        let mut cloud = term();
        let hours = (week(false), period(!is_open, MINUTE_MS));
        cloud.done(Command::SetTimetable(class_owner(), Some(hours)));
        if is_open {
            cloud.done(Command::RequestSleep(PROJECT, VM, Request::Sleep));
        }
        cloud.done(super::collect(1, 0));
        cloud.report_sleep(true);
        cloud.pass(MINUTE_MS);
        cloud.done(advance(class_owner(), MINUTE_MS, is_open, HOUR_MS));
        cloud.finish_backup();
        cloud.lead(1);
        let request = cloud.instance(VM).sleep.as_ref().map(|sleep| sleep.request);
        assert_eq!(
            request,
            Some(if is_open {
                Request::Wake
            } else {
                Request::Sleep
            })
        );
    }
}

#[test]
fn a_server_that_sleeps_at_its_limit_joins_the_lesson_when_the_limit_is_raised() {
    let limit = |nanos| {
        let limits = Limits {
            spending: Some(Nanos(nanos)),
            sleeps_at_limit: true,
            ..limits()
        };
        let quota = Quota {
            image_mib: Some(4_096),
            ..QUOTA
        };
        Command::UpdateChild(Box::new(UpdateChild {
            project: PROJECT,
            quota,
            limits,
        }))
    };
    let mut cloud = term();
    cloud.done(Command::SetTimetable(
        class_owner(),
        Some((week(false), period(false, HOUR_MS))),
    ));
    cloud.lead(MINUTE_MS);
    cloud.done(Command::RequestSleep(PROJECT, VM, Request::Sleep));
    cloud.report_sleep(true);
    cloud.done(limit(1));
    cloud.lead(HOUR_MS - MINUTE_MS);
    assert!(cloud.instance(VM).is_held_asleep());
    cloud.done(advance(class_owner(), HOUR_MS, true, 2 * HOUR_MS));
    cloud.done(limit(1_000_000_000_000));
    cloud.lead(1);
    let request = cloud.instance(VM).sleep.as_ref().map(|sleep| sleep.request);
    assert_eq!(request, Some(Request::Wake));
}
