//! Turns the driver's counters into rates, and keeps an hour of them in memory.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nube_proto::agent::v1::{MetricsReport, MetricsTarget};
use nube_proto::v1::{InstanceMetrics, MetricsSample};
use nube_types::InstanceId;
use nube_types::limits::{METRICS_INTERVAL_MS, METRICS_SAMPLES_MAX};
use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior};

use crate::driver::{Counters, Driver};

/// Bounds the load that requests cause. Rates over a shorter time would also be mostly noise.
const PAUSE_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Sampler(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    /// The newest measurement, and the rates that led to it.
    newest: Option<Measurement>,
    current: BTreeMap<InstanceId, MetricsSample>,
    history: BTreeMap<InstanceId, VecDeque<MetricsSample>>,
}

#[derive(Clone)]
struct Measurement {
    at: Instant,
    time_ms: u64,
    counters: BTreeMap<InstanceId, Counters>,
}

impl Measurement {
    /// Returns the rates between the two measurements, for the instances that are in both.
    fn since(&self, earlier: &Self) -> BTreeMap<InstanceId, MetricsSample> {
        let ms = (self.at - earlier.at).as_millis().max(1);
        let per_second =
            |amount: u64| u64::try_from(u128::from(amount) * 1000 / ms).unwrap_or(u64::MAX);
        // A counter that has gone back belongs to a new run.
        let grown = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
        let rates = |now: Option<[u64; 2]>, before: Option<[u64; 2]>| match (now, before) {
            (Some(now), Some(before)) => [0, 1].map(|at| per_second(grown(now[at], before[at]))),
            _ => [0, 0],
        };
        let sample = |(id, now): (&InstanceId, &Counters)| {
            let before = earlier.counters.get(id)?;
            let [read, written] = rates(now.disk_bytes, before.disk_bytes);
            let [received, sent] = rates(now.network_bytes, before.network_bytes);
            let cpu = now.cpu.checked_sub(before.cpu).unwrap_or(now.cpu);
            let sample = MetricsSample {
                time_ms: self.time_ms,
                cpu_millicores: u32::try_from(cpu.as_micros() / ms).unwrap_or(u32::MAX),
                memory_bytes: now.memory_bytes,
                disk_used_bytes: now.disk_used_bytes,
                disk_read_bytes_per_second: read,
                disk_write_bytes_per_second: written,
                network_in_bytes_per_second: received,
                network_out_bytes_per_second: sent,
            };
            Some((*id, sample))
        };
        self.counters.iter().filter_map(sample).collect()
    }
}

impl Samples {
    /// Measures again, unless that has just been done.
    async fn refresh(&mut self, driver: &impl Driver) -> &Measurement {
        let newest = match self.newest.take() {
            Some(newest) if newest.at.elapsed() < PAUSE_MIN => newest,
            earlier => {
                // If this is cancelled, the next measurement only has no predecessor.
                let counters = driver.counters().await;
                let time = SystemTime::now()
                    .duration_since(UNIX_EPOCH)
                    .unwrap_or_default();
                let newest = Measurement {
                    at: Instant::now(),
                    time_ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
                    counters,
                };
                self.current = earlier
                    .map(|earlier| newest.since(&earlier))
                    .unwrap_or_default();
                newest
            }
        };
        self.newest.insert(newest)
    }

    /// Adds one sample for each instance to the history, and drops the expired ones.
    fn record(&mut self, newest: &Measurement, earlier: &Measurement) {
        for (id, sample) in newest.since(earlier) {
            let history = self.history.entry(id).or_default();
            if history.len() == METRICS_SAMPLES_MAX {
                history.pop_front();
            }
            history.push_back(sample);
        }
        let oldest_ms = newest
            .time_ms
            .saturating_sub(METRICS_INTERVAL_MS * METRICS_SAMPLES_MAX as u64);
        self.history.retain(|_, history| {
            history.retain(|sample| sample.time_ms >= oldest_ms);
            !history.is_empty()
        });
    }
}

impl Sampler {
    pub async fn run(&self, driver: &impl Driver) {
        let mut ticks = tokio::time::interval(Duration::from_millis(METRICS_INTERVAL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut earlier = None;
        loop {
            ticks.tick().await;
            let mut samples = self.0.lock().await;
            let newest = samples.refresh(driver).await.clone();
            if let Some(earlier) = &earlier {
                samples.record(&newest, earlier);
            }
            earlier = Some(newest);
        }
    }

    pub async fn report(&self, driver: &impl Driver, request: &MetricsTarget) -> MetricsReport {
        let ids: Vec<InstanceId> = request
            .instance_ids
            .iter()
            .filter_map(|id| id.parse().ok())
            .collect();
        let mut samples = self.0.lock().await;
        // An instance that has just started needs two measurements.
        for attempts_left in [2, 1, 0] {
            let at = samples.refresh(driver).await.at;
            if attempts_left == 0 || ids.iter().all(|id| samples.current.contains_key(id)) {
                break;
            }
            drop(samples);
            tokio::time::sleep_until(at + PAUSE_MIN).await;
            samples = self.0.lock().await;
        }
        let metrics_of = |id: &InstanceId| {
            let history = samples.history.get(id).filter(|_| request.with_history);
            InstanceMetrics {
                instance_id: id.to_string(),
                current: samples.current.get(id).copied(),
                history: history.into_iter().flatten().copied().collect(),
                ..InstanceMetrics::default()
            }
        };
        MetricsReport {
            instances: ids.iter().map(metrics_of).collect(),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    const ID: InstanceId = InstanceId(1);

    fn measurement(start: Instant, second: u64, total: u64) -> Measurement {
        let counters = Counters {
            cpu: Duration::from_millis(total),
            memory_bytes: 7,
            disk_used_bytes: 8,
            disk_bytes: Some([total, 2 * total]),
            network_bytes: Some([3 * total, 4 * total]),
        };
        Measurement {
            at: start + Duration::from_secs(second),
            time_ms: second * 1000,
            counters: [(ID, counters)].into(),
        }
    }

    #[test]
    fn rates_are_per_second_also_after_a_restart() {
        let start = Instant::now();
        let expected = MetricsSample {
            time_ms: 10_000,
            cpu_millicores: 500,
            memory_bytes: 7,
            disk_used_bytes: 8,
            disk_read_bytes_per_second: 500,
            disk_write_bytes_per_second: 1000,
            network_in_bytes_per_second: 1500,
            network_out_bytes_per_second: 2000,
        };
        for (before, now) in [(1000, 6000), (9000, 5000)] {
            let rates = measurement(start, 10, now).since(&measurement(start, 0, before));
            assert_eq!(rates[&ID], expected);
        }
    }

    #[test]
    fn history_covers_one_hour() {
        let start = Instant::now();
        let mut samples = Samples::default();
        for second in (0..7200).step_by(10) {
            samples.record(
                &measurement(start, second + 10, 0),
                &measurement(start, second, 0),
            );
        }
        let times: Vec<_> = samples.history[&ID]
            .iter()
            .map(|sample| sample.time_ms)
            .collect();
        assert_eq!(
            (times.len(), times[0], times[359]),
            (360, 3_610_000, 7_200_000)
        );
        let mut stopped = measurement(start, 10_801, 0);
        stopped.counters.clear();
        samples.record(&stopped, &measurement(start, 10_791, 0));
        assert!(samples.history.is_empty());
    }
}
