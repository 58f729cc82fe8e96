//! Compute is billed from what hosts report, whatever the desired state is by then.

use nube_billing::verify;
use nube_state::billing::budget::Action;
use nube_state::command::PowerAction;
use nube_state::{InstanceStage as Stage, InstanceState as Is};

use super::{NODE, UNIT, VM, accounted_cloud, cloud, launch};
use crate::fixture::billing::{budget, cents};
use crate::fixture::{self, BEGIN_MS, TestCluster, at_ms};

impl TestCluster {
    fn act(&mut self, second: u64, action: PowerAction) {
        self.now_ms = second * 1_000;
        self.done(fixture::action(VM, action, false));
    }

    fn shows(&mut self, second: u64, state: Is, stage: Stage) {
        self.now_ms = second * 1_000;
        let mut seen = fixture::observed(VM, state, self.instance(VM).generation);
        seen.stage = stage;
        self.report(NODE, vec![seen]);
    }

    /// The first and last second of each run. The second implementation must agree.
    fn billed(&self) -> Vec<(u64, Option<u64>)> {
        let transitions: Vec<_> = self.state.transitions.iter().cloned().collect();
        let runs: Vec<_> = self.state.usage.iter().cloned().collect();
        let report = verify(&transitions, &runs, &self.state.prices, self.state.time);
        assert!(report.is_clean(), "{:?}", report.findings);
        let second = |at: nube_types::TimestampMs| (at.0 - BEGIN_MS) / 1_000;
        let own = runs.iter().filter(|run| run.subject == VM.into());
        own.map(|run| (second(run.start), run.end.map(second)))
            .collect()
    }
}

#[test]
fn a_guest_that_is_stopped_before_its_first_report_is_billed_from_version_2() {
    for (mut cluster, runs) in [(cloud(), vec![]), (accounted_cloud(), vec![(2, Some(30))])] {
        cluster.done(launch(VM));
        cluster.act(1, PowerAction::Stop);
        cluster.shows(2, Is::Stopping, Stage::Running);
        cluster.shows(30, Is::Stopped, Stage::None);
        assert_eq!(cluster.billed(), runs);
        assert!(cluster.state.overruns.is_empty());
    }
}

#[test]
fn a_run_ends_with_its_guest_and_at_most_30_seconds_after_a_stop_or_delete() {
    for (action, last) in [
        (PowerAction::Stop, Is::Stopped),
        (PowerAction::Delete, Is::Deleted),
    ] {
        for (reported, end) in [(104, 104), (170, 130)] {
            let mut cluster = accounted_cloud();
            cluster.run(VM);
            cluster.act(100, action);
            cluster.shows(101, Is::Stopping, Stage::Running);
            assert_eq!(cluster.billed(), [(0, None)]);
            cluster.shows(reported, last, Stage::None);
            assert_eq!(cluster.billed(), [(0, Some(end))]);
        }
    }
}

#[test]
fn neither_a_second_command_nor_a_late_report_extends_the_30_seconds() {
    let mut cluster = accounted_cloud();
    cluster.run(VM);
    cluster.act(100, PowerAction::Stop);
    cluster.act(120, PowerAction::Delete);
    cluster.pass(15_000);
    cluster.shows(140, Is::Stopping, Stage::Running);
    assert_eq!(cluster.billed(), [(0, Some(130))]);
}

#[test]
fn a_guest_is_free_while_a_full_disk_pauses_its_shutdown() {
    let mut cluster = accounted_cloud();
    cluster.run(VM);
    cluster.act(100, PowerAction::Stop);
    cluster.shows(105, Is::Stopping, Stage::Paused);
    cluster.shows(115, Is::Stopping, Stage::Running);
    cluster.shows(120, Is::Stopped, Stage::None);
    assert_eq!(cluster.billed(), [(0, Some(105)), (115, Some(120))]);
}

#[test]
fn a_guest_that_never_started_is_free() {
    let mut cluster = accounted_cloud();
    cluster.done(launch(VM));
    cluster.shows(1, Is::Starting, Stage::Image);
    cluster.act(2, PowerAction::Stop);
    cluster.shows(3, Is::Stopped, Stage::None);
    assert_eq!(cluster.billed(), []);
}

#[test]
fn a_guest_that_resumes_and_never_signals_is_billed() {
    let mut cluster = accounted_cloud();
    cluster.done(launch(VM));
    cluster.shows(2, Is::Starting, Stage::Continued);
    assert_eq!(cluster.instance(VM).stage, Stage::Boot);
    cluster.shows(92, Is::Failed, Stage::None);
    assert_eq!(cluster.billed(), [(2, Some(92))]);
}

#[test]
fn a_slow_resume_and_its_running_time_are_one_run() {
    let mut cluster = accounted_cloud();
    cluster.done(launch(VM));
    cluster.shows(2, Is::Starting, Stage::Continued);
    cluster.shows(9, Is::Running, Stage::Continued);
    cluster.pass(600_000);
    assert_eq!(cluster.billed(), [(2, None)]);
}

#[test]
fn the_old_type_is_billed_until_the_new_guest_runs() {
    let mut cluster = accounted_cloud();
    cluster.run(VM);
    cluster.done(fixture::resize(VM, Some("n1.small"), None));
    cluster.act(100, PowerAction::Reboot);
    cluster.shows(101, Is::Stopping, Stage::Running);
    cluster.now_ms = 110_000;
    let mut seen = fixture::observed(VM, Is::Running, cluster.instance(VM).generation);
    seen.reboot_count = cluster.instance(VM).reboot_count;
    cluster.report(NODE, vec![seen]);
    assert_eq!(cluster.billed(), [(0, Some(110)), (110, None)]);
    let runs = cluster
        .state
        .usage
        .iter()
        .filter(|run| run.subject == VM.into());
    let types: Vec<_> = runs.map(|run| run.resource.as_str()).collect();
    assert_eq!(types, [UNIT, "n1.small"]);
}

#[test]
fn a_host_that_is_lost_during_a_stop_bills_only_proven_time() {
    let mut cluster = accounted_cloud();
    cluster.run(VM);
    cluster.act(100, PowerAction::Stop);
    cluster.now_ms = 125_000;
    cluster.done(fixture::reachable(NODE, false, at_ms(105_000)));
    assert_eq!(cluster.billed(), [(0, Some(105))]);
}

#[test]
fn a_guest_that_died_with_its_host_is_not_billed_until_its_stop_from_version_4() {
    for (action, last) in [
        (PowerAction::Stop, Is::Stopped),
        (PowerAction::Delete, Is::Deleted),
    ] {
        for (version, end) in [(3, 900), (4, 105)] {
            let mut cluster = accounted_cloud();
            cluster.done(fixture::raise_version(version));
            cluster.run(VM);
            cluster.now_ms = 125_000;
            cluster.done(fixture::reachable(NODE, false, at_ms(105_000)));
            cluster.act(900, action);

            cluster.now_ms = 1_000_000;
            cluster.done(fixture::reachable(NODE, true, at_ms(105_000)));
            let mut seen = fixture::observed(VM, last, cluster.instance(VM).generation);
            seen.found_dead = true;
            cluster.report(NODE, vec![seen]);
            assert_eq!(
                cluster.billed(),
                [(0, Some(end))],
                "{action:?} in {version}"
            );
        }
    }
}

#[test]
fn nothing_is_billed_after_a_hard_limit() {
    let mut cluster = accounted_cloud();
    cluster.done(budget(cents(100), &[(100, Action::Stop)]));
    cluster.run(VM);
    cluster.at(1);
    assert_eq!(cluster.enforce(), 1);
    cluster.shows(3_601, Is::Stopping, Stage::Running);
    cluster.shows(3_620, Is::Stopped, Stage::None);
    assert_eq!(cluster.billed(), [(0, Some(3_600))]);
}
