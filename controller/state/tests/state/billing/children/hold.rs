//! A hard limit holds instances asleep.

use nube_state::command::{ChangeInstance, PowerAction};
use nube_state::compute::instance::sleep::{ReportSleep, Request, hold};
use nube_types::PlacementEpoch;
use nube_types::sleep::Entry;

use super::*;
use crate::billing::sleep::upgrade_agent;

/// At hour 3, one hour after the limit of 2.00 was due.
fn at_the_limit() -> TestCluster {
    let mut cluster = family(spending(2));
    upgrade_agent(&mut cluster, NODE);
    cluster.at(3);
    cluster.enforce();
    assert_eq!(request(&cluster), Request::SleepUntilWoken);
    cluster
}

fn request(cluster: &TestCluster) -> Request {
    cluster
        .instance(VM)
        .sleep
        .as_ref()
        .expect("it was asked")
        .request
}

/// The host answers the pending request.
fn journal(cluster: &mut TestCluster, is_asleep: bool, problem: &str) {
    let sleep = cluster.instance(VM).sleep.as_ref().expect("it was asked");
    let entry = Entry {
        sequence: cluster.state.index,
        at_ms: cluster.now_ms,
        is_asleep,
        request: sleep.pending.unwrap_or(sleep.last.request),
        problem: problem.to_owned(),
        ..Entry::default()
    };
    cluster.done(Command::ReportSleep(ReportSleep {
        node: NODE,
        sent_at_ms: cluster.now_ms,
        entries: [(VM, (PlacementEpoch(1), entry))].into(),
    }));
}

#[test]
fn nothing_wakes_it_until_the_limit_is_raised() {
    let mut cluster = at_the_limit();
    cluster.see(VM, InstanceState::Running);
    journal(&mut cluster, true, "");
    for action in [PowerAction::Start, PowerAction::Reboot] {
        let change = ChangeInstance {
            project: FIRST,
            instance: VM,
            action,
            force: false,
            by_name: false,
        };
        cluster.refuses(Command::ChangeInstance(change), "spending limit");
    }
    cluster.at(9);
    assert_eq!(cluster.enforce(), 0);
    assert_eq!(cluster.spent(NOVEMBER), cents(200));

    cluster.done(update(spending(10)));
    cluster.enforce();
    assert_eq!(request(&cluster), Request::Wake);
    journal(&mut cluster, false, "");
    cluster.at(10);
    assert_eq!(cluster.spent(NOVEMBER), cents(400));
    assert_eq!(cluster.instance(VM).generation, 1);
}

#[test]
fn a_limit_that_is_raised_before_the_sleep_resumes_the_bill() {
    let mut cluster = at_the_limit();
    cluster.done(update(spending(10)));
    cluster.enforce();
    assert!(cluster.instance(VM).is_metered(&cluster.state));
}

#[test]
fn one_that_has_woken_sleeps_again() {
    let mut cluster = at_the_limit();
    journal(&mut cluster, true, "");
    journal(&mut cluster, false, "");
    assert_eq!(cluster.enforce(), 1);
    assert_eq!(request(&cluster), Request::SleepUntilWoken);
}

#[test]
fn its_wakes_add_up_until_it_stops() {
    let mut cluster = at_the_limit();
    journal(&mut cluster, true, "");
    for expected in [DesiredState::Running, DesiredState::Stopped] {
        journal(&mut cluster, false, "");
        cluster.enforce();
        cluster.pass(hold::SAVE_MS * 2 / 3);
        cluster.enforce();
        assert_eq!(cluster.instance(VM).desired, expected);
        journal(&mut cluster, true, "");
    }
}

#[test]
fn one_that_cannot_be_saved_stops() {
    let failures: [fn(&mut TestCluster); 2] = [
        |cluster| journal(cluster, false, "the disk is full"),
        |cluster| cluster.pass(hold::SAVE_MS + 1),
    ];
    for fail in failures {
        let mut cluster = at_the_limit();
        assert_eq!(cluster.enforce(), 0);
        fail(&mut cluster);
        cluster.enforce();
        assert_eq!(cluster.instance(VM).desired, DesiredState::Stopped);
        assert!(!cluster.instance(VM).is_held_asleep());
    }
}

#[test]
fn one_that_is_lost_with_its_host_needs_no_further_step() {
    let mut cluster = at_the_limit();
    journal(&mut cluster, true, "");
    cluster.done(crate::fixture::remove_node(NODE, true));
    assert!(cluster.instance(VM).is_held_asleep());
    assert_eq!(cluster.enforce(), 0);
}
