//! Usage keeps the labels that it had. Everything here costs 1.00 a unit and starts at hour 1.

use nube_billing::{RatedLine, Subject};
use nube_state::billing::archive::Contents;
use nube_state::billing::ledger::Ledger;
use nube_state::command::{PowerAction, SetLabels};
use nube_state::label::history::History;
use nube_state::{Command, Kind, Refusal};
use nube_types::limits::LABEL_HISTORY_BYTES_MAX;
use nube_types::{AddressId, Mib, TimestampMs};

use super::archives::archive_all;
use super::{HOUR_MS, NODE, VM, priced_cloud};
use crate::fixture::settings::{self, edit, relabel};
use crate::fixture::{KEY, PROJECT, TestCluster, at_ms, networks as net};

const CENT: i64 = 10_000_000;

/// Asserts the nano-units of each `team` on the only line that `is_wanted`.
#[track_caller]
fn assert_shares(
    cluster: &TestCluster,
    files: &[Contents],
    is_wanted: impl Fn(&RatedLine) -> bool,
    expected: &[(&str, i64)],
) {
    let own = files.iter().filter_map(|file| file.usage.get(&PROJECT));
    let archived: Vec<_> = own.collect();
    let ledger = Ledger {
        state: &cluster.state,
        project: PROJECT,
        archived: &archived,
    };
    let mut lines = ledger.lines(|_| true, TimestampMs(0)..TimestampMs(u64::MAX));
    lines.retain(is_wanted);
    assert_eq!(lines.len(), 1, "{lines:?}");
    let mut found = Vec::new();
    for (labels, amount) in History::from_ledger(ledger).shares(&lines[0]) {
        let team = labels.expect("a known resource").get("team");
        found.push((team.map_or("", String::as_str), amount.0));
    }
    assert_eq!(found, expected);
    assert_eq!(
        found.iter().map(|(_, amount)| amount).sum::<i64>(),
        lines[0].amount.0
    );
}

/// Selects the subject's line of runs on this day of the scenario.
fn on(subject: Subject, day: u64) -> impl Fn(&RatedLine) -> bool {
    let wanted = (subject, at_ms(day * 24 * HOUR_MS));
    move |line| (line.subject, line.day.start()) == wanted && line.traffic.is_none()
}

fn runs_on(day: u64) -> impl Fn(&RatedLine) -> bool {
    on(Subject::Instance(VM), day)
}

/// A running instance that gets each team at its hour, and sends a quarter GiB at first.
fn relabeled(changes: &[(u64, &str)]) -> TestCluster {
    let mut cluster = priced_cloud();
    cluster.run(VM);
    cluster.done(net::traffic(NODE, vec![net::totals(VM, 1, 1 << 28, 7)]));
    for (hour, team) in changes {
        cluster.at(*hour);
        cluster.done(relabel(Kind::Instance, VM.0, team));
    }
    cluster
}

#[test]
fn each_day_is_divided_at_its_changes() {
    let mut cluster = relabeled(&[(3, "db"), (4, "ops"), (30, "qa"), (72, "last")]);
    cluster.at(74);
    let days: [&[(&str, i64)]; 4] = [
        &[
            ("web", 200 * CENT),
            ("db", 100 * CENT),
            ("ops", 2_000 * CENT),
        ],
        &[("ops", 600 * CENT), ("qa", 1_800 * CENT)],
        &[("qa", 2_400 * CENT)],
        &[("last", 200 * CENT)],
    ];
    for (day, expected) in (0..).zip(days) {
        assert_shares(&cluster, &[], runs_on(day), expected);
    }
    // Traffic has the labels of the day's end.
    let traffic = [("ops", 25 * CENT)];
    assert_shares(&cluster, &[], |line| line.traffic.is_some(), &traffic);
}

#[test]
fn shares_that_need_rounding_add_up_exactly() {
    let mut cluster = relabeled(&[]);
    for team in ["db", "ops"] {
        cluster.pass(70_000);
        cluster.done(relabel(Kind::Instance, VM.0, team));
    }
    cluster.pass(70_000);
    let thirds = [("web", 19_444_444), ("db", 19_444_444), ("ops", 19_444_445)];
    assert_shares(&cluster, &[], runs_on(0), &thirds);
}

#[test]
fn the_labels_at_the_start_of_a_run_owe_its_minimum_charge() {
    let mut cluster = relabeled(&[]);
    cluster.pass(10_000);
    cluster.done(relabel(Kind::Instance, VM.0, "db"));
    cluster.pass(10_000);
    cluster.power(VM, PowerAction::Stop);
    cluster.at(2);
    cluster.done(relabel(Kind::Instance, VM.0, "later"));
    // 50 and 10 of 60 seconds.
    let expected = [("web", 13_888_889), ("db", 2_777_778)];
    assert_shares(&cluster, &[], runs_on(0), &expected);
}

#[test]
fn a_disk_has_the_history_of_its_instance_and_an_address_its_own() {
    let mut cluster = priced_cloud();
    cluster.done(settings::launch(VM, |options| {
        options.disk = Some(Mib(2_048))
    }));
    cluster.done(net::address(50, "www"));
    cluster.at(2);
    cluster.done(relabel(Kind::Instance, VM.0, "db"));
    cluster.at(3);
    cluster.done(relabel(Kind::Address, 50, "edge"));
    cluster.at(4);
    cluster.done(net::release(50));
    let disk = [("web", 100 * CENT), ("db", 200 * CENT)];
    assert_shares(&cluster, &[], on(Subject::Disk(VM), 0), &disk);
    let address = Subject::Address(AddressId(50));
    let expected = [("", 200 * CENT), ("edge", 100 * CENT)];
    assert_shares(&cluster, &[], on(address, 0), &expected);
}

#[test]
fn shares_outlive_the_instance_and_the_month() {
    let mut cluster = relabeled(&[(3, "db")]);
    cluster.at(4);
    cluster.power(VM, PowerAction::Delete);
    cluster.at(217);
    assert!(cluster.state.instances.get(&VM).is_none());
    let expected = [("web", 200 * CENT), ("db", 100 * CENT)];
    assert_shares(&cluster, &[], runs_on(0), &expected);
    cluster.close();
    let files = archive_all(&mut cluster);
    assert!(cluster.state.past_labels.is_empty());
    assert_shares(&cluster, &files, runs_on(0), &expected);
}

#[test]
fn a_change_after_the_end_of_a_month_stays_in_memory_when_it_is_archived() {
    let mut cluster = relabeled(&[(3, "db"), (217, "ops")]);
    cluster.close();
    let files = archive_all(&mut cluster);
    assert_eq!(cluster.state.past_labels.len(), 1);
    let expected = [("web", 200 * CENT), ("db", 2_100 * CENT)];
    assert_shares(&cluster, &files, runs_on(0), &expected);
}

#[test]
fn a_full_history_refuses_only_changes_to_billed_resources() {
    let mut cluster = priced_cloud();
    cluster.done(net::address(50, "www"));
    let large = (0..49).map(|n| (format!("k{n:02}"), "ä".repeat(256)));
    let team = ("team".to_owned(), "0000".to_owned());
    cluster.unchecked(Command::SetLabels(SetLabels {
        set: large.chain([team]).collect(),
        ..edit(Kind::Address, 50, &[], &[])
    }));
    // The first record has 256 bytes, and each further one 25,499.
    for number in 1..=658 {
        cluster.unchecked(relabel(Kind::Address, 50, &format!("{number:04}")));
    }
    cluster.unchecked(relabel(Kind::SshKey, KEY.0, "db"));
    let refusal = cluster.refused(relabel(Kind::Address, 50, "more"));
    let Refusal::LimitReached { limit, .. } = refusal else {
        panic!("{refusal:?}");
    };
    assert_eq!(limit, LABEL_HISTORY_BYTES_MAX);
}
