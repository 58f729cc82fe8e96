//! The agent's counters and histograms. They are global, because a process runs one agent. No label
//! names an instance.

use std::sync::LazyLock;
use std::time::Duration;

use nube_telemetry::prometheus_client::metrics::counter::Counter;
use nube_telemetry::prometheus_client::metrics::family::Family;
use nube_telemetry::prometheus_client::metrics::gauge::Gauge;
use nube_telemetry::prometheus_client::metrics::histogram::Histogram;
use nube_telemetry::prometheus_client::registry::Registry;

type VerbLabel = [(&'static str, &'static str); 1];
type VerbResult = [(&'static str, &'static str); 2];
type Kind = [(&'static str, &'static str); 1];
type Controller = [(&'static str, String); 1];

/// Buckets range from a step with nothing to do to a large download over a slow link.
const SECONDS: [f64; 12] = [
    0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 300.0,
];

pub struct Events {
    verbs: Family<VerbResult, Counter>,
    verb_seconds: Family<VerbLabel, Histogram, fn() -> Histogram>,
    sessions: Family<Controller, Gauge>,
    network_changes: Family<Kind, Counter>,
    pub leader: Gauge,
    pub obeyed_term: Gauge,
    pub reports_sent: Counter,
    pub network_reports_sent: Counter,
    pub reports_acknowledged: Counter,
    pub reports_unacknowledged: Gauge,
    pub heartbeats_sent: Counter,
    pub heartbeats_acknowledged: Counter,
    pub resumes_sent: Counter,
    pub digest_mismatches: Counter,
}

pub fn events() -> &'static Events {
    static EVENTS: LazyLock<Events> = LazyLock::new(Events::new);
    &EVENTS
}

/// Sets the session's gauge to 0 when dropped.
pub struct Open(Gauge);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.set(0);
    }
}

impl Events {
    fn new() -> Self {
        Self {
            verbs: Family::default(),
            verb_seconds: Family::new_with_constructor(|| Histogram::new(SECONDS)),
            sessions: Family::default(),
            network_changes: Family::default(),
            leader: Gauge::default(),
            obeyed_term: Gauge::default(),
            reports_sent: Counter::default(),
            network_reports_sent: Counter::default(),
            reports_acknowledged: Counter::default(),
            reports_unacknowledged: Gauge::default(),
            heartbeats_sent: Counter::default(),
            heartbeats_acknowledged: Counter::default(),
            resumes_sent: Counter::default(),
            digest_mismatches: Counter::default(),
        }
    }

    /// Records a finished verb; `result` is `done` or `failed`.
    pub fn verb(&self, verb: &'static str, result: &'static str, took: Duration) {
        let verb = ("verb", verb);
        self.verbs.get_or_create(&[verb, ("result", result)]).inc();
        let seconds = took.as_secs_f64();
        self.verb_seconds.get_or_create(&[verb]).observe(seconds);
    }

    /// Counts network objects that were created, replaced or removed.
    pub fn network_changes(&self, kind: &'static str, count: u64) {
        let counter = self.network_changes.get_or_create(&[("kind", kind)]);
        counter.inc_by(count);
    }

    /// The gauge of a controller's session. Labels count from 1.
    pub(crate) fn session(&self, link: usize) -> Gauge {
        let number = (link + 1).to_string();
        self.sessions.get_or_create_owned(&[("controller", number)])
    }

    pub fn session_open(&self, link: usize) -> Open {
        let gauge = self.session(link);
        gauge.set(1);
        Open(gauge)
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        let name = "nube_agent_verbs";
        registry.register(name, "Finished steps of instances", self.verbs.clone());
        let name = "nube_agent_verb_duration_seconds";
        let help = "How long steps took";
        registry.register(name, help, self.verb_seconds.clone());
        let name = "nube_agent_session_open";
        let help = "1 for each controller that has an open session with this agent";
        registry.register(name, help, self.sessions.clone());
        let name = "nube_agent_network_changes";
        let help =
            "Addresses, routes, neighbours, rules of networks that were changed on this host";
        registry.register(name, help, self.network_changes.clone());
        for (name, help, gauge) in [
            (
                "nube_agent_has_leader",
                "1 while the agent follows a leader",
                &self.leader,
            ),
            (
                "nube_agent_obeyed_term",
                "Term of the last leader followed",
                &self.obeyed_term,
            ),
            (
                "nube_agent_reports_unacknowledged",
                "1 while a report waits for its acknowledgement",
                &self.reports_unacknowledged,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        self.register_messages(registry);
    }

    fn register_messages(&self, registry: &mut Registry) {
        for (name, help, counter) in [
            (
                "nube_agent_reports_sent",
                "Reports sent, including resends",
                &self.reports_sent,
            ),
            (
                "nube_agent_network_reports_sent",
                "Reports of traffic and of target health sent",
                &self.network_reports_sent,
            ),
            (
                "nube_agent_reports_acknowledged",
                "Reports that a leader has committed",
                &self.reports_acknowledged,
            ),
            (
                "nube_agent_resumes_sent",
                "Requests for the changes that this host lacks",
                &self.resumes_sent,
            ),
            (
                "nube_agent_digest_mismatches",
                "Times that this host's view differed from the leader's",
                &self.digest_mismatches,
            ),
            (
                "nube_agent_heartbeats_sent",
                "Heartbeats sent",
                &self.heartbeats_sent,
            ),
            (
                "nube_agent_heartbeats_acknowledged",
                "Heartbeats acknowledged",
                &self.heartbeats_acknowledged,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}
