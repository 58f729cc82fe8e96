//! Metrics that are updated as events happen. `server::collector` adds those computed at a scrape.
//!
//! A process runs one controller, so the counters are global and need no handle.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nube_telemetry::prometheus_client::metrics::counter::Counter;
use nube_telemetry::prometheus_client::metrics::family::Family;
use nube_telemetry::prometheus_client::metrics::gauge::Gauge;
use nube_telemetry::prometheus_client::metrics::histogram::Histogram;
use nube_telemetry::prometheus_client::registry::Registry;

/// One label. Its values are constants, which bounds the cardinality.
pub type Label = [(&'static str, &'static str); 1];
/// Method and code.
pub type MethodCode = [(&'static str, &'static str); 2];
type Histograms = Family<Label, Histogram, fn() -> Histogram>;

/// Latency buckets, from a local read to a request deadline.
const SECONDS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];
/// Batch size buckets: powers of four, up to more than a queue holds.
const ENTRIES: [f64; 7] = [1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 4096.0];

fn seconds() -> Histogram {
    Histogram::new(SECONDS)
}

pub struct Events {
    /// Completed calls.
    pub rpcs: Family<MethodCode, Counter>,
    /// Call duration, including the whole life of a stream.
    pub rpc_seconds: Histograms,
    /// Calls in progress.
    pub rpcs_in_flight: Gauge,
    /// Entries proposed on this controller.
    pub proposals: Family<Label, Counter>,
    /// From proposal to applied.
    pub proposal_seconds: Histogram,
    /// Confirming leadership for a linearizable read.
    pub read_index_seconds: Histogram,
    /// Reads that found no leader or no quorum.
    pub read_index_failures: Counter,
    /// Entries applied together.
    pub apply_entries: Histogram,
    /// Applying a batch, publishing its view, queueing its rows.
    pub apply_seconds: Histogram,
    /// Changes of leader or term seen here.
    pub leader_changes: Counter,
    /// Heartbeats that were acknowledged with a lease.
    pub leases_granted: Counter,
    /// Hosts that this leader fenced.
    pub fences: Counter,
    /// Instances that this leader recreated on another host.
    pub replacements: Counter,
    /// Tunnels, consoles, serial logs and commands that are attached.
    pub streams: Gauge,
    /// Failures of each background loop since its last success.
    loop_failures: Family<Label, Gauge>,
    stored_index: AtomicU64,
}

pub fn events() -> &'static Events {
    static EVENTS: LazyLock<Events> = LazyLock::new(Events::new);
    &EVENTS
}

impl Events {
    fn new() -> Self {
        let proposals = Family::<Label, Counter>::default();
        // Create each series at zero, or `rate()` misses its first event.
        for result in ["committed", "refused", "failed"] {
            drop(proposals.get_or_create(&[("result", result)]));
        }
        Self {
            rpcs: Family::default(),
            rpc_seconds: Family::new_with_constructor(seconds),
            rpcs_in_flight: Gauge::default(),
            proposals,
            proposal_seconds: seconds(),
            read_index_seconds: seconds(),
            read_index_failures: Counter::default(),
            apply_entries: Histogram::new(ENTRIES),
            apply_seconds: seconds(),
            leader_changes: Counter::default(),
            leases_granted: Counter::default(),
            fences: Counter::default(),
            replacements: Counter::default(),
            streams: Gauge::default(),
            loop_failures: Family::default(),
            stored_index: AtomicU64::new(0),
        }
    }

    /// Records a proposal's result: `committed`, `refused` or `failed`.
    pub fn proposed(&self, result: &'static str, took: Duration) {
        self.proposals.get_or_create(&[("result", result)]).inc();
        self.proposal_seconds.observe(took.as_secs_f64());
    }

    /// Sets how often the loop has failed in a row, which is 0 after a success.
    pub fn loop_failed(&self, name: &'static str, times: u32) {
        self.loop_failures
            .get_or_create(&[("loop", name)])
            .set(times.into());
    }

    /// The store holds everything up to this entry.
    pub fn stored(&self, index: u64) {
        self.stored_index.store(index, Ordering::Relaxed);
    }

    pub fn stored_index(&self) -> u64 {
        self.stored_index.load(Ordering::Relaxed)
    }

    pub fn register(&self, registry: &mut Registry) {
        let help = "Ended calls by method and code";
        registry.register("nube_rpcs", help, self.rpcs.clone());
        let histograms = "How long calls took, streams from open to end";
        registry.register(
            "nube_rpc_duration_seconds",
            histograms,
            self.rpc_seconds.clone(),
        );
        let proposals =
            "Entries proposed here: refused ones changed nothing, failed ones have no outcome";
        registry.register("nube_proposals", proposals, self.proposals.clone());
        let loops = "Failures of each background loop since its last success";
        registry.register("nube_loop_failures", loops, self.loop_failures.clone());
        for (name, help, histogram) in [
            (
                "nube_proposal_duration_seconds",
                "From a proposal to its entry's outcome",
                &self.proposal_seconds,
            ),
            (
                "nube_read_index_duration_seconds",
                "Confirming that a read is linearizable",
                &self.read_index_seconds,
            ),
            (
                "nube_apply_batch_entries",
                "Entries applied together",
                &self.apply_entries,
            ),
            (
                "nube_apply_duration_seconds",
                "Applying one batch and publishing its view",
                &self.apply_seconds,
            ),
        ] {
            registry.register(name, help, histogram.clone());
        }
        self.register_counters(registry);
        for (name, help, gauge) in [
            (
                "nube_rpcs_in_flight",
                "Calls that have not ended",
                &self.rpcs_in_flight,
            ),
            (
                "nube_streams",
                "Tunnels, consoles, serial logs and commands through this controller",
                &self.streams,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
    }

    fn register_counters(&self, registry: &mut Registry) {
        for (name, help, counter) in [
            (
                "nube_read_index_failures",
                "Reads that found no leader or no quorum",
                &self.read_index_failures,
            ),
            (
                "nube_raft_leader_changes",
                "New leaders and terms seen by this controller",
                &self.leader_changes,
            ),
            (
                "nube_leases_granted",
                "Heartbeats of hosts answered with a lease by this leader",
                &self.leases_granted,
            ),
            ("nube_fences", "Hosts that this leader fenced", &self.fences),
            (
                "nube_replacements",
                "Instances that this leader recreated on another host",
                &self.replacements,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}

/// Records the request id in the current call's span.
pub fn note_request(id: nube_types::RequestId) {
    tracing::Span::current().record("request_id", hex::encode(id.0));
}

/// Increments a gauge until it is dropped.
#[derive(Debug)]
pub struct Held(Gauge);

impl Held {
    pub fn one(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.0.dec();
    }
}
