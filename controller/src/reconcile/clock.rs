//! Samples the other voters' wall clocks and steers the cluster clock: about once a second on the
//! leader, and less often on followers. Warns about wrong clocks. A removed member learns of its
//! removal from the responses.

use std::sync::Arc;
use std::time::Duration;

use nube_proto::peer::v1::ReadClockRequest;
use nube_proto::peer::v1::peer_service_client::PeerServiceClient;
use nube_types::TimestampMs;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::context::{Context, SharedContext};
use crate::replica::clock::cluster::{AGREE_MS, ROUND_TRIP_MS_MAX, Steered, whom_to_ask};
use crate::replica::clock::{Comparison, mono_ms};

/// Sampling interval of the leader.
const LEADING: Duration = Duration::from_secs(1);
/// Sampling interval of other members, which only check their own clock. A third of
/// `SAMPLE_LIFE_MS`.
const FOLLOWING: Duration = Duration::from_secs(5);
/// Minimum interval between warnings.
const WARNING: Duration = Duration::from_secs(60);

/// Runs for the life of the controller.
pub async fn run(context: SharedContext) {
    let mut raft = context.raft.watch_status();
    let mut warned_at = None;
    loop {
        let status = raft.borrow_and_update().clone();
        let voters: Vec<u64> = status
            .members
            .iter()
            .filter(|member| member.voter)
            .map(|member| member.id)
            .collect();
        let leading = status.is_leader();
        // Also steer before sampling, so that an unresponsive peer does not delay it.
        steer(&context, &voters, leading);
        sample_peers(&context, &whom_to_ask(&voters, &context.peers.ids())).await;
        steer(&context, &voters, leading);
        warn(context.clock.compare(), voters.len(), &mut warned_at);
        let pause = if leading || !context.clock.is_set() {
            LEADING
        } else {
            FOLLOWING
        };
        // A change of leadership ends the pause early.
        let changed = raft.wait_for(|now| now.is_leader() != leading || now.stopped);
        if let Ok(Ok(now)) = timeout(pause, changed).await
            && now.stopped
        {
            return;
        }
    }
}

fn steer(context: &Context, voters: &[u64], leading: bool) {
    if let Steered::Stepped(ms) = context.clock.steer(voters, leading) {
        tracing::info!(
            ms,
            "replicated time caught up with the voters' clocks in one step"
        );
    }
}

/// Samples concurrently, so a hung peer costs one timeout and does not affect the others.
async fn sample_peers(context: &SharedContext, voters: &[u64]) {
    let mut requests = JoinSet::new();
    for id in voters.iter().copied().filter(|id| *id != context.config.id) {
        let Some(channel) = context.peers.channel(id) else {
            continue;
        };
        let context = Arc::clone(context);
        requests.spawn(async move {
            let began_ms = mono_ms();
            let limit = Duration::from_millis(ROUND_TRIP_MS_MAX);
            let mut client = PeerServiceClient::new(channel);
            match timeout(limit, client.read_clock(ReadClockRequest {})).await {
                Ok(Ok(answer)) => {
                    let wall = TimestampMs(answer.into_inner().wall_ms);
                    context.clock.sample(id, wall, began_ms);
                }
                // The peer is older or down, or reports that this member was removed.
                Ok(Err(status)) => {
                    tracing::debug!(peer = id, "clock not read: {status}");
                    context.peers.refused_by(id, &status);
                }
                Err(_) => tracing::debug!(peer = id, "clock not read in time"),
            }
        });
    }
    while requests.join_next().await.is_some() {}
}

/// The warning for a comparison, if any.
fn warning_text(comparison: Comparison, voters: usize) -> Option<String> {
    match comparison.own_error_ms {
        Some(ms) if ms.abs() > AGREE_MS => Some(format!(
            "this host's clock is {ms} ms ahead of what {} of {voters} controllers agree on; \
             replicated time does not follow it; set it right (NTP)",
            comparison.agreeing
        )),
        None if comparison.agreeing == 0 && voters > 0 => Some(format!(
            "no majority of the {voters} controllers' clocks agrees within {AGREE_MS} ms (or \
             answers); replicated time goes on by the leader's monotonic clock alone; set the \
             clocks right (NTP)"
        )),
        _ => None,
    }
}

/// Logs a clock problem at most once per `WARNING`, and logs once when it is over.
fn warn(comparison: Comparison, voters: usize, warned_at: &mut Option<Instant>) {
    let Some(text) = warning_text(comparison, voters) else {
        if warned_at.take().is_some() {
            tracing::info!("the controllers' clocks agree again");
        }
        return;
    };
    if warned_at.is_none_or(|at| at.elapsed() >= WARNING) {
        *warned_at = Some(Instant::now());
        tracing::warn!("{text}");
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_wrong_clock_is_named_and_a_right_one_is_not() {
        let of = |own_error_ms, agreeing| Comparison {
            own_error_ms,
            agreeing,
        };
        assert_eq!(warning_text(of(Some(AGREE_MS), 3), 3), None);
        assert_eq!(warning_text(of(Some(-AGREE_MS), 2), 3), None);
        let wrong = warning_text(of(Some(-3_600_000), 2), 3).expect("an hour");
        assert!(
            wrong.contains("-3600000 ms ahead") && wrong.contains("2 of 3"),
            "{wrong}"
        );
        let none = warning_text(of(None, 0), 3).expect("nobody agrees");
        assert!(none.contains("no majority"), "{none}");
    }
}
