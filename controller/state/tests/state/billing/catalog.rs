//! Prices, the currency, instance types and overcommit.

use std::collections::BTreeMap;

use nube_billing::terms::{Rules, Terms};
use nube_state::command::{ApplyPrices, PowerAction};
use nube_state::{Command, InstanceType, Refusal};
use nube_types::{InstanceId, Mib};

use super::{EURO, HOUR_MS, NODE, UNIT, VM, cloud, launch};
use crate::fixture::billing::{NOVEMBER, cents, credit, overcommit, size};
use crate::fixture::{self, IMAGE, PROJECT, TestCluster};

fn reprice(cluster: &TestCluster, euros: u64, hour: Option<u64>) -> Command {
    Command::ApplyPrices(cluster.prices(&[(UNIT, euros * EURO)], hour))
}

#[test]
fn prices_apply_from_the_next_second_or_later_until_they_are_cancelled() {
    let mut cluster = cloud();
    cluster.run(VM);
    cluster.now_ms = 10 * HOUR_MS - 1;
    for (euros, hour, versions) in [(2, None, 2), (3, Some(30), 3)] {
        // The repetition adds no version.
        for _ in 0..2 {
            cluster.done(reprice(&cluster, euros, hour));
            assert_eq!(cluster.state.prices.versions.len(), versions);
        }
    }
    cluster.at(40);
    assert_eq!(cluster.spent(NOVEMBER), cents(1_000 + 4_000 + 3_000));
    cluster.done(reprice(&cluster, 9, Some(50)));
    for _ in 0..2 {
        cluster.done(Command::CancelPrices());
        assert_eq!(cluster.state.prices.versions.len(), 3);
    }
    cluster.at(60);
    assert_eq!(cluster.spent(NOVEMBER), cents(8_000 + 6_000));
}

#[test]
fn bad_dates_are_refused() {
    let mut cluster = cloud();
    cluster.at(10);
    cluster.done(reprice(&cluster, 2, Some(30)));
    for (hour, cause) in [
        (Some(9), "cannot start in the past"),
        (Some(10), "cannot start in the past"),
        (None, "version 2 is scheduled"),
        (Some(30), "version 2 is scheduled"),
        (Some(11 + 366 * 24), "at most a year ahead"),
    ] {
        cluster.invalid(reprice(&cluster, 3, hour), "effective_from_ms", cause);
    }
}

#[test]
fn bad_prices_and_rules_are_refused() {
    let mut cluster = cloud();
    for (name, price, cause) in [
        (UNIT, 10_000 * EURO + 1, "above the limit"),
        (UNIT, u64::MAX, "above the limit"),
        ("t1.typo", 1, "is not an instance type"),
        ("T1 unit", 1, "is not a resource"),
    ] {
        let command = cluster.prices(&[(name, price)], None);
        cluster.invalid(Command::ApplyPrices(command), "prices", cause);
    }
    let mut command = cluster.prices(&[], None);
    command.entries.remove(UNIT);
    cluster.invalid(Command::ApplyPrices(command), "prices", "leaves it out");
    let mut command = cluster.prices(&[], None);
    command.minimum_seconds = 3_601;
    cluster.invalid(Command::ApplyPrices(command), "minimum_seconds", "3601 s");
    for (monthly_cap, tier, points, field, cause) in [
        (1, (9, 1), 1, "prices", "cannot be combined"),
        (0, (5, 1), 1, "prices", "must start above"),
        (0, (9, u64::MAX), 1, "prices", "at most 10000"),
        (0, (9, 1), 10_001, "discounts", "to 100%"),
    ] {
        let terms = Terms {
            monthly_cap,
            free: 5,
            tiers: vec![tier],
        };
        let mut command = cluster.prices(&[], None);
        command.rules = Some(Rules {
            terms: BTreeMap::from([(UNIT.to_owned(), terms)]),
            discounts: BTreeMap::from([(PROJECT, points)]),
        });
        cluster.invalid(Command::ApplyPrices(command), field, cause);
    }
}

#[test]
fn the_currency_changes_only_before_usage_and_credit() {
    let mut cluster = TestCluster::default();
    cluster.done(fixture::init());
    let same = cluster.prices(&[], None);
    let currency = |code: &str| {
        Command::ApplyPrices(ApplyPrices {
            currency: Some(code.to_owned()),
            ..same.clone()
        })
    };
    cluster.invalid(currency("euro"), "currency", "ISO 4217");
    cluster.done(currency("JPY"));
    assert_eq!(cluster.state.prices.currency, "JPY");
    cluster.invalid(credit(cents(50), false), "amount_nanos", "a multiple of 1");
    let image = Command::RegisterImage(fixture::image(IMAGE, "debian"));
    for first_use in [image, credit(cents(100), false)] {
        let mut cluster = cluster.clone();
        cluster.done(first_use);
        cluster.invalid(currency("PLN"), "currency", "keep JPY");
        cluster.done(currency("JPY"));
    }
}

#[test]
fn a_new_type_is_checked_and_priced_in_scheduled_versions_too() {
    let mut cluster = cloud();
    let sized = |vcpus, memory, disk| InstanceType {
        vcpus,
        memory: Mib(memory),
        disk: Mib(disk),
        ..size("t1.new")
    };
    for (new, price, field, cause) in [
        (size("disk"), 1, "name", "a family and a size"),
        (size(UNIT), 1, "name", "exists"),
        (sized(0, 128, 1_024), 1, "vcpus", "1 to 255"),
        (sized(1, 63, 1_024), 1, "memory_mib", "64 MiB"),
        (sized(1, 128, 255), 1, "disk_mib", "256 MiB"),
        (size("t1.new"), u64::MAX, "prices", "above the limit"),
    ] {
        cluster.invalid(Command::CreateInstanceType(new, price), field, cause);
    }
    cluster.done(reprice(&cluster, 2, Some(30)));
    cluster.done(Command::CreateInstanceType(sized(64, 1 << 18, 1 << 20), 7));
    let versions = cluster.state.prices.versions.iter();
    let prices: Vec<_> = versions
        .map(|version| version.entries.get("t1.new"))
        .collect();
    assert_eq!(prices, [Some(&7), Some(&7)]);
}

#[test]
fn instances_of_a_retired_type_keep_running_and_paying() {
    let (mut cluster, second) = (cloud(), InstanceId(2));
    let retire = |retired| Command::SetInstanceTypeRetired(UNIT.to_owned(), retired);
    cluster.run(VM);
    cluster.done(retire(true));
    cluster.invalid(launch(second), "instance_type", "is retired");
    cluster.at(2);
    cluster.power(VM, PowerAction::Stop);
    cluster.at(3);
    cluster.power(VM, PowerAction::Start);
    cluster.at(6);
    assert_eq!(cluster.spent(NOVEMBER), cents(500));
    cluster.done(fixture::launch_one(second, NODE));
    let resize = fixture::resize(second, Some(UNIT), None);
    cluster.invalid(resize.clone(), "instance_type", "is retired");
    cluster.done(retire(false));
    cluster.done(resize);
}

#[test]
fn overcommit_makes_room_and_lowering_it_evicts_nothing() {
    let mut cluster = cloud();
    let limits = |cluster: &TestCluster| {
        let node = cluster.state.nodes.get(&NODE).expect("registered");
        let disk = node.disk_promised_max().0;
        (node.vcpus_promised_max(), disk, node.oversold)
    };
    cluster.run(VM);
    let grow = fixture::resize(VM, None, Some(20_480));
    let refusal = cluster.refused(grow.clone());
    assert!(matches!(refusal, Refusal::NoRoom { .. }), "{refusal}");
    cluster.invalid(overcommit(NODE, Some(99), None), "vcpu_percent", "99");
    cluster.invalid(
        overcommit(NODE, None, Some(10_001)),
        "disk_percent",
        "10001",
    );
    cluster.done(overcommit(NODE, None, Some(150)));
    cluster.done(grow);
    assert_eq!(limits(&cluster), (8, 24_576, false));
    cluster.done(overcommit(NODE, Some(200), None));
    cluster.done(fixture::node(NODE, 2));
    assert_eq!(limits(&cluster), (4, 24_576, false));
    cluster.done(overcommit(NODE, None, Some(100)));
    assert_eq!(limits(&cluster), (4, 16_384, true));
    assert!(cluster.instance(VM).is_metered(&cluster.state));
}
