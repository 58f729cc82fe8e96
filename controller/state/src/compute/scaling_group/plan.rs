//! Decides a group's next step from the state alone. The leader uses the plan to choose hosts, and
//! `apply` makes it again, so a late or repeated step does no harm.
//!
//! A member that has served is removed only after its replacement is healthy, so a bad image or an
//! outage that affects all members destroys nothing. A group without spare quota or capacity risks
//! one batch. A member that is being moved is neither broken nor late.

use std::collections::{BTreeMap, BTreeSet};

use nube_types::InstanceId;

use super::{FAILURES_MAX, GroupMember, Obstacle, Phase, ScalingGroup, count, members};
use crate::cluster::operation::moves;
use crate::cluster::version;
use crate::compute::instance::{DesiredState, Instance, InstanceState};
use crate::network::load_balancer;
use crate::state::State;
use crate::{Reason, reference};

/// A member that is unhealthy for less time, as during a reboot, is not replaced.
pub const UNHEALTHY_MS: u64 = 30_000;
/// The limit bounds the size of a log entry.
pub const LAUNCHES_MAX: u32 = 500;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Members that enter another phase.
    pub changed: Vec<GroupMember>,
    /// Members to delete now.
    pub delete: Vec<InstanceId>,
    /// The deleted members that were unhealthy after they had served.
    pub replaced: Vec<InstanceId>,
    /// The newest deleted member that has never served.
    pub failed: Option<InstanceId>,
    /// A member from the current template has finished its warm-up.
    pub has_succeeded: bool,
    /// The number of members that the group lacks, and how many of them to launch now.
    pub missing: u32,
    pub launch: u32,
    /// Unhealthy members are deleted first, because their replacements need the room.
    pub makes_room: bool,
    /// Members that a limit has stopped, and that may run again.
    pub restart: Vec<InstanceId>,
    /// A limit that has stopped members is still in force.
    pub is_held: bool,
}

impl Plan {
    /// Returns whether a step would change anything.
    pub fn is_due(&self, state: &State, group: &ScalingGroup) -> bool {
        let must_set_obstacle = self.is_held && group.obstacle.is_none();
        let must_clear_obstacle = self.missing == 0 && !self.is_held && group.obstacle.is_some();
        self.launch > 0
            || !self.changed.is_empty()
            || !self.delete.is_empty()
            || !self.restart.is_empty()
            || must_set_obstacle
            || must_clear_obstacle
            || count(state, group) != group.counts
    }
}

/// Returns why the instance cannot serve, or `None` if it can. A failure stores the text.
pub fn defect<'a>(
    state: &'a State,
    group: &ScalingGroup,
    instance: &'a Instance,
) -> Option<&'a str> {
    let is_reachable = state
        .nodes
        .get(&instance.node)
        .is_some_and(|node| node.reachable);
    let member = state.group_members.get(&(group.id, instance.id));
    let is_silent = member.is_some_and(|member| member.awaited_port(group).is_some());
    match instance.state {
        _ if !is_reachable => Some("its host is unreachable"),
        InstanceState::Running if instance.is_paused() => Some("paused"),
        InstanceState::Running if is_silent => Some("no answer on the ready port"),
        // It is out of service, so an agent that restarts reports it as unhealthy at first.
        InstanceState::Running if instance.is_hibernated() => None,
        InstanceState::Running => match state
            .target_health
            .get(&(group.load_balancer?, instance.id))
        {
            None => Some("no health check result"),
            Some(health) => (!health.healthy).then_some(health.reason.as_str()),
        },
        _ if !instance.reason.is_empty() => Some(&instance.reason),
        other => Some(other.word()),
    }
}

/// Returns whether the instance is off, and so does not recover by itself.
fn is_down(instance: &Instance) -> bool {
    instance.desired == DesiredState::Stopped
        || matches!(
            instance.state,
            InstanceState::Stopped | InstanceState::Failed
        )
}

/// Returns whether a limit of its project has stopped it. The template is not to blame.
pub(super) fn is_excused(state: &State, id: InstanceId) -> bool {
    let reason = state
        .instances
        .get(&id)
        .map(|instance| Reason::parse(&instance.reason));
    version::current(state) >= version::ACCOUNTING && reason.is_some_and(Reason::is_limit)
}

/// Returns whether the member waits for the end of a limit that has stopped it.
pub(super) fn is_held(state: &State, id: InstanceId) -> bool {
    version::current(state) >= version::V3 && is_excused(state, id)
}

/// Held members start again once their limit has ended. Until then they block the group.
fn plan_restarts<'a>(
    state: &State,
    group: &ScalingGroup,
    staying: impl Iterator<Item = &'a Instance>,
    plan: &mut Plan,
) {
    let mut held = staying.filter(|instance| is_held(state, instance.id));
    if crate::billing::budget::check_limit(state, group.project).is_err()
        || crate::compute::timetable::is_closed(state, group.project)
    {
        plan.is_held = held.next().is_some();
        return;
    }
    let is_off = |instance: &&Instance| {
        matches!(
            instance.state,
            InstanceState::Stopped | InstanceState::Failed
        )
    };
    plan.restart = held.filter(is_off).map(|instance| instance.id).collect();
}

/// A member in its next phase.
struct TrackedMember<'a> {
    member: GroupMember,
    instance: &'a Instance,
    is_changed: bool,
}

fn count_in_phase(members: &[TrackedMember<'_>], wanted: impl Fn(Phase) -> bool) -> u32 {
    let count = members
        .iter()
        .filter(|tracked| wanted(tracked.member.phase))
        .count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Removes and returns all but `keep`. Those that stay are the healthiest, then the best spread
/// over zones and hosts, then the oldest.
fn take_excess<'a>(
    state: &State,
    members: &mut Vec<TrackedMember<'a>>,
    keep: u32,
) -> Vec<TrackedMember<'a>> {
    if members.len() <= keep as usize {
        return Vec::new();
    }
    let health_rank = |tracked: &TrackedMember<'_>| match tracked.member.phase {
        Phase::Healthy => 0,
        Phase::Warming => 1,
        _ => 2,
    };
    // This sorts by health, and then takes one member from each place in turn. The sort is
    // stable, so the earlier order breaks ties.
    let mut interleave = |place: &dyn Fn(&Instance) -> String| {
        let mut taken = BTreeMap::<String, u32>::new();
        let rank = |tracked: TrackedMember<'a>| {
            let taken = taken.entry(place(tracked.instance)).or_default();
            *taken += 1;
            ((health_rank(&tracked), *taken), tracked)
        };
        let mut ranked: Vec<_> = members.drain(..).map(rank).collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        members.extend(ranked.into_iter().map(|(_, tracked)| tracked));
    };
    let zone = |instance: &Instance| {
        state
            .nodes
            .get(&instance.node)
            .map(|node| node.facts.zone.clone())
    };
    interleave(&|instance| instance.node.to_string());
    interleave(&|instance| zone(instance).unwrap_or_default());
    members.split_off(keep as usize)
}

/// The members that may stay, by their use to the group.
#[derive(Default)]
struct Classified<'a> {
    current: Vec<TrackedMember<'a>>,
    outdated: Vec<TrackedMember<'a>>,
    broken: Vec<TrackedMember<'a>>,
}

fn next_phase(
    state: &State,
    group: &ScalingGroup,
    member: &GroupMember,
    instance: &Instance,
) -> Phase {
    let warmup_ms = u64::from(group.policy.warmup_s) * 1000;
    let can_serve = defect(state, group, instance).is_none();
    match (member.phase, can_serve) {
        (Phase::Leaving, _) => Phase::Leaving,
        (Phase::Starting, true) if warmup_ms > 0 => Phase::Warming,
        (Phase::Warming, true) if state.time.since_ms(member.since) < warmup_ms => Phase::Warming,
        (_, true) => Phase::Healthy,
        (Phase::Starting | Phase::Warming, false) => Phase::Starting,
        (_, false) => Phase::Unhealthy,
    }
}

/// Moves each member to its next phase, and sorts out those that the plan deletes at once.
fn classify<'a>(state: &'a State, group: &ScalingGroup, plan: &mut Plan) -> Classified<'a> {
    let mut classified = Classified::default();
    let digest = group.template.digest();
    let policy = group.policy;
    let has_elapsed = |since, seconds| state.time.since_ms(since) >= u64::from(seconds) * 1000;
    let mut failed = None;
    let moving: BTreeSet<InstanceId> = match version::current(state) >= version::V2 {
        true => moves::under_way(state).map(|(id, _)| id).collect(),
        false => BTreeSet::new(),
    };
    let with_instance =
        |member: &GroupMember| Some((*member, state.instances.get(&member.instance)?));
    for (mut member, instance) in members(state, group.id).filter_map(with_instance) {
        let before = member.phase;
        let is_current = member.template == digest;
        member.phase = next_phase(state, group, &member, instance);
        let is_changed = member.phase != before;
        if is_changed {
            member.since = state.time;
        }
        let is_new = matches!(before, Phase::Starting | Phase::Warming);
        plan.has_succeeded |= is_current && is_new && member.phase == Phase::Healthy;
        let has_moved_recently = member
            .moved_at
            .is_some_and(|at| !has_elapsed(at, policy.grace_s));
        // A member is given up if it is off or overdue, unless it is moving or held by a limit.
        let is_given_up = |is_overdue: bool| {
            !moving.contains(&instance.id)
                && !is_held(state, instance.id)
                && (is_down(instance) || (is_overdue && !has_moved_recently))
        };
        let is_late = is_given_up(has_elapsed(instance.created_at, policy.grace_s));
        let is_broken = is_given_up(state.time.since_ms(member.since) >= UNHEALTHY_MS);
        // A member without a list is deleted.
        let list = match member.phase {
            Phase::Leaving
                if !has_elapsed(member.since, policy.drain_s)
                    && may_have_connections(state, instance) =>
            {
                continue;
            }
            Phase::Starting if is_late && is_excused(state, instance.id) => None,
            Phase::Starting if is_current && is_late => {
                failed = failed.max(Some((instance.created_at, instance.id)));
                None
            }
            Phase::Starting if is_current => Some(&mut classified.current),
            Phase::Leaving | Phase::Starting => None,
            Phase::Unhealthy if is_broken => Some(&mut classified.broken),
            _ if is_current => Some(&mut classified.current),
            _ => Some(&mut classified.outdated),
        };
        match list {
            Some(list) => list.push(TrackedMember {
                member,
                instance,
                is_changed,
            }),
            None => plan.delete.push(instance.id),
        }
    }
    for list in [
        &mut classified.current,
        &mut classified.outdated,
        &mut classified.broken,
    ] {
        list.sort_by_key(|tracked| tracked.instance.created_at);
    }
    plan.failed = failed.map(|(_, id)| id);
    classified
}

/// Returns whether a leaving member must drain. One that no load balancer selects any more has
/// lost its connections already.
fn may_have_connections(state: &State, instance: &Instance) -> bool {
    version::current(state) < version::V3
        || load_balancer::of_target(state, instance).next().is_some()
}

/// A member that may have clients leaves its load balancers before it is deleted.
fn retire(state: &State, plan: &mut Plan, tracked: TrackedMember<'_>) {
    let mut member = tracked.member;
    let is_target = load_balancer::of_target(state, tracked.instance)
        .next()
        .is_some();
    let may_have_clients = member.phase != Phase::Starting && is_target;
    member.phase = Phase::Leaving;
    member.since = state.time;
    match may_have_clients {
        true => plan.changed.push(member),
        false => plan.delete.push(member.instance),
    }
}

/// Returns what the group's next step would do.
pub fn plan(state: &State, group: &ScalingGroup) -> Plan {
    let mut plan = Plan::default();
    let Classified {
        mut current,
        mut outdated,
        mut broken,
    } = classify(state, group, &mut plan);
    let desired = group.desired;
    let is_healthy = |phase| phase == Phase::Healthy;
    // The desired size is filled with current members first. Outdated and then broken members stay
    // only as far as the better ones are not healthy yet.
    let mut retired = take_excess(state, &mut current, desired);
    let unserved = desired.saturating_sub(count_in_phase(&current, is_healthy));
    retired.extend(take_excess(state, &mut outdated, unserved));
    let unserved = unserved.saturating_sub(count_in_phase(&outdated, is_healthy));
    let mut replaced = take_excess(state, &mut broken, unserved);

    // A rollout has at most a quarter more members, apart from those that are leaving.
    let batch = (desired / 4).max(1);
    plan.missing = desired.saturating_sub(count_in_phase(&current, |_| true));
    let room = (plan.missing + batch).saturating_sub(count_in_phase(&outdated, |_| true));
    let unproven_count = count_in_phase(&current, |phase| {
        matches!(phase, Phase::Starting | Phase::Warming)
    });
    // After an obstacle or a failure, the group tries one member at a time.
    let launches_allowed = match group.failures {
        _ if plan.failed.is_some() || state.time < group.retry_at => 0,
        0 if group.obstacle.is_some() => 1,
        0 => LAUNCHES_MAX,
        1..FAILURES_MAX => u32::from(unproven_count == 0),
        _ => 0,
    };
    plan.launch = plan.missing.min(room).min(launches_allowed);

    // Without quota or capacity for replacements, one batch of broken members is deleted first.
    let lacks_room = matches!(group.obstacle, Some(Obstacle::NoHost | Obstacle::Quota));
    let has_full_size = current.len() + outdated.len() + broken.len() >= desired as usize;
    if plan.launch > 0 && lacks_room && has_full_size && unproven_count == 0 && group.failures == 0
    {
        let frees_room = |tracked: &mut TrackedMember<'_>| {
            let node = state.nodes.get(&tracked.instance.node);
            let takes_instances = node.is_some_and(|node| node.reachable && !node.drained);
            takes_instances || group.obstacle == Some(Obstacle::Quota)
        };
        let freed: Vec<_> = broken
            .extract_if(.., frees_room)
            .take(batch as usize)
            .collect();
        if !freed.is_empty() {
            plan.makes_room = true;
            plan.launch = 0;
        }
        replaced.extend(freed);
    }

    plan.replaced = replaced.iter().map(|tracked| tracked.instance.id).collect();
    plan.delete.extend(&plan.replaced);
    for tracked in retired {
        retire(state, &mut plan, tracked);
    }
    // A later step deletes those that are being backed up.
    let is_deletable = |id: &InstanceId| {
        let instance = state.instances.get(id);
        instance.is_some_and(|instance| reference::check_unused(state, instance).is_ok())
    };
    plan.delete.retain(is_deletable);
    plan.replaced.retain(is_deletable);
    let staying = current.iter().chain(&outdated).chain(&broken);
    let instances = staying.clone().map(|tracked| tracked.instance);
    plan_restarts(state, group, instances, &mut plan);
    plan.changed.extend(
        staying
            .filter(|tracked| tracked.is_changed)
            .map(|tracked| tracked.member),
    );
    plan
}
