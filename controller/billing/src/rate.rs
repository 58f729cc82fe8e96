//! Rating: splits runs at midnights and price changes, and adds each piece to its line. The
//! rounding is in `round`.
//!
//! Rules, each with a test in `tests/rate.rs`:
//! - A second is priced by the version in force at its start.
//! - Open runs count up to `as_of`; runs that start later are ignored.
//! - A run shorter than the minimum of the version at its start is also charged the missing
//!   seconds, at that version's price, on the day it started. This includes open runs: the
//!   first minute is owed at once, and the extra shrinks as real seconds replace it.
//! - The runs of one start, between which an instance slept, owe one minimum together.
//! - Storage has no minimum: it is charged for its seconds, times its size.
//! - The extra depends on the whole run and not on the requested range, so consecutive ranges
//!   add up to the range that spans them.

use std::collections::BTreeMap;
use std::ops::Range;

use nube_types::{Nanos, ProjectId, TimestampMs};

use crate::day::UtcDay;
use crate::interval::UsageInterval;
use crate::line::{LinePart, RatedLine, TrafficRow, UNPRICED};
use crate::price::PriceBook;
use crate::round::{Unit, price_of};
use crate::subject::{INTERNET_OUT, Subject};

/// Pieces of usage with equal keys belong to the same line. The order of the fields is
/// the order of a bill.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    project: ProjectId,
    subject: Subject,
    day: UtcDay,
    resource: String,
    price_version: u32,
}

/// Rates the seconds of `range` (both ends rounded down to whole seconds) as of
/// an instant. Lines come in the order project, subject, day, resource, price
/// version; the order of the intervals does not matter.
///
/// The amounts of two ranges add up to the amount of both together if they meet at
/// midnight. A day that is cut in two is rounded twice.
pub fn rate<'a>(
    intervals: impl IntoIterator<Item = &'a UsageInterval>,
    book: &PriceBook,
    as_of: TimestampMs,
    range: Range<TimestampMs>,
) -> Vec<RatedLine> {
    let seconds = range.start.seconds()..range.end.seconds();
    let mut lines = BTreeMap::new();
    for interval in intervals {
        if interval.start <= as_of {
            add_interval(&mut lines, interval, book, as_of, &seconds);
        }
    }
    lines.into_values().map(finish).collect()
}

/// Rates the rows whose days start within `range`, and keeps their order.
pub fn rate_traffic(
    rows: impl IntoIterator<Item = TrafficRow>,
    book: &PriceBook,
    range: Range<TimestampMs>,
) -> Vec<RatedLine> {
    let line = |row: TrafficRow| {
        let version = book.version(row.price_version);
        let price = version.and_then(|version| version.entries.get(INTERNET_OUT));
        let key = Key {
            project: row.project,
            subject: row.instance.into(),
            day: row.day,
            resource: INTERNET_OUT.to_owned(),
            price_version: price.map_or(UNPRICED, |_| row.price_version),
        };
        finish(RatedLine {
            quantity: row.bytes_out,
            traffic: Some(row),
            ..empty_line(&key, price.copied().unwrap_or_default())
        })
    };
    let rows = rows.into_iter();
    rows.filter(|row| range.contains(&row.day.start()))
        .map(line)
        .collect()
}

/// What the seconds asleep in these lines would have cost awake, less what sleeping has cost.
pub fn saved_by_sleep(lines: &[RatedLine], book: &PriceBook) -> Nanos {
    let saved = |line: &RatedLine| {
        let awake_resource = line
            .resource
            .strip_prefix(nube_types::sleep::RESOURCE_PREFIX);
        let costs = line.parts.iter().filter_map(|part| {
            let (_, price) = book.price_at(awake_resource?, part.from)?;
            Some(price_of(part.seconds(), price, Unit::Second).amount)
        });
        costs.sum::<Nanos>().saturating_sub(line.amount)
    };
    lines
        .iter()
        .filter(|line| matches!(line.subject, Subject::Asleep(_) | Subject::Memory(_)))
        .map(saved)
        .sum()
}

/// Cuts the part of a run within `range` at midnights and price changes, and adds each piece.
fn add_interval(
    lines: &mut BTreeMap<Key, RatedLine>,
    interval: &UsageInterval,
    book: &PriceBook,
    as_of: TimestampMs,
    range: &Range<u64>,
) {
    let start = interval.start_second();
    let end = interval.end_second(as_of);
    let mut extra = 0;
    if range.contains(&start) {
        extra = minimum_extra(interval, book, as_of);
    }
    let mut cursor = start.max(range.start);
    let stop = end.min(range.end);
    // A run that lasted no whole second still owes the minimum charge, so it gets a
    // piece without seconds.
    if start == end && extra > 0 {
        add_piece(lines, interval, book, start..start, extra, as_of);
    }
    while cursor < stop {
        let midnight = UtcDay::of_second(cursor).end_second();
        let change = book.next_change_second(cursor).unwrap_or(u64::MAX);
        let next = stop.min(midnight).min(change);
        let piece_extra = if cursor == start { extra } else { 0 };
        add_piece(lines, interval, book, cursor..next, piece_extra, as_of);
        cursor = next;
    }
}

/// How many seconds the whole run falls short of the minimum charge in force at its start.
fn minimum_extra(interval: &UsageInterval, book: &PriceBook, as_of: TimestampMs) -> u64 {
    let at = second_start(interval.start_second());
    if book.price_at(&interval.resource, at).is_none() {
        return 0;
    }
    let minimum = book
        .version_at(at)
        .map_or(0, |version| version.minimum_seconds);
    interval.short_of(minimum, as_of)
}

/// Adds seconds of one day and price version to their line, with `extra` seconds of minimum charge.
fn add_piece(
    lines: &mut BTreeMap<Key, RatedLine>,
    interval: &UsageInterval,
    book: &PriceBook,
    seconds: Range<u64>,
    extra: u64,
    as_of: TimestampMs,
) {
    let from = second_start(seconds.start);
    let (price_version, price) = book
        .price_at(&interval.resource, from)
        .unwrap_or((UNPRICED, 0));
    let key = Key {
        project: interval.project,
        subject: interval.subject,
        day: UtcDay::of_second(seconds.start),
        resource: interval.resource.clone(),
        price_version,
    };
    let line = lines
        .entry(key)
        .or_insert_with_key(|key| empty_line(key, price));
    line.seconds = line.seconds.saturating_add(seconds.end - seconds.start);
    line.minimum_seconds_added = line.minimum_seconds_added.saturating_add(extra);
    // If the run was still open at `as_of`, its later end is not part of the answer.
    let ended = interval.end.is_some_and(|end| end <= as_of);
    let part = LinePart {
        run: interval.run,
        from,
        to: second_start(seconds.end),
        start_index: interval.start_index,
        end_index: interval.end_index.filter(|_| ended),
        minimum_seconds_added: extra,
        size: interval.size,
    };
    line.quantity = line.quantity.saturating_add(part.quantity());
    line.parts.push(part);
}

fn empty_line(key: &Key, price_nanos: u64) -> RatedLine {
    RatedLine {
        project: key.project,
        subject: key.subject,
        resource: key.resource.clone(),
        day: key.day,
        price_version: key.price_version,
        price_nanos,
        seconds: 0,
        minimum_seconds_added: 0,
        amount: Nanos(0),
        parts: Vec::new(),
        quantity: 0,
        traffic: None,
    }
}

/// Sorts the parts of a line and computes its amount.
fn finish(mut line: RatedLine) -> RatedLine {
    line.parts
        .sort_by_key(|part| (part.run, part.from, part.start_index));
    line.amount = line.rounded().amount;
    line
}

fn second_start(second: u64) -> TimestampMs {
    TimestampMs(second.saturating_mul(1000))
}
