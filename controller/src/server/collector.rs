//! Metrics computed at scrape time from the Raft status, the latest view and the sessions. They
//! expose only counts of tenant data.

use std::sync::Arc;

use nube_consensus::{Role, Status};
use nube_state::cluster::operation;
use nube_state::{InstanceState, State};
use nube_telemetry::endpoint::{self, Source};
use nube_telemetry::prometheus_client::registry::Registry;
use nube_telemetry::writer::{MetricsWriter, collect};

use crate::context::SharedContext;
use crate::metrics::events;
use crate::reconcile::scaling;
use crate::replica::clock::Comparison;

/// Starts the metrics endpoint, if one is configured.
pub fn start(context: &SharedContext) {
    tokio::spawn(count_leaders(context.raft.watch_status()));
    if let Some(address) = context.config.metrics_listen {
        tokio::spawn(endpoint::run(address, source(context)));
    }
}

/// Counts leader changes, which sampling at scrape time would miss.
async fn count_leaders(mut raft: tokio::sync::watch::Receiver<Status>) {
    let leadership = |status: &Status| (status.term, status.leader);
    let mut last = (0, None);
    loop {
        let current = leadership(&raft.borrow_and_update());
        let (_, leader) = current;
        if current != last && leader.is_some() {
            events().leader_changes.inc();
        }
        last = current;
        if raft.changed().await.is_err() {
            return;
        }
    }
}

fn source(context: &SharedContext) -> Arc<Source> {
    let mut registry = Registry::default();
    events().register(&mut registry);
    let data_dir = context.config.data_dir.clone();
    let version = env!("CARGO_PKG_VERSION");
    let process = nube_telemetry::process::collector(version, data_dir);
    registry.register_collector(process);
    let for_metrics = Arc::clone(context);
    registry.register_collector(collect(move |writer| {
        let raft = for_metrics.raft.status();
        let state = for_metrics.views.now();
        consensus(writer, &raft);
        contents(writer, &state);
        background(writer, &state);
        problems(writer, &state);
        clocks(writer, for_metrics.clock.compare());
        let lag = state.index.saturating_sub(events().stored_index());
        writer.gauge(
            "nube_store_lag_entries",
            "Entries applied and not yet in the write-behind store",
            lag,
        );
        writer.gauge(
            "nube_watchers",
            "Watch streams on this controller",
            for_metrics.watchers.taken() as u64,
        );
        writer.gauge(
            "nube_sessions",
            "Agents connected to this controller",
            for_metrics.agents.connected(),
        );
    }));
    let for_health = Arc::clone(context);
    Source::new(registry, move || health(&for_health.raft.status()))
}

/// The health check for load balancers: whether this controller can serve requests.
fn health(raft: &Status) -> Result<(), String> {
    let problem = if raft.stopped {
        "stopping"
    } else if raft.leader.is_none() {
        "no leader"
    } else if raft.storage_full {
        "disk full"
    } else {
        return Ok(());
    };
    Err(problem.to_owned())
}

fn consensus(writer: &mut MetricsWriter<'_>, raft: &Status) {
    let role = |role: Role| i64::from(raft.role == role);
    writer.gauges(
        "nube_raft_role",
        "1 for the current Raft role of this controller",
        "role",
        [
            ("leader", role(Role::Leader)),
            ("candidate", role(Role::Candidate)),
            ("follower", role(Role::Follower)),
        ],
    );
    let has_leader = i64::from(raft.leader.is_some());
    writer.gauge(
        "nube_raft_has_leader",
        "1 when a leader is known",
        has_leader,
    );
    for (name, help, value) in [
        ("nube_raft_term", "Current term", raft.term),
        (
            "nube_raft_commit_index",
            "Highest committed entry known",
            raft.commit,
        ),
        (
            "nube_raft_applied_index",
            "Highest entry applied",
            raft.applied,
        ),
        (
            "nube_raft_last_index",
            "Last entry of the log",
            raft.last_index,
        ),
        (
            "nube_raft_first_index",
            "First entry still in the log",
            raft.first_index,
        ),
        (
            "nube_raft_snapshot_index",
            "Newest snapshot, 0 without one",
            raft.snapshot_index,
        ),
        (
            "nube_raft_log_bytes",
            "Entries between first and last",
            raft.log_bytes,
        ),
        (
            "nube_raft_storage_full",
            "1 while the log waits for disk space: nothing can be written",
            u64::from(raft.storage_full),
        ),
        (
            "nube_raft_incarnation",
            "Starts of this controller",
            raft.incarnation,
        ),
    ] {
        writer.gauge(name, help, value);
    }
    let voters = raft.members.iter().filter(|member| member.voter).count();
    writer.gauge("nube_raft_voters", "Members that vote", voters);
    peers(writer, raft);
}

fn clocks(writer: &mut MetricsWriter<'_>, comparison: Comparison) {
    writer.gauge(
        "nube_clock_agreeing_voters",
        "Voters whose wall clocks agree, 0 when no majority does",
        comparison.agreeing,
    );
    // Omitted while unknown, because zero would look healthy.
    if let Some(error_ms) = comparison.own_error_ms {
        writer.gauge(
            "nube_clock_offset_seconds",
            "This host's wall clock ahead of what a majority of the controllers agrees on",
            error_ms as f64 / 1_000.0,
        );
    }
}

/// Only the leader has this data. Other members leave these families empty.
fn peers(writer: &mut MetricsWriter<'_>, raft: &Status) {
    let others = || {
        let members = raft.members.iter();
        members.filter(|member| raft.is_leader() && member.id != raft.id)
    };
    let lag = |member: &nube_consensus::Member| {
        let matched = member.matched.unwrap_or_default();
        (
            member.id.to_string(),
            raft.last_index.saturating_sub(matched),
        )
    };
    writer.gauges(
        "nube_raft_member_lag_entries",
        "Entries that a member does not have yet, seen by the leader",
        "member",
        others().map(lag),
    );
    let silent = |member: &nube_consensus::Member| {
        let silent_ms = member.last_contact_ms?;
        Some((member.id.to_string(), silent_ms as f64 / 1_000.0))
    };
    writer.gauges(
        "nube_raft_member_silent_seconds",
        "Time since the leader's last contact with a member",
        "member",
        others().filter_map(silent),
    );
}

const STATES: [InstanceState; 8] = [
    InstanceState::Pending,
    InstanceState::Starting,
    InstanceState::Running,
    InstanceState::Stopping,
    InstanceState::Stopped,
    InstanceState::Deleting,
    InstanceState::Deleted,
    InstanceState::Failed,
];

fn contents(writer: &mut MetricsWriter<'_>, state: &State) {
    let mut counts = [0_u64; STATES.len()];
    for instance in state.instances.iter() {
        if let Some(index) = STATES.iter().position(|listed| *listed == instance.state) {
            counts[index] += 1;
        }
    }
    let words = STATES.iter().map(|state| state.word());
    writer.gauges(
        "nube_instances",
        "Instances by state",
        "state",
        words.zip(counts),
    );
    let nodes =
        |wanted: fn(&nube_state::Node) -> bool| state.hosts().filter(|node| wanted(node)).count();
    writer.gauges(
        "nube_nodes",
        "Hosts; drained and fenced ones are counted once more",
        "state",
        [
            ("ready", nodes(|node| node.reachable)),
            ("unreachable", nodes(|node| !node.reachable)),
            ("drained", nodes(|node| node.drained)),
            ("fenced", nodes(|node| node.fenced)),
        ],
    );
    site(writer, state);
    records(writer, state);
    writer.gauge(
        "nube_replicated_time_seconds",
        "Time of the newest entry, Unix time",
        state.time.0 as f64 / 1_000.0,
    );
}

/// Work that fails without a client that would notice.
fn background(writer: &mut MetricsWriter<'_>, state: &State) {
    use operation::Status::{Cancelled, Failed, Running, Succeeded};
    let label = |state: &dyn std::fmt::Debug| format!("{state:?}").to_lowercase();
    for (name, help, is_move) in [
        (
            "nube_backups",
            "Disk backups that run or ended in the last day",
            false,
        ),
        (
            "nube_moves",
            "Moves that run or ended in the last day",
            true,
        ),
    ] {
        let counts = [Running, Succeeded, Failed, Cancelled].map(|status| {
            let with_status = state
                .operations
                .iter()
                .filter(|operation| operation.status == status);
            let of_kind = with_status.filter(|operation| operation.as_move().is_some() == is_move);
            (label(&status), of_kind.count())
        });
        writer.gauges(name, help, "state", counts);
    }
    let schedules = state
        .backup_schedules
        .iter()
        .filter(|schedule| !schedule.problem.is_empty());
    let webhooks = state
        .webhooks
        .iter()
        .filter(|webhook| webhook.last_error.is_some());
    for (name, help, count) in [
        (
            "nube_backup_schedules_failing",
            "Backup schedules whose last attempt failed",
            schedules.count(),
        ),
        (
            "nube_webhooks_failing",
            "Webhooks whose last delivery failed",
            webhooks.count(),
        ),
        (
            "nube_webhook_messages_pending",
            "Webhook messages that are not delivered yet",
            state.deliveries.len(),
        ),
    ] {
        writer.gauge(name, help, count);
    }
    scaling::write_metrics(writer, state);
}

fn problems(writer: &mut MetricsWriter<'_>, state: &State) {
    use nube_state::cluster::problem::{self, Severity};

    let count = |severity| {
        let open = problem::open(state, None);
        open.filter(|problem| problem.finding.severity == severity)
            .count()
    };
    writer.gauges(
        "nube_problems",
        "Problems that the cluster has now",
        "severity",
        [
            ("warning", count(Severity::Warning)),
            ("failure", count(Severity::Failure)),
        ],
    );
    let begin_s =
        |problem: &problem::Problem| (problem.finding.name.clone(), problem.since.seconds());
    writer.gauges(
        "nube_problem_since_seconds",
        "Unix time at which each current problem began",
        "name",
        problem::open(state, None).map(begin_s),
    );
}

fn site(writer: &mut MetricsWriter<'_>, state: &State) {
    let failing = state.mail.iter().filter(|mail| !mail.last_error.is_empty());
    writer.gauge(
        "nube_mails_failing",
        "Mails whose last delivery failed",
        failing.count(),
    );
    let failures =
        nube_state::site::site::certificate(state).map_or(0, |certificate| certificate.failures);
    writer.gauge(
        "nube_site_certificate_failures",
        "ACME orders that have failed in a row",
        failures as usize,
    );
}

fn records(writer: &mut MetricsWriter<'_>, state: &State) {
    writer.gauges(
        "nube_state_records",
        "Records of the replicated state",
        "table",
        state.record_counts(),
    );
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn health_reports_what_is_missing() {
        let well = Status {
            leader: Some(1),
            ..Status::default()
        };
        assert_eq!(health(&well), Ok(()));
        let cases = [
            (Status::default(), "no leader"),
            (
                Status {
                    storage_full: true,
                    ..well.clone()
                },
                "disk full",
            ),
            (
                Status {
                    stopped: true,
                    ..well.clone()
                },
                "stopping",
            ),
        ];
        for (status, lacks) in cases {
            assert_eq!(health(&status), Err(lacks.to_owned()));
        }
    }
}
