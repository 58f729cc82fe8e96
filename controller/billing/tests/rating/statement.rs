//! A month's charges and their rounding, against amounts that were computed by hand from
//! docs/reference/invoice-rules.md.

use std::collections::BTreeMap;

use nube_billing::invoice::{Credit, Document, InvoiceNumber, is_billable};
use nube_billing::party::Vat;
use nube_billing::statement::{Charge, Item, Meter, net};
use nube_billing::terms::{Rules, Terms};
use nube_billing::{
    DISK, EndReason, INTERNET_OUT, PriceBook, PriceVersion, Subject, UsageInterval, UtcMonth, rate,
    total,
};
use nube_types::{InstanceId, Nanos, ProjectId, TimestampMs};
use proptest::prelude::*;

/// December 2026, which has 744 hours.
const MONTH: UtcMonth = UtcMonth(56 * 12 + 11);
const PROJECT: ProjectId = ProjectId(1);
const TYPE: &str = "n1.micro";
const CENT: u64 = 10_000_000;
const HOUR_MS: u64 = 3_600_000;

fn cents(amount: i64) -> Nanos {
    Nanos(amount * 10_000_000)
}

fn hour(hours: u64) -> TimestampMs {
    TimestampMs(MONTH.start().0 + hours * HOUR_MS)
}

/// Each version is its first hour, and the price, terms and discount of all resources.
fn book(versions: &[(u64, u64, &Terms, u32)]) -> PriceBook {
    let names = [TYPE, DISK, INTERNET_OUT].map(str::to_owned);
    let mut book = PriceBook::default();
    for (&(from, price, terms, points), version) in versions.iter().zip(1..) {
        let rules = Rules {
            terms: BTreeMap::from(names.clone().map(|name| (name, terms.clone()))),
            discounts: BTreeMap::from([(PROJECT, points), (ProjectId(2), 9_999)]),
        };
        book.versions.push(PriceVersion {
            version,
            effective_from: hour(from),
            minimum_seconds: 60,
            entries: BTreeMap::from(names.clone().map(|name| (name, price))),
            rules: Some(rules),
        });
    }
    book
}

fn run(id: u64, from: u64, to: u64) -> UsageInterval {
    let mut run = UsageInterval::open(InstanceId(id).into(), PROJECT, 1, TYPE, hour(from), 1);
    run.close(hour(to), 2, EndReason::Stopped);
    run
}

fn items(book: &PriceBook, runs: &[UsageInterval]) -> Vec<Item> {
    let mut meter = Meter::new(book, PROJECT, MONTH, hour(800));
    for run in runs {
        meter.add(run);
    }
    meter.finish()
}

fn item(charge: Charge, exact: Nanos) -> Item {
    Item { charge, exact }
}

fn usage(resource: &str, price: u64, quantity: u64, exact: Nanos) -> Item {
    let charge = Charge::Usage {
        resource: resource.to_owned(),
        price,
        quantity,
    };
    item(charge, exact)
}

/// The price and the amount are in cents.
fn hours(hours: u64, price: u64, amount: i64) -> Item {
    usage(TYPE, price * CENT, hours * 3_600, cents(amount))
}

fn tiered(free: u64, tiers: &[(u64, u64)]) -> Terms {
    Terms {
        monthly_cap: 0,
        free,
        tiers: tiers.to_vec(),
    }
}

#[test]
fn the_allowance_and_the_tiers_count_on_across_instances_and_versions() {
    let (old, new) = (
        tiered(10, &[(50, 8 * CENT)]),
        tiered(10, &[(150, 8 * CENT)]),
    );
    let book = book(&[(0, 10 * CENT, &old, 0), (40, 20 * CENT, &new, 0)]);
    // Version 1 prices hours 0 to 80 of the total, and version 2 hours 80 to 200.
    let expected = [
        hours(10, 0, 0),
        hours(30 + 50, 8, 640),
        hours(40, 10, 400),
        hours(70, 20, 1_400),
    ];
    assert_eq!(items(&book, &[run(1, 0, 100), run(2, 0, 100)]), expected);
}

#[test]
fn storage_and_traffic_have_allowances_in_their_own_units() {
    let terms = tiered(2, &[]);
    let book = book(&[(0, 10 * CENT, &terms, 0), (40, 20 * CENT, &terms, 0)]);
    let disk = UsageInterval {
        subject: Subject::Disk(InstanceId(1)),
        resource: DISK.to_owned(),
        size: 512,
        ..run(1, 0, 10)
    };
    let mut meter = Meter::new(&book, PROJECT, MONTH, hour(800));
    meter.add(&disk);
    meter.add_traffic(2, 4 << 30);
    meter.add_traffic(1, 1 << 30);
    let expected = [
        usage(DISK, 0, 2 * 3_686_400, cents(0)),
        usage(DISK, 10 * CENT, 3 * 3_686_400, cents(30)),
        usage(INTERNET_OUT, 0, 2 << 30, cents(0)),
        usage(INTERNET_OUT, 20 * CENT, 3 << 30, cents(60)),
    ];
    assert_eq!(meter.finish(), expected);
}

#[test]
fn a_cap_is_per_instance_and_each_discount_follows_its_versions() {
    let capped = Terms {
        monthly_cap: 1_500 * CENT,
        ..Terms::default()
    };
    let book = book(&[
        (0, 10 * CENT, &capped, 1_000),
        (100, 20 * CENT, &capped, 5_000),
    ]);
    // Instance 1 costs 10.00 + 20.00, of which 15.00 are excess. Instance 2 costs 5.00 + 2.00.
    let expected = [
        hours(150, 10, 1_500),
        hours(110, 20, 2_200),
        item(Charge::MonthlyCap(TYPE.to_owned()), cents(-1_500)),
        item(Charge::Discount(1_000), cents(-150)),
        item(Charge::Discount(5_000), cents(-350)),
    ];
    let runs = [run(1, 0, 120), run(1, 120, 200), run(2, 50, 110)];
    assert_eq!(items(&book, &runs), expected);
}

#[test]
fn a_monthly_quote_is_the_invoice_of_730_hours() {
    let capped = Terms {
        monthly_cap: 1_999 * CENT,
        ..Terms::default()
    };
    let tiered = Terms {
        monthly_cap: 0,
        free: 30,
        tiers: vec![(230, CENT)],
    };
    for (terms, discount, amount) in [
        (&Terms::default(), 0, 60_809_000_000),
        (&capped, 0, 19_990_000_000),
        (&capped, 1_000, 17_991_000_000),
        (&tiered, 0, 21_660_000_000),
    ] {
        let book = book(&[(0, 83_300_000, terms, discount)]);
        let quote = nube_billing::quote::Quote {
            version: book.versions.first(),
            project: PROJECT,
        };
        assert_eq!(quote.monthly(TYPE, 1, Some(0)), Nanos(amount));
        let items = items(&book, &[run(1, 0, 730)]);
        assert_eq!(
            items.iter().map(|item| item.exact).sum::<Nanos>(),
            Nanos(amount)
        );
    }
}

fn document(items: &[Item], currency: &str, vat: u32) -> Document {
    let mut document = Document {
        number: InvoiceNumber(1),
        project: PROJECT,
        project_name: "default".to_owned(),
        month: MONTH,
        issued: MONTH.next().first_day(),
        currency: currency.to_owned(),
        seller: None,
        buyer: None,
        vat: Vat::Standard(vat),
        lines: Vec::new(),
        prepaid: Nanos(0),
        corrects: None,
        previous_hash: [0; 32],
        tax: None,
        exchange_rate: None,
        follows: None,
        types: None,
        national_tax: None,
    };
    document.fill(items, Credit::default());
    document
}

fn amounts(document: &Document) -> Vec<Nanos> {
    document.lines.iter().map(|line| line.amount).collect()
}

fn exact(nanos: i64) -> Item {
    usage(TYPE, 1, 1, Nanos(nanos))
}

#[test]
fn a_month_is_rounded_once_and_not_daily() {
    let items = items(&PriceBook::default_book(hour(0)), &[run(1, 0, 760)]);
    assert_eq!(net(&items), Nanos(1_488_000_000));
    assert_eq!(amounts(&document(&items, "EUR", 2_300)), [cents(149)]);
}

#[test]
fn the_net_is_the_sum_of_rounded_lines_and_vat_is_rounded_once_half_up() {
    // 0.025 would round to even as 0.02. VAT of 10% is 0.005 in all, and 0 for each line.
    let lines = [exact(25_000_000), exact(5_000_000), exact(5_000_000)];
    let document = document(&lines, "EUR", 1_000);
    assert_eq!(amounts(&document), [3, 1, 1].map(cents));
    assert_eq!((document.net(), document.tax()), (cents(5), cents(1)));
    assert!(is_billable(&lines[1..], "EUR"));
    assert!(!is_billable(&[exact(4_999_999), exact(4_999_999)], "EUR"));
}

#[test]
fn a_reduction_absorbs_the_rounding_of_the_lines_before_it() {
    let mut lines = vec![exact(335_000_000); 3];
    lines.push(item(Charge::SpendingLimit, Nanos(-5_000_000)));
    let document = document(&lines, "EUR", 2_300);
    assert_eq!(amounts(&document), [34, 34, 34, -2].map(cents));
    assert_eq!(document.gross(), cents(123));
}

#[test]
fn yen_have_no_decimals() {
    let lines = [exact(104_500_000_000), exact(499_999_999)];
    let document = document(&lines, "JPY", 1_000);
    assert_eq!(amounts(&document), [10_500, 0].map(cents));
    assert_eq!(
        (document.tax(), document.due()),
        (cents(1_100), cents(11_600))
    );
    assert!(!is_billable(&lines[1..], "JPY"));
}

/// From two hours before the month to two hours after it, often near one of its ends.
fn instant() -> impl Strategy<Value = TimestampMs> {
    let ms = prop_oneof![
        0..4 * HOUR_MS,
        0..748 * HOUR_MS,
        744 * HOUR_MS..748 * HOUR_MS
    ];
    ms.prop_map(|ms| TimestampMs(MONTH.start().0 - 2 * HOUR_MS + ms))
}

/// Disks have no price in some versions.
fn books() -> impl Strategy<Value = PriceBook> {
    let prices = (0..=3_600_u32, 0..100 * CENT, prop::option::of(0..CENT));
    prop::collection::btree_map(instant(), prices, 1..5).prop_map(|versions| {
        let mut book = PriceBook::default();
        for ((effective_from, (minimum_seconds, price, disk)), version) in
            versions.into_iter().zip(1..)
        {
            let mut entries = BTreeMap::from([(TYPE.to_owned(), price)]);
            entries.extend(disk.map(|price| (DISK.to_owned(), price)));
            book.versions.push(PriceVersion {
                version,
                effective_from,
                minimum_seconds,
                entries,
                rules: None,
            });
        }
        book
    })
}

/// One run for each of some instances and disks. Runs without a length are open.
fn ledgers() -> impl Strategy<Value = Vec<UsageInterval>> {
    let length = prop::option::of(prop_oneof![0..2 * HOUR_MS, 0..800 * HOUR_MS]);
    let one = (instant(), length, prop::option::of(1..5_000_u64));
    prop::collection::vec(one, 0..6).prop_map(|runs| {
        let mut ledger = Vec::new();
        for ((start, length, mib), id) in runs.into_iter().zip(1..) {
            let id = InstanceId(id);
            let mut run = UsageInterval::open(id.into(), PROJECT, 1, TYPE, start, 1);
            if let Some(mib) = mib {
                (run.subject, run.resource, run.size) = (Subject::Disk(id), DISK.to_owned(), mib);
            }
            if let Some(ms) = length {
                run.close(TimestampMs(start.0 + ms), 2, EndReason::Stopped);
            }
            ledger.push(run);
        }
        ledger
    })
}

proptest! {
    #[test]
    fn without_rules_the_meter_agrees_with_the_bills_lines(book in books(), runs in ledgers()) {
        let lines = rate(&runs, &book, hour(800), MONTH.start()..MONTH.end());
        let difference = net(&items(&book, &runs)).0.abs_diff(total(&lines).0);
        prop_assert!(difference <= lines.len() as u64, "{} in {} lines", difference, lines.len());
    }
}
