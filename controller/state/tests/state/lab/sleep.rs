//! A lab sleeps and wakes together.

use nube_state::Command;
use nube_state::command::PowerAction;
use nube_state::compute::instance::sleep::{ReportSleep, Request};
use nube_state::compute::lab::change::LabEdit;
use nube_types::InstanceId;
use nube_types::sleep::Entry;

use super::running_lab;
use crate::fixture::lab::{PC, ROUTER, edit};
use crate::fixture::{self, PROJECT};
use crate::storage::restore::HOME;
use crate::storage::restore::cloud::Cloud;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    Busy,
    Idle,
    Asleep,
    /// The member is awake only for its host's work.
    BrieflyAwake,
}

/// The host reports on a member, after it has dealt with the member's last request.
fn report(cloud: &mut Cloud, id: InstanceId, activity: Activity) {
    let sleep = cloud.instance(id).sleep.as_ref();
    let request = sleep.map_or(0, |sleep| sleep.pending.unwrap_or(sleep.last.request));
    report_after(cloud, id, activity, request);
}

fn report_after(cloud: &mut Cloud, id: InstanceId, activity: Activity, request: u64) {
    cloud.pass(1_000);
    let entry = Entry {
        sequence: cloud.state().index,
        at_ms: cloud.cluster.now_ms,
        is_asleep: activity == Activity::Asleep,
        is_idle: activity == Activity::Idle,
        is_brief: activity == Activity::BrieflyAwake,
        request,
        ..Entry::default()
    };
    cloud.done(Command::ReportSleep(ReportSleep {
        node: HOME,
        sent_at_ms: cloud.cluster.now_ms,
        entries: [(id, (cloud.instance(id).epoch, entry))].into(),
    }));
}

/// Returns what the host still has to do with [`PC`] and with [`ROUTER`].
fn pending(cloud: &Cloud) -> [Option<Request>; 2] {
    [PC, ROUTER].map(|id| {
        let sleep = cloud.instance(id).sleep.as_ref()?;
        sleep.pending.map(|_| sleep.request)
    })
}

fn sleeping_lab() -> Cloud {
    let mut cloud = running_lab();
    cloud.done(edit(LabEdit::Sleep));
    assert_eq!(pending(&cloud), [Some(Request::Sleep); 2]);
    report(&mut cloud, PC, Activity::Asleep);
    report(&mut cloud, ROUTER, Activity::Asleep);
    assert_eq!(pending(&cloud), [None; 2]);
    cloud
}

#[test]
fn a_lab_sleeps_only_when_all_members_are_idle_at_once() {
    let mut cloud = running_lab();
    report(&mut cloud, PC, Activity::Idle);
    report(&mut cloud, PC, Activity::Busy);
    report(&mut cloud, ROUTER, Activity::Idle);
    assert_eq!(pending(&cloud), [None; 2]);
    report(&mut cloud, PC, Activity::Idle);
    assert_eq!(pending(&cloud), [Some(Request::Sleep); 2]);
}

#[test]
fn a_lab_sleeps_when_its_last_busy_member_is_stopped_or_deleted() {
    for action in [PowerAction::Stop, PowerAction::Delete] {
        let mut cloud = running_lab();
        report(&mut cloud, PC, Activity::Idle);
        cloud.done(fixture::action(ROUTER, action, false));
        cloud.lead(1_000);
        assert_eq!(pending(&cloud), [Some(Request::Sleep), None], "{action:?}");
    }
}

#[test]
fn a_lab_wakes_with_one_member_but_not_for_its_host_s_work() {
    let mut cloud = sleeping_lab();
    report(&mut cloud, PC, Activity::BrieflyAwake);
    report(&mut cloud, PC, Activity::Asleep);
    assert_eq!(pending(&cloud), [None; 2]);
    report(&mut cloud, PC, Activity::Busy);
    assert_eq!(pending(&cloud), [None, Some(Request::Wake)]);
}

#[test]
fn a_request_to_one_member_reaches_all() {
    let mut cloud = running_lab();
    cloud.done(Command::RequestSleep(PROJECT, PC, Request::Sleep));
    assert_eq!(pending(&cloud), [Some(Request::Sleep); 2]);
    for wake in [
        Command::RequestSleep(PROJECT, PC, Request::Wake),
        fixture::action(PC, PowerAction::Start, false),
        edit(LabEdit::Wake),
    ] {
        let mut cloud = sleeping_lab();
        cloud.done(wake);
        assert_eq!(pending(&cloud), [Some(Request::Wake); 2]);
    }
}

#[test]
fn the_start_of_a_stopped_member_wakes_the_others() {
    let mut cloud = sleeping_lab();
    cloud.done(fixture::action(PC, PowerAction::Stop, false));
    cloud.settle();
    assert_eq!(pending(&cloud), [None; 2]);
    cloud.done(fixture::action(PC, PowerAction::Start, false));
    assert_eq!(pending(&cloud), [None, Some(Request::Wake)]);
}

#[test]
fn a_report_that_crosses_a_request_does_not_undo_it() {
    let mut cloud = sleeping_lab();
    cloud.done(edit(LabEdit::Wake));
    let wake = cloud
        .instance(PC)
        .sleep
        .as_ref()
        .and_then(|sleep| sleep.pending);
    cloud.done(edit(LabEdit::Sleep));
    report_after(&mut cloud, PC, Activity::Busy, wake.expect("requested"));
    assert_eq!(pending(&cloud), [Some(Request::Sleep); 2]);
}

#[test]
fn a_lab_sleeps_when_its_last_busy_member_powers_itself_off() {
    let mut cloud = running_lab();
    report(&mut cloud, PC, Activity::Idle);
    let generation = cloud.instance(ROUTER).generation;
    cloud.report(
        HOME,
        vec![fixture::observed(
            ROUTER,
            nube_state::InstanceState::Stopped,
            generation,
        )],
        false,
    );
    assert_eq!(
        cloud.instance(ROUTER).desired,
        nube_state::DesiredState::Stopped
    );
    cloud.lead(60_000);
    assert_eq!(pending(&cloud), [Some(Request::Sleep), None]);
}

#[test]
fn the_reset_of_one_member_wakes_the_others() {
    let mut cloud = sleeping_lab();
    cloud.done(fixture::lab::up(fixture::lab::reset(None, &[PC])));
    cloud.settle();
    report(&mut cloud, PC, Activity::Busy);
    assert_eq!(pending(&cloud), [None, Some(Request::Wake)]);
}

#[test]
fn a_member_is_not_idle_after_a_new_start() {
    let mut cloud = running_lab();
    report(&mut cloud, PC, Activity::Idle);
    cloud.done(fixture::action(PC, PowerAction::Stop, false));
    cloud.settle();
    cloud.done(fixture::action(PC, PowerAction::Start, false));
    cloud.settle();
    report(&mut cloud, ROUTER, Activity::Idle);
    assert_eq!(pending(&cloud), [None; 2]);
}
