//! The tabs that show what an instance does: usage, timeline, serial log and terminal.

use nube_client::error::Result;
use nube_client::instance;
use nube_present::instance::render;
use nube_present::metrics::{end_ms, percent, period_name, samples};
use nube_present::serial_log::plain;
use nube_present::series::{self, Series, Window};
use nube_present::text::bytes;
use nube_proto::v1::Instance;
use nube_proto::v1::{
    GetInstanceMetricsRequest, InstanceMetrics, InstanceState, MetricsPeriod, MetricsSample,
};

use super::{command, frame, get, path};
use crate::view::{Button, Card, Choice, Field, Page, Part, Tone};
use crate::visit::{Role, Visit};

const EVENTS_MAX: usize = 500;
const LOG_BYTES: u64 = 64 << 10;
const RANGE_MINUTES_DEFAULT: u16 = 60;
/// The ranges that the graphs offer, in minutes.
const RANGES: [(u16, &str); 6] = [
    (10, "Last 10 minutes"),
    (30, "Last 30 minutes"),
    (60, "Last hour"),
    (24 * 60, "Last day"),
    (7 * 24 * 60, "Last week"),
    (30 * 24 * 60, "Last month"),
];
const MAIN_GRAPHS_WAIT: std::time::Duration = std::time::Duration::from_secs(1);
const MS_PER_MINUTE: u64 = 60_000;
const MILLICORES_PER_VCPU: u64 = 1000;
/// The lowest top of a chart of rates, in bytes per second. It keeps idle noise flat.
const RATE_TOP_MIN: u64 = 64 << 10;

/// The name of a chart's series, and the function that reads its value from a sample.
type Measure = (&'static str, fn(&MetricsSample) -> u64);

pub async fn usage(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    let range_minutes = visit.number("minutes")?.unwrap_or(RANGE_MINUTES_DEFAULT);
    let range_ms = u64::from(range_minutes) * MS_PER_MINUTE;
    // The shortest period that covers the range has the finest steps.
    let period = MetricsPeriod::ALL
        .into_iter()
        .find(|period| period.span_ms() >= range_ms)
        .unwrap_or(MetricsPeriod::Month);
    let request = GetInstanceMetricsRequest {
        instance: instance.id.clone(),
        period: period.for_request(),
    };
    let metrics = visit.client.call("show usage", request).await?;
    let ranges = RANGES.map(|(minutes, label)| Choice::new(minutes, label));
    let range = Field::select("minutes", "Range", ranges).initially(RANGE_MINUTES_DEFAULT);
    let mut page = frame(&visit, &instance)
        .command(command("top", &instance).option("--period", period_name(period)))
        .card(Card::untitled().with(Part::filter(&visit, [range])))
        .every(10);
    if !metrics.problem.is_empty() {
        let text = format!("{}: {}.", instance.name, metrics.problem);
        page = page.card(Card::untitled().note(Tone::Warning, text));
    }
    if samples(&metrics).next().is_none() {
        let title = format!("No measurements for the last {}", period_name(period));
        let text = "The host measures a server every 10 seconds while it runs.";
        return Ok(page.card(Card::untitled().with(Part::empty(title, text, None))));
    }
    Ok(charts(&metrics, range_ms)
        .into_iter()
        .fold(page, Page::card))
}

/// Returns the graphs of CPU and network for the Overview tab. That tab must not wait for the host, so
/// a slow or failed call returns no graphs. The Graphs tab shows the cause.
pub async fn main_graphs(visit: &Visit, instance: &Instance) -> Vec<Card> {
    if !instance.node_reachable {
        return Vec::new();
    }
    let request = GetInstanceMetricsRequest {
        instance: instance.id.clone(),
        period: MetricsPeriod::Hour.for_request(),
    };
    match tokio::time::timeout(MAIN_GRAPHS_WAIT, visit.client.call("show usage", request)).await {
        Ok(Ok(metrics)) if !metrics.history.is_empty() => {
            // The few minutes of a new server fill the whole width.
            let start_ms = metrics.history.first().map_or(0, |sample| sample.time_ms);
            let span_ms = end_ms(&metrics).saturating_sub(start_ms);
            let [cpu, _, network, ..] = charts(&metrics, span_ms);
            vec![cpu, network]
        }
        _ => Vec::new(),
    }
}

fn charts(metrics: &InstanceMetrics, span_ms: u64) -> [Card; 5] {
    let window = Window {
        end_ms: end_ms(metrics),
        span_ms,
        step_ms: metrics.period().step_ms(),
    };
    let chart = |title: &str, measures: &[Measure], top: u64, format: &dyn Fn(u64) -> String| {
        let series = measures.iter().map(|&(name, value)| Series {
            name,
            points: samples(metrics)
                .map(|sample| (sample.time_ms, value(sample)))
                .collect(),
        });
        let readings = measures.iter().filter_map(|(name, value)| {
            let reading = format(value(metrics.current.as_ref()?));
            Some(format!("{name} now: {reading}"))
        });
        let picture = Part::Picture {
            label: format!("{title} over time"),
            svg: series::svg(&series.collect::<Vec<_>>(), window, top, format),
        };
        let caption = Part::text(readings.collect::<Vec<_>>().join(" · "));
        Card::new(title).half().with(picture).with(caption)
    };
    let cpu: [Measure; 1] = [("Used", |sample| sample.cpu_millicores.into())];
    let memory: [Measure; 1] = [("Used", |sample| sample.memory_bytes)];
    let space: [Measure; 1] = [("Used", |sample| sample.disk_used_bytes)];
    let disk: [Measure; 2] = [
        ("Read", |sample| sample.disk_read_bytes_per_second),
        ("Written", |sample| sample.disk_write_bytes_per_second),
    ];
    let network: [Measure; 2] = [
        ("In", |sample| sample.network_in_bytes_per_second),
        ("Out", |sample| sample.network_out_bytes_per_second),
    ];
    let share = |millicores| percent(millicores, metrics.vcpus);
    let rate = |amount| format!("{}/s", size(amount));
    let mib_to_bytes = |mib: u64| mib.saturating_mul(1 << 20);
    let memory_note = "Measured on the host. Memory that a VM has used counts until the VM stops.";
    let space_note = "Measured on the host, without the image.";
    [
        chart(
            "CPU",
            &cpu,
            u64::from(metrics.vcpus) * MILLICORES_PER_VCPU,
            &share,
        ),
        chart("Memory", &memory, mib_to_bytes(metrics.memory_mib), &size)
            .with(Part::text(memory_note)),
        chart("Network", &network, RATE_TOP_MIN, &rate),
        chart("Disk transfer", &disk, RATE_TOP_MIN, &rate),
        chart("Disk space", &space, mib_to_bytes(metrics.disk_mib), &size)
            .with(Part::text(space_note)),
    ]
}

/// Formats a number of bytes, without decimals if they are zero.
fn size(count: u64) -> String {
    bytes(count).replace(".00 ", " ")
}

pub async fn timeline(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    let page = frame(&visit, &instance).command(command("why", &instance));
    let name = instance.name.clone();
    let id = instance.id.clone();
    let timeline =
        nube_report::timeline(&visit.client, name, id, Some(instance), EVENTS_MAX).await?;
    let mut card = Card::untitled().with(Part::log("Timeline", render(&timeline)));
    if timeline.events.len() >= EVENTS_MAX {
        card = card.with(Part::text(format!(
            "These are the newest {EVENTS_MAX} events."
        )));
    }
    Ok(page.card(card).watch(&["event"]))
}

pub async fn log(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    // For an unreachable host, the call would be retried until its deadline.
    let log = match instance.node_reachable {
        true => Some(instance::serial_log(&visit.client, &instance.id, LOG_BYTES).await),
        false => None,
    };
    let missing = |text: &str| Part::empty("No output to show", text, None);
    let part = match log {
        None => missing("The log is on the server's host, which is not reachable."),
        Some(Err(error)) => missing(error.lines().next().unwrap_or_default()),
        Some(Ok(log)) if log.is_empty() => missing("What the guest prints will appear here."),
        Some(Ok(log)) => Part::log("Serial log", plain(&log)),
    };
    Ok(frame(&visit, &instance)
        .card(Card::untitled().with(part))
        .command(command("logs", &instance).switch("--follow", true))
        .every(3))
}

/// The page is never refreshed: that would end the session, and only a page load brings the
/// terminal's script.
pub async fn terminal(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    let (command, socket) = match super::is_container(&instance) {
        true => (
            command("exec", &instance).argument("sh"),
            "/terminal/socket?mode=shell",
        ),
        false => (
            command("console", &instance),
            "/terminal/socket?mode=console",
        ),
    };
    let part = if !visit.has(Role::MemberOrAssistant) {
        let text = "A terminal needs the member role in this project. You can read the log.";
        let log = Button::new("Show the log", path(&instance, "/log"));
        Part::empty("Not permitted", text, Some(log))
    } else if instance.state() == InstanceState::Running {
        Part::Terminal(path(&instance, socket))
    } else {
        let again = Button::new("Try again", path(&instance, "/terminal"));
        Part::empty(
            "The server is not running",
            "A terminal opens once it runs.",
            Some(again),
        )
    };
    Ok(frame(&visit, &instance)
        .card(Card::untitled().with(part))
        .command(command)
        .fixed())
}
