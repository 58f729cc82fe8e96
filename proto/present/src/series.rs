//! Draws measurements over time as SVG. A page may override the colors through the classes.

use svg::Document;
use svg::node::element::{Group, Path, Rectangle, Text};

const WIDTH: f64 = 480.0;
const HEIGHT: f64 = 220.0;
/// The edges of the plot.
const LEFT: f64 = 100.0;
const RIGHT: f64 = WIDTH - 20.0;
const TOP: f64 = 32.0;
const BOTTOM: f64 = HEIGHT - 26.0;
const STEPS: u64 = 4;
/// Gives each step of the time axis a minute of its own.
const SPAN_MS_MIN: u64 = STEPS * 60_000;
/// A running instance may miss a measurement or two, so a gap this short never breaks the line.
const GAP_MS_MAX: u64 = 35_000;
/// A longer time axis is labelled with dates.
const DAY_MS: u64 = 86_400_000;
const COLORS: [&str; 2] = ["#2563eb", "#0f9488"];

pub struct Series {
    pub name: &'static str,
    /// Time in milliseconds and value, oldest first.
    pub points: Vec<(u64, u64)>,
}

/// The time that a picture shows. Points outside it are left out.
#[derive(Clone, Copy)]
pub struct Window {
    pub end_ms: u64,
    pub span_ms: u64,
    /// The time that one point covers. A step without a point breaks the line.
    pub step_ms: u64,
}

struct Scale {
    start_ms: u64,
    span_ms: u64,
    step_ms: u64,
    top: u64,
}

impl Scale {
    /// Returns a scale that is high enough for all points in the window.
    fn fitting(series: &[Series], window: Window, top_min: u64) -> Self {
        let span_ms = window.span_ms.max(SPAN_MS_MIN);
        let mut scale = Self {
            start_ms: window.end_ms.saturating_sub(span_ms),
            span_ms,
            step_ms: window.step_ms.max(1),
            top: top_min.max(STEPS),
        };
        for &(time_ms, value) in series.iter().flat_map(|line| &line.points) {
            while scale.shows(time_ms) && scale.top < value {
                scale.top = scale.top.saturating_mul(2);
            }
        }
        scale
    }

    fn shows(&self, time_ms: u64) -> bool {
        (self.start_ms..=self.start_ms.saturating_add(self.span_ms)).contains(&time_ms)
    }

    fn connects(&self, earlier_ms: u64, later_ms: u64) -> bool {
        let steps_apart = (later_ms / self.step_ms).abs_diff(earlier_ms / self.step_ms);
        steps_apart <= 1 || later_ms.abs_diff(earlier_ms) <= GAP_MS_MAX
    }

    /// Returns an empty label for a time beyond the calendar.
    fn time_label(&self, time_ms: u64) -> String {
        let format = if self.span_ms > DAY_MS {
            "%b %-d"
        } else {
            "%H:%M"
        };
        match i64::try_from(time_ms).map(jiff::Timestamp::from_millisecond) {
            Ok(Ok(time)) => time.strftime(format).to_string(),
            _ => String::new(),
        }
    }

    fn x(&self, time_ms: u64) -> f64 {
        let share = time_ms.saturating_sub(self.start_ms) as f64 / self.span_ms as f64;
        (LEFT + share * (RIGHT - LEFT)).round()
    }

    fn y(&self, value: u64) -> f64 {
        (BOTTOM - value as f64 / self.top as f64 * (BOTTOM - TOP)).round()
    }
}

/// Draws one or two series. The value axis ends at `top_min`, doubled until every value fits, and
/// `format` labels it.
pub fn svg(
    series: &[Series],
    window: Window,
    top_min: u64,
    format: impl Fn(u64) -> String,
) -> String {
    let scale = Scale::fitting(series, window, top_min);
    let mut picture = Document::new()
        .set("viewBox", (0, 0, WIDTH, HEIGHT))
        .set("font-family", "sans-serif")
        .set("font-size", 12)
        .add(area((0.0, 0.0, WIDTH, HEIGHT), "background", "#ffffff"))
        .add(axes(&scale, format));
    for ((number, series), color) in (0_u8..).zip(series).zip(COLORS) {
        let legend_x = LEFT + f64::from(number) * 96.0;
        let line = Path::new()
            .set("d", outline(&scale, &series.points))
            .set("class", format!("line-{number}"))
            .set("fill", "none")
            .set("stroke", color)
            .set("stroke-width", 2)
            .set("stroke-linecap", "round")
            .set("stroke-linejoin", "round");
        let name = label(legend_x + 16.0, 17.0, "start", series.name);
        picture = picture
            .add(line)
            .add(area(
                (legend_x, 8.0, 10.0, 10.0),
                &format!("series-{number}"),
                color,
            ))
            .add(name.set("class", "text").set("fill", "#0f172a"));
    }
    picture.to_string()
}

fn area((x, y, width, height): (f64, f64, f64, f64), class: &str, fill: &str) -> Rectangle {
    Rectangle::new()
        .set("x", x)
        .set("y", y)
        .set("width", width)
        .set("height", height)
        .set("class", class)
        .set("fill", fill)
}

fn label(x: f64, y: f64, anchor: &str, text: &str) -> Text {
    Text::new(text)
        .set("x", x)
        .set("y", y)
        .set("text-anchor", anchor)
        .set("class", "muted")
        .set("fill", "#64748b")
}

fn axes(scale: &Scale, format: impl Fn(u64) -> String) -> Group {
    let unit = Group::new().add(label(RIGHT, 17.0, "end", "UTC"));
    (0..=STEPS).fold(unit, |group, step| {
        let value = scale.top / STEPS * step;
        let time_ms = scale.start_ms.saturating_add(scale.span_ms / STEPS * step);
        let time = scale.time_label(time_ms);
        // A date that is centered on the right edge would be cut off.
        let anchor = if step == STEPS { "end" } else { "middle" };
        let y = scale.y(value);
        group
            .add(area((LEFT, y, RIGHT - LEFT, 1.0), "grid", "#e2e8f0"))
            .add(label(LEFT - 8.0, y + 4.0, "end", &format(value)))
            .add(label(scale.x(time_ms), BOTTOM + 18.0, anchor, &time))
    })
}

/// Returns the SVG path through the points. `h0` makes a lone sample visible as a dot.
fn outline(scale: &Scale, points: &[(u64, u64)]) -> String {
    let mut path = String::new();
    let mut previous_ms = None;
    for &(time_ms, value) in points.iter().filter(|(time_ms, _)| scale.shows(*time_ms)) {
        let x = scale.x(time_ms);
        let y = scale.y(value);
        path += &match previous_ms.replace(time_ms) {
            Some(earlier_ms) if scale.connects(earlier_ms, time_ms) => format!("L{x} {y}"),
            _ => format!("M{x} {y}h0"),
        };
    }
    path
}

#[cfg(test)]
mod test {
    use super::*;

    fn draw(points: &[(u64, u64)], top_min: u64) -> String {
        let end_ms = points.iter().map(|&(time_ms, _)| time_ms).max();
        let window = Window {
            end_ms: end_ms.unwrap_or(0),
            span_ms: 0,
            step_ms: 10_000,
        };
        draw_window(points, window, top_min)
    }

    fn draw_window(points: &[(u64, u64)], window: Window, top_min: u64) -> String {
        let series = Series {
            name: "Used",
            points: points.to_vec(),
        };
        svg(&[series], window, top_min, |label| format!("<{label}>"))
    }

    #[test]
    fn a_month_has_dates_and_leaves_the_time_without_samples_blank() {
        let window = Window {
            end_ms: 31 * DAY_MS,
            span_ms: 30 * DAY_MS,
            step_ms: DAY_MS / 12,
        };
        // The first point lies before the window, and step 114 is missing.
        let points = [(0, 900), (112, 100), (113, 100), (115, 100)]
            .map(|(step, value)| (step * window.step_ms, value));
        let picture = draw_window(&points, window, 100);
        for expected in ["\"M200 32h0L201 32M203 32h0\"", "Jan 2", "Feb 1"] {
            assert!(picture.contains(expected), "{expected} in {picture}");
        }
    }

    #[test]
    fn a_line_is_broken_where_samples_are_missing() {
        let picture = draw(&[(0, 0), (10_000, 100), (240_000, 200)], 100);
        assert!(picture.contains("M100 194h0L115 113M460 32h0"), "{picture}");
        assert!(picture.contains("&lt;200&gt;"), "{picture}");
    }

    #[test]
    fn extreme_samples_give_a_picture_without_styles() {
        for points in [&[][..], &[(5, 0)], &[(u64::MAX, u64::MAX), (0, 0)]] {
            let picture = draw(points, 0);
            assert!(picture.contains("viewBox"), "{picture}");
            for absent in ["NaN", "inf", "style"] {
                assert!(!picture.contains(absent), "{picture}");
            }
        }
    }
}
