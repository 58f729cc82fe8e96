//! Budgets and prepaid credit.

use nube_billing::invoice::Credit;
use nube_state::billing::account;
use nube_state::billing::budget::{Action, credit_left, etag, in_force};
use nube_state::command::{PowerAction, Tick};
use nube_state::{Command, DesiredState, InstanceState, Reason, Refusal, codec};
use nube_types::{ImageId, InstanceId, Nanos};

use super::{VM, cloud, launch};
use crate::fixture::billing::{DECEMBER, NOVEMBER, budget, cents, credit, seller};
use crate::fixture::{self, PROJECT, TestCluster, networks as net};

fn hard_limit(euros: i64) -> Command {
    budget(cents(euros * 100), &[(100, Action::Stop)])
}

#[track_caller]
fn assert_limited(cluster: &mut TestCluster, command: Command, cause: &str) {
    match cluster.refused(command) {
        Refusal::SpendingLimit { project, why } if project == "default" && why.contains(cause) => {}
        other => panic!("expected `{cause}`: {other:?}"),
    }
}

#[test]
fn a_late_hard_limit_acts_once_and_the_net_is_the_limit() {
    let mut cluster = cloud();
    let thresholds = [(50, Action::Warn), (100, Action::Stop)];
    cluster.done(budget(cents(1_000), &thresholds));
    cluster.run(VM);
    for (hour, commands, action) in [
        (4, 0, None),
        (5, 1, Some(Action::Warn)),
        (9, 0, Some(Action::Warn)),
        (13, 1, Some(Action::Stop)),
    ] {
        cluster.at(hour);
        assert_eq!(cluster.enforce(), commands, "hour {hour}");
        assert_eq!(in_force(&cluster.state, PROJECT), action, "hour {hour}");
    }
    // A second leader proposes it again.
    let before = codec::state_hash(&cluster.state);
    cluster.done(Command::EnforceBudget(PROJECT));
    assert_eq!(codec::state_hash(&cluster.state), before);
    assert_eq!(cluster.events("budget.threshold"), 2);
    cluster.see(VM, InstanceState::Stopped);
    let reason = Reason::SpendingLimit.to_string();
    assert_eq!(cluster.instance(VM).reason, reason);
    assert_eq!(cluster.spent(NOVEMBER), cents(1_000));
    cluster.at(217);
    cluster.close();
    cluster.assert_invoice(1, &[1_300, -300], [1_000, 0, 0, 1_000]);
    // A new month lifts the limit, but starts nothing.
    assert_eq!(cluster.instance(VM).desired, DesiredState::Stopped);
    cluster.power(VM, PowerAction::Start);
}

#[test]
fn a_limit_that_is_enforced_in_the_next_month_waives_but_stops_nothing() {
    let mut cluster = cloud();
    cluster.done(hard_limit(100));
    cluster.run(VM);
    cluster.at(218);
    cluster.close();
    cluster.assert_invoice(1, &[21_600, -11_600], [10_000, 0, 0, 10_000]);
    assert!(cluster.instance(VM).is_metered(&cluster.state));
    assert_eq!(cluster.spent(DECEMBER), cents(200));
}

#[test]
fn a_lower_budget_waives_nothing_and_a_higher_one_lifts_the_limit() {
    let mut cluster = cloud();
    cluster.done(hard_limit(100));
    cluster.run(VM);
    cluster.at(20);
    cluster.done(hard_limit(5));
    cluster.see(VM, InstanceState::Stopped);
    cluster.done(Command::EnforceBudget(PROJECT));
    assert_eq!(cluster.spent(NOVEMBER), cents(2_000));
    cluster.done(hard_limit(20));
    let start = fixture::action(VM, PowerAction::Start, false);
    assert_limited(&mut cluster, start, "reached its budget");
    cluster.done(hard_limit(30));
    cluster.power(VM, PowerAction::Start);
    cluster.at(33);
    assert_eq!(cluster.enforce(), 1);
    assert_eq!(cluster.spent(NOVEMBER), cents(3_000));
}

#[test]
fn raising_a_limit_takes_the_waiver_back_up_to_the_new_one() {
    let mut cluster = cloud();
    cluster.done(hard_limit(10));
    cluster.run(VM);
    cluster.at(13);
    assert_eq!(cluster.enforce(), 1);
    for (euros, spent) in [(10, 1_000), (12, 1_200), (5, 1_200), (20, 1_300)] {
        cluster.done(hard_limit(euros));
        assert_eq!(cluster.spent(NOVEMBER), cents(spent), "{euros}");
    }
}

#[test]
fn after_an_outage_a_limit_waits_for_the_hosts_heartbeat() {
    let mut cluster = cloud();
    cluster.done(hard_limit(10));
    cluster.run(VM);
    cluster.now_ms = 13 * super::HOUR_MS;
    cluster.done(Command::Tick(Tick { seen: Vec::new() }));
    assert_eq!(cluster.enforce(), 0);
    cluster.at(13);
    assert_eq!(cluster.enforce(), 1);
    assert_eq!(cluster.spent(NOVEMBER), cents(1_000));
}

#[test]
fn a_new_budget_waives_nothing_of_a_month_that_has_ended() {
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.at(217);
    cluster.done(hard_limit(5));
    cluster.close();
    cluster.assert_invoice(1, &[21_600], [21_600, 0, 0, 21_600]);
}

#[test]
fn refuse_blocks_what_adds_to_the_bill_but_never_a_stop_or_a_delete() {
    let (mut cluster, stopped) = (cloud(), InstanceId(2));
    cluster.done(budget(cents(100), &[(100, Action::Refuse)]));
    cluster.run(VM);
    cluster.run(stopped);
    cluster.at(1);
    cluster.power(stopped, PowerAction::Stop);
    assert_eq!(cluster.enforce(), 1);
    let growth = [
        launch(InstanceId(3)),
        fixture::action(stopped, PowerAction::Start, false),
        fixture::resize(VM, None, Some(2_048)),
        fixture::resize(VM, Some("n1.small"), None),
        net::address(50, "www"),
        Command::RegisterImage(fixture::image(ImageId(2), "spare")),
        fixture::snapshot(70, "before", VM),
        fixture::upload(8, 2_048, false),
    ];
    for command in growth.clone() {
        assert_limited(&mut cluster, command, "reached its budget");
    }
    let mut lifted = cluster.clone();
    lifted.done(Command::SetBudget(PROJECT, None, None));
    for command in growth {
        lifted.done(command);
    }
    cluster.at(3);
    cluster.power(VM, PowerAction::Stop);
    cluster.power(stopped, PowerAction::Delete);
    assert_eq!(cluster.spent(NOVEMBER), cents(400));
}

#[test]
fn bad_budgets_and_credit_are_refused() {
    let mut cluster = cloud();
    let limits = |thresholds: &[(u32, Action)]| budget(cents(100), thresholds);
    let two_stops = [(90, Action::Stop), (100, Action::Stop)];
    for (command, field, cause) in [
        (hard_limit(0), "monthly_nanos", "above 0"),
        (budget(Nanos(i64::MAX), &[]), "monthly_nanos", "at most"),
        (limits(&[(0, Action::Warn)]), "thresholds", "1% to 1000%"),
        (limits(&[(1, Action::Warn); 11]), "thresholds", "at most 10"),
        (limits(&two_stops), "thresholds", "at most one stops"),
        (credit(Nanos(1), false), "amount_nanos", "multiple of 0.01"),
        (credit(cents(-1), true), "amount_nanos", "must stay from 0"),
    ] {
        cluster.invalid(command, field, cause);
    }
}

#[test]
fn granted_credit_pays_before_vat_and_paid_credit_after_it() {
    let mut cluster = cloud();
    cluster.done(seller());
    cluster.done(credit(cents(1_230), false));
    cluster.done(credit(cents(500), true));
    cluster.done(Command::SetPrepaid(PROJECT, true));
    cluster.run(VM);
    // 12.30 ÷ 1.23 + 5.00 pays for 15 hours.
    for (hour, commands, left) in [(14, 0, 100), (18, 1, 0)] {
        cluster.at(hour);
        assert_eq!(cluster.enforce(), commands);
        let account = account::get_or_default(&cluster.state, PROJECT);
        assert_eq!(credit_left(&cluster.state, &account), cents(left));
    }
    cluster.see(VM, InstanceState::Stopped);
    cluster.at(217);
    cluster.close();
    cluster.assert_invoice(1, &[1_800, -300, -500], [1_000, 230, 1_230, 0]);
    let left = account::get_or_default(&cluster.state, PROJECT).credit;
    assert_eq!(left, Credit::default());
    assert_eq!(cluster.events("credit.exhausted"), 1);
    let start = fixture::action(VM, PowerAction::Start, false);
    assert_limited(&mut cluster, start, "credit is used up");
    cluster.done(credit(cents(123), false));
    cluster.power(VM, PowerAction::Start);
}

#[test]
fn a_change_that_was_built_on_an_earlier_budget_is_refused() {
    let mut cluster = cloud();
    cluster.done(budget(cents(1_000), &[(80, Action::Warn)]));
    let remove = |cluster: &TestCluster| {
        Command::SetBudget(PROJECT, None, Some(etag(&cluster.state, PROJECT)))
    };
    let outdated = remove(&cluster);
    assert_eq!(nube_state::cluster::version::needed(&outdated), 4);
    cluster.done(hard_limit(10));
    let refusal = cluster.refused(outdated);
    assert!(matches!(refusal, Refusal::StaleName { .. }), "{refusal}");

    cluster.done(remove(&cluster));
    assert_eq!(
        account::get_or_default(&cluster.state, PROJECT).budget,
        None
    );
}
