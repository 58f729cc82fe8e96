//! Sums proven runs into lines in the simplest way: it counts the seconds of a run in every day and
//! price version. `rate` walks from boundary to boundary instead, and both must produce the same
//! lines.

use std::collections::BTreeMap;

use nube_types::{Nanos, ProjectId};

use super::LineSum;
use super::history::ProvenRun;
use crate::day::UtcDay;
use crate::line::LineId;
use crate::price::PriceBook;
use crate::round::Unit;

/// The sums of every line, by the project that pays.
pub(super) type LineSums = BTreeMap<(ProjectId, LineId), LineSum>;

/// The arithmetic here is independent of `day`, so it has a constant of its own.
const DAY_SECONDS: u64 = 86_400;

/// What is known about a line before its amount is computed.
#[derive(Default)]
struct Tally {
    sum: LineSum,
    quantity: u64,
    price: u64,
}

/// The seconds in which one price version holds; `to` is excluded.
struct Window {
    version: u32,
    from: u64,
    to: u64,
    minimum_seconds: u64,
    nanos_per_hour: u64,
}

/// Sums the runs to lines. Lines without any seconds are left out.
pub(super) fn line_sums(runs: &[ProvenRun], book: &PriceBook) -> LineSums {
    let mut tallies: BTreeMap<_, Tally> = BTreeMap::new();
    for run in runs {
        let windows = windows(book, &run.resource);
        for window in &windows {
            let first_day = run.from / DAY_SECONDS;
            for day in first_day..=run.to / DAY_SECONDS {
                let from = run.from.max(window.from).max(day * DAY_SECONDS);
                let to = run.to.min(window.to).min((day + 1) * DAY_SECONDS);
                let seconds = to.saturating_sub(from);
                let starts_here =
                    window.from <= run.from && run.from < window.to && day == first_day;
                let lacking = window
                    .minimum_seconds
                    .saturating_sub(run.earlier_seconds + run.to - run.from);
                let owes_minimum = starts_here && run.subject.has_minimum() && !run.has_slept;
                let minimum = if owes_minimum { lacking } else { 0 };
                if seconds + minimum == 0 {
                    continue;
                }
                let line = LineId {
                    subject: run.subject,
                    day: UtcDay(day),
                    resource: run.resource.clone(),
                    price_version: window.version,
                };
                let tally = tallies.entry((run.project, line)).or_default();
                tally.sum.seconds += seconds;
                tally.sum.minimum_seconds_added += minimum;
                let quantity = (seconds + minimum).saturating_mul(run.size);
                tally.quantity = tally.quantity.saturating_add(quantity);
                tally.price = window.nanos_per_hour;
            }
        }
    }
    let priced = tallies.into_iter().map(|((project, line), tally)| {
        let amount = amount_again(tally.quantity, tally.price, line.subject.unit());
        (
            (project, line),
            LineSum {
                amount,
                ..tally.sum
            },
        )
    });
    priced.collect()
}

/// The windows of every price version. Where the resource has no price, the version is
/// 0.
fn windows(book: &PriceBook, resource: &str) -> Vec<Window> {
    let unpriced = |from, to| Window {
        version: 0,
        from,
        to,
        minimum_seconds: 0,
        nanos_per_hour: 0,
    };
    let starts: Vec<u64> = book
        .versions
        .iter()
        .map(|version| version.effective_from.0.div_ceil(1000))
        .collect();
    let mut windows = vec![unpriced(0, starts.first().copied().unwrap_or(u64::MAX))];
    for (ordinal, version) in book.versions.iter().enumerate() {
        let from = starts[ordinal];
        let to = starts.get(ordinal + 1).copied().unwrap_or(u64::MAX);
        windows.push(match version.entries.get(resource) {
            Some(price) => Window {
                version: version.version,
                from,
                to,
                minimum_seconds: u64::from(version.minimum_seconds),
                nanos_per_hour: *price,
            },
            None => unpriced(from, to),
        });
    }
    windows
}

/// Computes the amount of [`price_of`](crate::round::price_of) another way: round half up, then
/// correct odd ties.
pub fn amount_again(quantity: u64, price: u64, unit: Unit) -> Nanos {
    let per = match unit {
        Unit::Second => 60 * 60,
        Unit::MibSecond => 60 * 60 * 1_024,
        Unit::Byte => 1_024 * 1_024 * 1_024,
    };
    let doubled = 2 * u128::from(quantity) * u128::from(price) + per;
    let mut nanos = doubled / (2 * per);
    let rest = doubled % (2 * per);
    if rest == 0 && nanos % 2 == 1 {
        nanos -= 1;
    }
    Nanos(i64::try_from(nanos).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::round::price_of;
    use proptest::prelude::*;

    fn units() -> impl Strategy<Value = Unit> {
        prop_oneof![Just(Unit::Second), Just(Unit::MibSecond), Just(Unit::Byte)]
    }

    proptest! {
        #[test]
        fn both_ways_give_one_amount(
            quantity in any::<u64>(), price in 0..10_000_000_000_u64, unit in units(),
        ) {
            let rounded = price_of(quantity, price, unit);
            prop_assert_eq!(rounded.amount, amount_again(quantity, price, unit));
        }

        #[test]
        fn ties_go_to_even_in_both(
            whole in 0..1_000_u64, odd in 0..1_000_u64, unit in units(),
        ) {
            let quantity = whole * unit.per_price() + unit.per_price() / 2;
            let price = 2 * odd + 1;
            let rounded = price_of(quantity, price, unit);
            prop_assert_eq!(rounded.amount, amount_again(quantity, price, unit));
        }
    }
}
