//! Draws the cost per day of a report, for the terminal and as SVG.

mod picture;

use std::collections::BTreeMap;

use jiff::civil::{Date, Weekday};
use nube_proto::v1::{Report, ReportRow};

pub use self::picture::{svg, svg_without_totals};
use crate::text::{amount, escape};

const ROWS: usize = 6;
const RISING: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const GROWING: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];
/// More than a century. Bounds the memory for a malformed report.
const DAYS_MAX: usize = 40_000;

/// A period that starts on `day`. Amounts are not negative.
#[derive(Clone, Copy)]
struct Column {
    day: Date,
    actual: i64,
    forecast: i64,
}

impl Column {
    fn total(&self) -> i64 {
        self.actual.saturating_add(self.forecast)
    }
}

/// One column for every day from the first to the last, including those of the forecast.
fn days(report: &Report) -> Vec<Column> {
    let by_day = |rows: &[ReportRow]| -> BTreeMap<Date, i64> {
        rows.iter()
            .filter_map(|row| Some((row.key.parse::<Date>().ok()?, row.amount_nanos.max(0))))
            .collect()
    };
    let actual = by_day(&report.days);
    let forecast = by_day(&report.forecast_days);
    let reported_days = || actual.keys().chain(forecast.keys()).copied();
    let last = reported_days().max();
    std::iter::successors(reported_days().min(), |day| day.tomorrow().ok())
        .take_while(|day| Some(*day) <= last)
        .take(DAYS_MAX)
        .map(|day| Column {
            day,
            actual: actual.get(&day).copied().unwrap_or(0),
            forecast: forecast.get(&day).copied().unwrap_or(0),
        })
        .collect()
}

/// Merges days into the shortest calendar period that needs at most `slots` columns, or into years.
fn merge(days: &[Column], slots: usize) -> (&'static str, Vec<Column>) {
    let by = |period: &'static str, starts: fn(Date) -> bool| {
        let add = |sum: Column, next: Column| Column {
            day: sum.day,
            actual: sum.actual.saturating_add(next.actual),
            forecast: sum.forecast.saturating_add(next.forecast),
        };
        let columns: Vec<Column> = days
            .chunk_by(|_, next| !starts(next.day))
            .filter_map(|chunk| chunk.iter().copied().reduce(add))
            .collect();
        (period, columns)
    };
    [
        by("day", |_| true),
        by("week", |day| day.weekday() == Weekday::Monday),
        by("month", |day| day.day() == 1),
    ]
    .into_iter()
    .find(|(_, columns)| columns.len() <= slots)
    .unwrap_or_else(|| by("year", |day| day.day_of_year() == 1))
}

fn highest(columns: &[Column]) -> i64 {
    columns.iter().map(Column::total).max().unwrap_or(0)
}

/// The length of `value` in eighths of a character, if `max` is `length` characters long. A
/// positive value is always visible.
fn eighths(value: i64, max: i64, length: usize) -> usize {
    if value <= 0 || max <= 0 {
        return 0;
    }
    let share = value.min(max) as f64 / max as f64;
    ((share * length as f64 * 8.0).round() as usize).max(length.min(1))
}

/// A horizontal bar of at most `width` characters, without padding.
pub fn bar(value: i64, max: i64, width: usize) -> String {
    let length = eighths(value, max, width.min(usize::from(u16::MAX)));
    "█".repeat(length / 8) + GROWING[length % 8]
}

/// The character of a column in `row`, counted from the bottom. The shade has no partial heights.
fn block(column: &Column, max: i64, row: usize) -> char {
    let fill = |value: i64| eighths(value, max, ROWS).saturating_sub(row * 8).min(8);
    let actual = fill(column.actual);
    let total = fill(column.total());
    // Both are eighths of this row. A partial block is drawn only for the actual cost.
    match (actual, total) {
        (4.., 8) => '█',
        (0..4, 4..) if column.forecast > 0 => '░',
        (0, 1..) if row == 0 => '░',
        _ => RISING[actual],
    }
}

/// Lines of at most `width` characters, each with a line break. Empty if nothing has a cost.
pub fn terminal(report: &Report, width: usize) -> String {
    let days = days(report);
    let (Some(first), Some(last)) = (days.first(), days.last()) else {
        return String::new();
    };
    if report.days.is_empty() || highest(&days) == 0 {
        return String::new();
    }
    let labels = |max: i64| [max, max / 2, 0].map(amount);
    let widest = |labels: &[String]| labels.iter().map(String::len).max().unwrap_or(0);
    // Two characters lie between the labels and the columns: a space and the axis.
    // The labels and the merged columns depend on each other's width.
    let mut margin = 0;
    let (period, columns, axis) = loop {
        let (period, columns) = merge(&days, width.saturating_sub(margin + 2));
        let axis = labels(highest(&columns));
        if widest(&axis) <= margin {
            break (period, columns, axis);
        }
        margin = widest(&axis);
    };
    let [top, middle, zero] = axis;
    let max = highest(&columns);
    // A column takes one to three characters, and ends with a space if it has more than one.
    let pitch = (width.saturating_sub(margin + 2) / columns.len().max(1)).clamp(1, 3);
    let mut lines = vec![format!("{} per {period}", escape(&report.currency))];
    for row in (0..ROWS).rev() {
        let mut line = match row + 1 {
            ROWS => format!("{top:>margin$} ┤"),
            height if height == ROWS / 2 => format!("{middle:>margin$} ┤"),
            _ => format!("{:margin$} │", ""),
        };
        for column in &columns {
            let block = block(column, max, row);
            line.extend(
                [block, if pitch == 3 { block } else { ' ' }, ' ']
                    .iter()
                    .take(pitch),
            );
        }
        lines.push(line);
    }
    let plot = pitch * columns.len();
    lines.push(format!("{zero:>margin$} └{}", "─".repeat(plot)));
    // A date has ten characters. If the plot is wide enough, one stands at each end.
    let mut notes = vec![match (days.len(), plot) {
        (1, _) => first.day.to_string(),
        (_, 0..24) => format!("{} to {}", first.day, last.day),
        _ => format!("{}{}{}", first.day, " ".repeat(plot - 20), last.day),
    }];
    if days.iter().any(|day| day.forecast > 0) {
        notes.push("█ actual  ░ forecast".to_owned());
    }
    for note in notes {
        let indent = (margin + 2).min(width.saturating_sub(note.chars().count()));
        lines.push(" ".repeat(indent) + &note);
    }
    let fit = |line: &String| {
        line.trim_end()
            .chars()
            .take(width)
            .chain(['\n'])
            .collect::<String>()
    };
    lines.iter().map(fit).collect()
}

#[cfg(test)]
mod test {
    use super::*;

    pub(super) fn row(key: &str, units: i64) -> ReportRow {
        ReportRow {
            key: key.to_owned(),
            name: String::new(),
            amount_nanos: units * 1_000_000_000,
        }
    }

    pub(super) fn report() -> Report {
        Report {
            currency: "EUR".into(),
            days: vec![row("2026-11-27", 3), row("2026-11-29", 2)],
            forecast_days: vec![row("2026-11-29", 4), row("2026-11-30", 6)],
            total_nanos: 5_000_000_000,
            forecast_nanos: 15_000_000_000,
            ..Report::default()
        }
    }

    #[test]
    fn the_forecast_stacks_on_today() {
        assert_eq!(
            terminal(&report(), 80).lines().collect::<Vec<_>>(),
            [
                "EUR per day",
                "6.00 ┤      ░░ ░░",
                "     │      ░░ ░░",
                "     │      ░░ ░░",
                "3.00 ┤██    ░░ ░░",
                "     │██    ██ ░░",
                "     │██    ██ ░░",
                "0.00 └────────────",
                "      2026-11-27 to 2026-11-30",
                "      █ actual  ░ forecast",
            ]
        );
        assert_eq!(terminal(&Report::default(), 80), "");
    }

    #[test]
    fn long_periods_are_merged_to_fit() {
        let mut report = report();
        report.days.insert(0, row("2026-01-01", 1));
        for (width, title) in [
            (400, "EUR per day"),
            (80, "EUR per week"),
            (30, "EUR per month"),
        ] {
            assert_eq!(terminal(&report, width).lines().next(), Some(title));
        }
        report.days[0].amount_nanos = i64::MAX;
        for width in 0..100 {
            let chart = terminal(&report, width);
            assert!(chart.lines().all(|line| line.chars().count() <= width));
        }
    }

    #[test]
    fn bars_are_proportional_and_bounded() {
        let bars = [-1, 0, 1, 375, 1000, i64::MAX].map(|value| bar(value, 1000, 4));
        assert_eq!(bars, ["", "", "▏", "█▌", "████", "████"]);
        assert_eq!(bar(1, 0, 4) + &bar(1, 1, 0), "");
    }
}
