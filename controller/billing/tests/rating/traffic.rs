//! Rating of traffic to the internet.

use nube_billing::line::UNPRICED;
use nube_billing::{INTERNET_OUT, PriceBook, TrafficRow, UtcDay, explain, rate_traffic};
use nube_types::{InstanceId, Nanos, ProjectId, TimestampMs};

use std::collections::BTreeMap;

const BYTES_PER_GIB: u64 = 1 << 30;

fn book() -> PriceBook {
    let mut book = PriceBook::default_book(TimestampMs(1_000));
    let entries = BTreeMap::from([(INTERNET_OUT.to_owned(), 20_000_000)]);
    book.versions[0].entries.extend(entries);
    book
}

fn row(day: u64, price_version: u32, bytes_out: u64) -> TrafficRow {
    TrafficRow {
        instance: InstanceId(7),
        project: ProjectId(2),
        day: UtcDay(day),
        price_version,
        bytes_out,
        bytes_in: 9,
        first_index: 3,
        last_index: 5,
    }
}

#[test]
fn a_gib_costs_its_price_and_a_day_is_a_line() {
    let all = TimestampMs(0)..TimestampMs(u64::MAX);
    let rows = vec![row(1, 1, BYTES_PER_GIB), row(2, 1, BYTES_PER_GIB / 2)];
    let lines = rate_traffic(rows, &book(), all);
    assert_eq!(lines[0].amount, Nanos(20_000_000));
    assert_eq!(lines[1].amount, Nanos(10_000_000));
    let id = lines[0].id().to_string();
    assert_eq!(id, "i-0000000000000007/1970-01-02/internet-out/v1");
    assert_eq!(id.parse(), Ok(lines[0].id()));
    let steps = explain(&lines[0], &book()).expect("consistent").steps;
    let steps: Vec<String> = steps.iter().map(ToString::to_string).collect();
    assert_eq!(
        steps[..2],
        [
            "1073741824 bytes to the internet and 9 from it, as reported by log entries 3 to 5",
            "price version 1: 0.020000000 per GiB out"
        ]
    );
}

#[test]
fn unpriced_traffic_is_free_and_marked_as_unpriced() {
    let all = TimestampMs(0)..TimestampMs(u64::MAX);
    let lines = rate_traffic(vec![row(1, 9, 1 << 40)], &book(), all);
    assert_eq!(
        (lines[0].amount, lines[0].price_version),
        (Nanos(0), UNPRICED)
    );
    let day = UtcDay(1);
    let other = rate_traffic(vec![row(2, 1, 1)], &book(), day.start()..day.end());
    assert!(other.is_empty());
}
