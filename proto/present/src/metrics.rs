//! Formats what an instance uses.

use nube_proto::v1::{InstanceMetrics, MetricsPeriod, MetricsSample};

/// Returns the word for a period, as in "the last week" and `--period week`.
pub fn period_name(period: MetricsPeriod) -> &'static str {
    match period {
        MetricsPeriod::Unspecified | MetricsPeriod::Hour => "hour",
        MetricsPeriod::Day => "day",
        MetricsPeriod::Week => "week",
        MetricsPeriod::Month => "month",
    }
}

/// Returns the samples to draw, oldest first. Only the hour includes the current one, which would
/// look like a spike among the averages of longer steps.
pub fn samples(metrics: &InstanceMetrics) -> impl Iterator<Item = &MetricsSample> {
    let is_hour = matches!(
        metrics.period(),
        MetricsPeriod::Unspecified | MetricsPeriod::Hour
    );
    metrics
        .history
        .iter()
        .chain(metrics.current.as_ref().filter(|_| is_hour))
}

/// Returns the time at which a chart ends. Releases before 0.4.0 do not state the period's end, so
/// their charts end with the newest sample.
pub fn end_ms(metrics: &InstanceMetrics) -> u64 {
    samples(metrics)
        .map(|sample| sample.time_ms)
        .fold(metrics.period_end_ms, u64::max)
}

/// The share of all vCPUs that is busy.
pub fn percent(millicores: u64, vcpus: u32) -> String {
    // A vCPU has 1,000 millicores. Adding 5 rounds to the nearest percent.
    format!("{}%", (millicores / u64::from(vcpus.max(1)) + 5) / 10)
}
