//! The leader's control loops. Each round reads a view, plans and proposes. The loops keep no
//! state, so the next round retries after a failed proposal or a change of leader.

mod acme;
pub mod backups;
pub mod billing;
pub mod certificate;
pub mod clock;
pub mod cluster;
pub mod cluster_backups;
pub mod delivery;
pub mod handouts;
pub mod heartbeat;
pub mod links;
pub mod mail;
pub mod member;
pub mod moves;
pub mod names;
pub mod node;
pub mod people;
pub mod problems;
pub mod readiness;
pub mod replace;
pub mod restores;
pub mod room;
pub mod rotation;
pub mod scaling;
pub mod scrub;
pub mod timetables;
pub mod webhook;

use std::collections::BTreeMap;
use std::time::Duration;

use nube_consensus::ProposeError;
use nube_state::cluster::hash_check;
use nube_state::command::InitCluster;
use nube_state::{Command, Envelope, Outcome, State};
use nube_types::limits::{NODE_SEEN_COMMIT_MS, TICK_MS};
use nube_types::{NetworkId, NodeId, ProjectId, TimestampMs};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::context::{Context, SharedContext};
use crate::loops;
use crate::metrics;
use crate::placement::fleet::Hosts;
use crate::sessions::Silence;

/// Poll interval while a new cluster waits for its clock to be set.
const CLOCK_POLL: Duration = Duration::from_millis(10);
/// Independent commands that a loop proposes concurrently.
const PROPOSALS_AT_ONCE: usize = 64;

/// The inputs of one round.
pub struct LeaderView<'a> {
    pub state: &'a State,
    /// For each node that has ever sent a message to this member.
    pub silence: &'a BTreeMap<NodeId, Silence>,
    /// Approximately the timestamp that the proposals will get.
    pub now: TimestampMs,
    /// Duration of the current uninterrupted leadership.
    pub leading_ms: u64,
    /// Heartbeat times are due to be committed.
    pub with_seen: bool,
    /// For placing replacements.
    pub hosts: &'a Hosts,
    pub avoid: replace::Avoid<'a>,
    /// The highest cluster version that every controller is known to support.
    pub version: u32,
    /// The leader's wall clock, if a time service keeps it synchronized.
    pub synchronized: Option<TimestampMs>,
}

/// Plans one round. The commands must be proposed in order, and in the term in which they were
/// planned. See [`replace::fences`] for `fence`. `draw` generates a first entry with new ids.
pub fn round(
    leader: &LeaderView<'_>,
    fence: &mut dyn FnMut(NodeId, u64) -> Option<u64>,
    draw: impl FnOnce() -> InitCluster,
) -> Vec<Command> {
    if let Some(first) = cluster::plan(leader.state, draw) {
        return vec![first];
    }
    let mut commands = vec![node::tick(leader.silence, leader.now, leader.with_seen)];
    commands.extend(hash_check::due(leader.state));
    commands.extend(node::plan(leader));
    commands.extend(replace::fences(leader.state, fence));
    commands.extend(replace::replacements(
        leader.state,
        leader.hosts,
        leader.avoid,
    ));
    let released = nube_state::compute::instance::start_order::due(leader.state);
    commands.extend((!released.is_empty()).then_some(Command::ReleaseStarts(released)));
    commands.extend(cluster::raise(leader.state, leader.version));
    commands.extend(cluster::confirm_clock(leader.state, leader.synchronized));
    commands
}

/// Runs for the life of the controller; acts only while it leads.
pub async fn run(context: SharedContext) {
    let mut tick = interval(Duration::from_millis(TICK_MS));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut seen_at = Instant::now();
    loop {
        tick.tick().await;
        let status = context.raft.status();
        let term = status.leader_ready.then_some(status.term);
        let leading_ms = context.agents.leases(|leases, now_ms| {
            leases.lead(term, now_ms);
            leases.leading_since_ms().map(|since_ms| now_ms - since_ms)
        });
        let (Some(term), Some(leading_ms)) = (term, leading_ms) else {
            continue;
        };
        let state = context.views.now();
        let silence = context.agents.silence();
        let with_seen = seen_at.elapsed() >= Duration::from_millis(NODE_SEEN_COMMIT_MS);
        if with_seen {
            seen_at = Instant::now();
        }
        if state.cluster.is_none() && !clock_is_set(&context).await {
            continue;
        }
        let leader = LeaderView {
            state: &state,
            silence: &silence,
            now: context.clock.now(),
            leading_ms,
            with_seen,
            hosts: &context.hosts,
            avoid: &|request| context.agents.to_avoid(request),
            version: context.versions.common(&state, &status),
            synchronized: crate::replica::clock::synchronized(),
        };
        let mut fence = |node, fence_epoch| {
            let agents = &context.agents;
            agents.leases(|leases, now_ms| leases.begin_fence(node, term, fence_epoch, now_ms))
        };
        for command in round(&leader, &mut fence, || first_entry(&context)) {
            carry_out(&context, term, command).await;
        }
    }
}

/// Proposes a command, and records the result of a fence or replacement.
async fn carry_out(context: &Context, term: u64, command: Command) {
    let fenced = match &command {
        Command::FenceNode(fence) => Some(fence.node),
        _ => None,
    };
    let replaces = matches!(command, Command::ReplaceInstance(_));
    let outcome = propose(context, term, command).await;
    let committed = matches!(&outcome, Ok(outcome) if !matches!(outcome, Outcome::Refused(_)));
    if let Ok(Outcome::Refused(refusal)) = &outcome {
        tracing::debug!("refused, the next round looks again: {refusal}");
    }
    if committed && replaces {
        metrics::events().replacements.inc();
    }
    let Some(node) = fenced else { return };
    if committed {
        tracing::warn!(%node, "fenced: nothing that may be replaced runs there");
        metrics::events().fences.inc();
    }
    // With an unknown outcome the fence may still commit, so it stays pending for this term.
    if !matches!(outcome, Err(ProposeError::UnknownOutcome)) {
        let state = context.views.now();
        let fence_epoch = state.nodes.get(&node).map_or(0, |node| node.fence_epoch);
        let agents = &context.agents;
        agents.leases(|leases, _| leases.fence_settled(node, fence_epoch));
    }
}

/// Waits up to a tick for a majority of the clocks to agree, and returns whether it does. The first
/// entry needs that: its timestamp starts the cluster's time, which can never go back.
async fn clock_is_set(context: &Context) -> bool {
    let begun = Instant::now();
    while !context.clock.is_set() && begun.elapsed() < Duration::from_millis(TICK_MS) {
        tokio::time::sleep(CLOCK_POLL).await;
    }
    context.clock.is_set()
}

fn first_entry(context: &Context) -> InitCluster {
    let cluster_id = context.config.cluster_id_bytes();
    InitCluster {
        cluster_id: cluster_id.expect("checked before the controller began to serve"),
        project: ProjectId(rand::random()),
        network: NetworkId(rand::random()),
        network_prices: true,
        defaults_of_0_4: true,
        defaults_of_0_5: true,
    }
}

/// The term, while this controller leads.
fn leading_term(context: &Context) -> Option<u64> {
    let status = context.raft.status();
    status.leader_ready.then_some(status.term)
}

/// Ends a round of a loop that plans after each change of the state. A round without a command is
/// followed by a rest in proportion to its length, so that planning a large cluster does not take a
/// whole core.
async fn propose_or_rest(
    context: &Context,
    planned: Option<(u64, Command)>,
    begun: std::time::Instant,
) {
    const REST_PER_WORK: u32 = 20;
    const REST_MIN: Duration = Duration::from_millis(5);
    const REST_AFTER_FAILURE: Duration = Duration::from_millis(100);
    let rest = match planned {
        None => REST_MIN
            .max(begun.elapsed() * REST_PER_WORK)
            .min(Duration::from_millis(TICK_MS)),
        // A failure is logged, and the next round plans again.
        Some((term, command)) => match propose(context, term, command).await {
            Ok(Outcome::Refused(_)) | Err(_) => REST_AFTER_FAILURE,
            Ok(_) => return,
        },
    };
    tokio::time::sleep(rest).await;
}

/// Returns when this controller no longer leads in `term`.
async fn until_deposed(context: &Context, term: u64) {
    while leading_term(context) == Some(term) {
        tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
    }
}

async fn propose(context: &Context, term: u64, command: Command) -> Result<Outcome, ProposeError> {
    let actor = format!("controller/{}", context.config.id);
    let envelope = Envelope {
        source: None,
        request: None,
        at: context.clock.now(),
        actor,
        command,
    };
    let answer = context.proposer.append_in(term, envelope).await;
    match answer.as_ref().map(|committed| &committed.outcome) {
        Ok(Outcome::Refused(refusal)) => loops::report(Err::<(), _>(refusal)),
        result => loops::report(result),
    }
    answer
        .map(|committed| committed.outcome)
        .inspect_err(|error| {
            tracing::debug!("not committed, the next round tries again: {error}");
        })
}
