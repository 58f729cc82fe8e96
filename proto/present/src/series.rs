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
/// Samples are 10 s apart. After a longer gap the instance did not run, and the line is broken.
const GAP_MS_MAX: u64 = 35_000;
const COLORS: [&str; 2] = ["#2563eb", "#0f9488"];

pub struct Series {
    pub name: &'static str,
    /// Time in milliseconds and value, oldest first.
    pub points: Vec<(u64, u64)>,
}

struct Scale {
    start_ms: u64,
    span_ms: u64,
    top: u64,
}

impl Scale {
    /// Returns a scale that covers all points, with the newest one at the right edge.
    fn fitting(series: &[Series], top_min: u64) -> Self {
        let points = || series.iter().flat_map(|line| &line.points);
        let first_ms = points().map(|&(time_ms, _)| time_ms).min().unwrap_or(0);
        let last_ms = points().map(|&(time_ms, _)| time_ms).max().unwrap_or(0);
        let peak = points().map(|&(_, value)| value).max().unwrap_or(0);
        let span_ms = last_ms.saturating_sub(first_ms).max(SPAN_MS_MIN);
        let mut top = top_min.max(STEPS);
        while top < peak {
            top = top.saturating_mul(2);
        }
        Self {
            start_ms: last_ms.saturating_sub(span_ms),
            span_ms,
            top,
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
pub fn svg(series: &[Series], top_min: u64, format: impl Fn(u64) -> String) -> String {
    let scale = Scale::fitting(series, top_min);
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
        let minutes = time_ms / 60_000;
        let time = format!("{:02}:{:02}", minutes / 60 % 24, minutes % 60);
        let y = scale.y(value);
        group
            .add(area((LEFT, y, RIGHT - LEFT, 1.0), "grid", "#e2e8f0"))
            .add(label(LEFT - 8.0, y + 4.0, "end", &format(value)))
            .add(label(scale.x(time_ms), BOTTOM + 18.0, "middle", &time))
    })
}

/// Returns the SVG path through the points. `h0` makes a lone sample visible as a dot.
fn outline(scale: &Scale, points: &[(u64, u64)]) -> String {
    let mut path = String::new();
    let mut previous_ms = None;
    for &(time_ms, value) in points {
        let x = scale.x(time_ms);
        let y = scale.y(value);
        path += &match previous_ms.replace(time_ms) {
            Some(ms) if time_ms.abs_diff(ms) <= GAP_MS_MAX => format!("L{x} {y}"),
            _ => format!("M{x} {y}h0"),
        };
    }
    path
}

#[cfg(test)]
mod test {
    use super::*;

    fn draw(points: &[(u64, u64)], top_min: u64) -> String {
        let (name, points) = ("Used", points.to_vec());
        svg(&[Series { name, points }], top_min, |label| {
            format!("<{label}>")
        })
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
