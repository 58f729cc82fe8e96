//! Turns the driver's counters into rates, and has the driver store them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nube_proto::agent::v1::{MetricsReport, MetricsTarget};
use nube_proto::v1::{InstanceMetrics, MetricsSample};
use nube_types::InstanceId;
use nube_types::limits::METRICS_INTERVAL_MS;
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
}

impl Sampler {
    /// Adds a sample to the history of each running instance at every interval, forever.
    pub async fn run(&self, driver: &impl Driver) {
        let mut ticks = tokio::time::interval(Duration::from_millis(METRICS_INTERVAL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut earlier = None;
        let mut failing = BTreeSet::new();
        loop {
            ticks.tick().await;
            let newest = self.0.lock().await.refresh(driver).await.clone();
            if let Some(earlier) = &earlier {
                record(driver, newest.since(earlier), &mut failing).await;
            }
            earlier = Some(newest);
        }
    }

    /// Answers a controller. It may wait about two seconds for an instance that should be running.
    pub async fn report(&self, driver: &impl Driver, request: &MetricsTarget) -> MetricsReport {
        let ids = parse_ids(&request.instance_ids);
        let active = &ids - &parse_ids(&request.inactive_instance_ids);
        let (time_ms, current) = self.current(driver, &active).await;
        let mut instances = Vec::new();
        for id in ids {
            let mut metrics = InstanceMetrics {
                instance_id: id.to_string(),
                current: current.get(&id).copied(),
                ..InstanceMetrics::default()
            };
            if request.with_history {
                metrics.set_period(request.period());
                metrics.period_end_ms = time_ms;
                match driver.usage_history(id, request.period(), time_ms).await {
                    Ok(history) => metrics.history = history,
                    Err(error) => metrics.problem = format!("its history cannot be read: {error}"),
                }
            }
            instances.push(metrics);
        }
        MetricsReport { instances }
    }

    /// Returns the time of a fresh measurement, and the rates of all instances at that time.
    async fn current(
        &self,
        driver: &impl Driver,
        awaited: &BTreeSet<InstanceId>,
    ) -> (u64, BTreeMap<InstanceId, MetricsSample>) {
        // An instance that has just started needs two measurements.
        let mut retries_left = 2;
        loop {
            let mut samples = self.0.lock().await;
            let &Measurement { at, time_ms, .. } = samples.refresh(driver).await;
            if retries_left == 0 || awaited.iter().all(|id| samples.current.contains_key(id)) {
                return (time_ms, samples.current.clone());
            }
            drop(samples);
            retries_left -= 1;
            tokio::time::sleep_until(at + PAUSE_MIN).await;
        }
    }
}

fn parse_ids(ids: &[String]) -> BTreeSet<InstanceId> {
    ids.iter().filter_map(|id| id.parse().ok()).collect()
}

/// Stores the samples. `failing` has the instances whose last sample could not be stored, so that a
/// lasting failure is logged only once.
async fn record(
    driver: &impl Driver,
    samples: BTreeMap<InstanceId, MetricsSample>,
    failing: &mut BTreeSet<InstanceId>,
) {
    let failed_before = std::mem::take(failing);
    for (instance, sample) in samples {
        if let Err(error) = driver.record_usage(instance, sample).await {
            failing.insert(instance);
            if !failed_before.contains(&instance) {
                tracing::warn!(%instance, %error, "cannot write the usage history");
            }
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
}
