//! Renders a report as SVG: a column per day, and below them a bar for each of the largest rows.

use std::cmp::Reverse;

use nube_proto::v1::{Report, ReportRow};
use svg::Document;
use svg::node::element::{Group, Rectangle, Text};

use super::{Column, days, highest, merge};
use crate::text::{amount, escape, money};

const WIDTH: f64 = 880.0;
const MARGIN: f64 = 32.0;
const RIGHT: f64 = WIDTH - MARGIN;
/// The edges of the column chart.
const LEFT: f64 = 112.0;
const TOP: f64 = 136.0;
const BOTTOM: f64 = 356.0;
const BARS_TOP: f64 = BOTTOM + 84.0;
const BAR_PITCH: f64 = 26.0;
/// A year of days.
const COLUMNS_MAX: usize = 366;
const BARS_MAX: usize = 10;
/// Up to a quarter of a year, the days on the axis have no year.
const DAYS_WITHOUT_YEAR_MAX: usize = 92;
const AXIS_LABELS_MAX: usize = 8;
const LABEL_CHARS_MAX: usize = 28;

/// A page's style sheet may replace the color by its class.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Paint {
    class: &'static str,
    color: &'static str,
}

const fn paint(class: &'static str, color: &'static str) -> Paint {
    Paint { class, color }
}

const BACKGROUND: Paint = paint("background", "#ffffff");
const TEXT: Paint = paint("text", "#0f172a");
const ACTUAL: Paint = paint("series-0", "#2563eb");
const FORECAST: Paint = paint("series-1", "#bfdbfe");
const GRID: Paint = paint("grid", "#e2e8f0");
const MUTED: Paint = paint("muted", "#64748b");

/// Untrusted strings appear only in text nodes, which are escaped, and never in attributes.
pub fn svg(report: &Report) -> String {
    format!("{}\n", document(report, true))
}

/// For a page that shows the totals itself.
pub fn svg_without_totals(report: &Report) -> String {
    document(report, false).set("class", "costs").to_string()
}

fn document(report: &Report, has_totals: bool) -> Document {
    let (period, columns) = merge(&days(report), COLUMNS_MAX);
    let mut rows: Vec<&ReportRow> = report.rows.iter().collect();
    // In a report by day, the bars would only repeat the columns.
    if rows.iter().all(|row| report.days.contains(row)) {
        rows.clear();
    }
    rows.sort_by_key(|row| Reverse(row.amount_nanos));
    rows.truncate(BARS_MAX);
    let height = match rows.len() {
        0 => BOTTOM + 52.0,
        count => BARS_TOP + count as f64 * BAR_PITCH + 24.0,
    };
    Document::new()
        .set("viewBox", (0, 0, WIDTH, height))
        .set("width", WIDTH)
        .set("height", height)
        .set("font-family", "sans-serif")
        .set("font-size", 12)
        .set("fill", TEXT.color)
        .add(area(0.0, 0.0, WIDTH, height, BACKGROUND))
        .add(header(report, period, has_totals))
        .add(plot(&columns, period))
        .add(bars(&rows, &report.currency))
}

/// Rounds a length to two decimals.
fn pixels(length: f64) -> f64 {
    (length * 100.0).round() / 100.0
}

fn area(x: f64, y: f64, width: f64, height: f64, fill: Paint) -> Rectangle {
    Rectangle::new()
        .set("x", pixels(x))
        .set("y", pixels(y))
        .set("width", pixels(width))
        .set("height", pixels(height))
        .set("class", fill.class)
        .set("fill", fill.color)
}

fn label(x: f64, y: f64, anchor: &str, text: &str) -> Text {
    // XML forbids these two characters.
    Text::new(escape(text).replace(['\u{fffe}', '\u{ffff}'], "\u{fffd}"))
        .set("x", pixels(x))
        .set("y", pixels(y))
        .set("text-anchor", anchor)
        .set("class", TEXT.class)
}

fn note(x: f64, y: f64, anchor: &str, text: &str) -> Text {
    label(x, y, anchor, text)
        .set("class", MUTED.class)
        .set("fill", MUTED.color)
}

fn heading(x: f64, y: f64, anchor: &str, text: &str, size: u32) -> Text {
    label(x, y, anchor, text)
        .set("font-size", size)
        .set("font-weight", "bold")
}

/// Draws the title, the legend and, if `has_totals` is set, the totals.
fn header(report: &Report, period: &str, has_totals: bool) -> Group {
    let currency = &report.currency;
    let from = &report.from_day;
    let to = &report.to_day;
    let dates = format!("{from} to {to} (UTC), without VAT");
    let unit = format!("{currency} per {period}");
    let mut group = Group::new()
        .add(heading(MARGIN, 48.0, "start", "Cost report", 22))
        .add(note(MARGIN, 70.0, "start", &dates))
        .add(heading(MARGIN, TOP - 24.0, "start", &unit, 14));
    let mut totals = vec![match report.adjustment_nanos {
        0 => ("Total", report.total_nanos),
        more => (
            "Total, after adjustments",
            report.total_nanos.saturating_add(more),
        ),
    }];
    if !report.forecast_days.is_empty() {
        totals.push(("Month's forecast, after adjustments", report.forecast_nanos));
        for (x, fill, text) in [
            (RIGHT - 150.0, ACTUAL, "Actual"),
            (RIGHT - 70.0, FORECAST, "Forecast"),
        ] {
            group = group.add(area(x, TOP - 34.0, 11.0, 11.0, fill)).add(note(
                x + 17.0,
                TOP - 24.0,
                "start",
                text,
            ));
        }
    }
    if !has_totals {
        return group;
    }
    for (at, (name, nanos)) in totals.into_iter().rev().enumerate() {
        let x = RIGHT - at as f64 * 250.0;
        let total = format!("{} {currency}", amount(nanos));
        group = group
            .add(heading(x, 48.0, "end", &total, 20))
            .add(note(x, 70.0, "end", name));
    }
    group
}

/// The smallest of 1, 2, 5, 10, 20 and so on that reaches `max` in five steps.
fn grid_step(max: i64) -> i64 {
    (0..=18)
        .flat_map(|power| [1, 2, 5].map(|digit: i64| digit * 10_i64.pow(power)))
        .find(|step| step.saturating_mul(5) >= max)
        .unwrap_or(max)
}

/// Draws the grid, and a column with a share for the actual cost and the forecast of each period.
fn plot(columns: &[Column], period: &str) -> Group {
    let mut group = Group::new();
    let max = highest(columns);
    if max == 0 {
        let text = "No cost in this period";
        return group.add(note(WIDTH / 2.0, (TOP + BOTTOM) / 2.0, "middle", text));
    }
    let step = grid_step(max);
    let steps = (max - 1) / step + 1;
    let scale = |nanos: i64| nanos as f64 / (step as f64 * steps as f64) * (BOTTOM - TOP);
    for nanos in (0..=steps).map(|at| step.saturating_mul(at)) {
        let y = BOTTOM - scale(nanos);
        group = group.add(area(LEFT, y, RIGHT - LEFT, 1.0, GRID)).add(note(
            LEFT - 10.0,
            y + 4.0,
            "end",
            &money(nanos, 2),
        ));
    }
    let pitch = (RIGHT - LEFT) / columns.len() as f64;
    let width = (pitch * 0.75).min(64.0);
    let format = match period {
        "day" if columns.len() <= DAYS_WITHOUT_YEAR_MAX => "%b %-d",
        "day" | "week" => "%Y-%m-%d",
        _ => "%b %Y",
    };
    for (at, column) in columns.iter().enumerate() {
        let middle = LEFT + (at as f64 + 0.5) * pitch;
        // The total is drawn first, so that the actual cost covers its lower part.
        for (nanos, fill) in [(column.total(), FORECAST), (column.actual, ACTUAL)] {
            let is_shown = fill == ACTUAL || column.forecast > 0;
            if nanos > 0 && is_shown {
                let height = scale(nanos).max(1.0);
                group = group.add(area(
                    middle - width / 2.0,
                    BOTTOM - height,
                    width,
                    height,
                    fill,
                ));
            }
        }
        if at.is_multiple_of(columns.len().div_ceil(AXIS_LABELS_MAX)) {
            let day = column.day.strftime(format).to_string();
            group = group
                .add(area(middle - 0.5, BOTTOM, 1.0, 5.0, MUTED))
                .add(note(middle, BOTTOM + 20.0, "middle", &day));
        }
    }
    group.add(area(LEFT, BOTTOM, RIGHT - LEFT, 1.0, MUTED))
}

/// Draws a horizontal bar for each row. `rows` must be in descending order.
fn bars(rows: &[&ReportRow], currency: &str) -> Group {
    const START: f64 = 260.0;
    let Some(largest) = rows.first() else {
        return Group::new();
    };
    let title = format!("Largest costs in {currency}");
    let mut group = Group::new().add(heading(MARGIN, BARS_TOP - 16.0, "start", &title, 14));
    for (at, row) in rows.iter().enumerate() {
        let names = [row.name.as_str(), row.key.as_str()];
        let name = names.into_iter().find(|name| !name.is_empty());
        let name = name.unwrap_or("(none)");
        let name = match name.char_indices().nth(LABEL_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &name[..end]),
            None => name.to_owned(),
        };
        let share = row.amount_nanos as f64 / largest.amount_nanos.max(1) as f64;
        let width = (share * (RIGHT - START - 90.0)).max(1.0);
        let y = BARS_TOP + at as f64 * BAR_PITCH;
        let cost = crate::text::cents(row.amount_nanos);
        group = group
            .add(label(MARGIN, y + 13.0, "start", &name))
            .add(area(START, y, width, 18.0, ACTUAL).set("rx", 2))
            .add(note(START + width + 8.0, y + 13.0, "start", &cost));
    }
    group
}

#[cfg(test)]
mod test {
    use super::{ACTUAL, FORECAST, Report, grid_step};
    use crate::chart::svg as draw;
    use crate::chart::test::{report, row};

    fn has(picture: &str, text: &str) -> bool {
        picture.split(['\n', '<', '>']).any(|part| part == text)
    }

    #[test]
    fn the_picture_has_totals_axes_and_the_ten_largest_rows() {
        let mut report = report();
        report.rows = (1..=9).map(|at| row(&format!("k{at}"), at)).collect();
        report.rows.extend([row("<b>&", 20), row("", 30)]);
        let picture = draw(&report);
        for text in [
            "5.00 EUR",
            "15.00 EUR",
            "Nov 28",
            "0.00",
            "(none)",
            "&lt;b&gt;&amp;",
            "k2",
        ] {
            assert!(has(&picture, text), "{text} in {picture}");
        }
        assert!(!has(&picture, "k1"));
        // The legend, two columns, and for the actual cost ten bars.
        assert_eq!(picture.matches(FORECAST.color).count(), 3);
        assert_eq!(picture.matches(ACTUAL.color).count(), 13);
    }

    #[test]
    fn days_get_no_bars_and_an_empty_report_gets_a_notice() {
        let mut report = report();
        report.rows = report.days.clone();
        assert!(!draw(&report).contains("Largest"));
        assert!(has(&draw(&Report::default()), "No cost in this period"));
    }

    #[test]
    fn every_shape_has_a_class_and_none_has_a_style() {
        let picture = draw(&report());
        let shapes = picture.matches("<rect").count() + picture.matches("<text").count();
        assert_eq!(picture.matches(" class=").count(), shapes);
        assert!(picture.contains("viewBox") && !picture.contains("style"));
    }

    #[test]
    fn gridlines_are_round_numbers() {
        let steps = [1, 6, 11, 260, i64::MAX].map(grid_step);
        assert_eq!(steps, [1, 2, 5, 100, 2 * 10_i64.pow(18)]);
    }
}
