//! The queue of the instances that wait for room. It is served in rounds, and a project has one place
//! in each: an instance, or a lab. Lessons come before all rounds.

use minicbor::{Decode, Encode};
use nube_types::limits::ROOM_WAIT_MS;
use nube_types::{InstanceId, NodeId, TimestampMs};

use crate::cluster::operation::moves;
use crate::cluster::problem;
use crate::compute::instance::{self, power, sleep::Request};
use crate::compute::lab;
use crate::{Instance, Reason, State};

const LESSON_ROUND: u64 = 0;
/// After a failed move, its target is passed over for this long.
const RETRY_MS: u64 = 5 * 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Wait {
    #[n(0)]
    pub round: u64,
    #[n(1)]
    pub since: TimestampMs,
    /// The hosts to which it could not be moved, each with the time of the failure.
    #[n(2)]
    pub failed_targets: Vec<(NodeId, TimestampMs)>,
}

/// An entry of the queue's index: the round, the start of the wait, and the instance.
pub type Place = (u64, TimestampMs, InstanceId);

impl Wait {
    pub fn deadline(&self) -> TimestampMs {
        TimestampMs(self.since.0.saturating_add(ROOM_WAIT_MS))
    }

    pub fn avoids(&self, host: NodeId, now: TimestampMs) -> bool {
        self.failed_targets
            .iter()
            .any(|(target, at)| *target == host && now.since_ms(*at) < RETRY_MS)
    }
}

impl Instance {
    pub(crate) fn place_in_queue(&self) -> Option<Place> {
        self.wait().map(|wait| (wait.round, wait.since, self.id))
    }
}

/// Returns the waiting instances, the next one first.
pub fn in_order(state: &State) -> impl DoubleEndedIterator<Item = &Instance> {
    state
        .derived
        .waiting
        .iter()
        .filter_map(|(.., id)| state.instances.get(id))
}

/// Returns the wait of an instance that needs room. One that waits already keeps its place.
pub(super) fn place_of(state: &State, instance: &Instance) -> Wait {
    let mut wait = instance.wait().cloned().unwrap_or_else(|| Wait {
        round: LESSON_ROUND,
        since: state.time,
        failed_targets: Vec::new(),
    });
    if super::is_in_lesson(state, instance) {
        wait.round = LESSON_ROUND;
    } else if let Some(round) = round_of_lab(state, instance) {
        // A new server waits before it becomes a member, so it may have a later round of its own.
        wait.round = round;
    } else if wait.round == LESSON_ROUND {
        wait.round = next_round(state, instance);
    }
    wait
}

fn round_of(waiting: &Instance) -> Option<u64> {
    Some(waiting.wait()?.round).filter(|round| *round != LESSON_ROUND)
}

/// Returns the first round in which a server of the instance's lab waits.
fn round_of_lab(state: &State, instance: &Instance) -> Option<u64> {
    let members = lab::members(state, instance.member()?.lab).into_iter();
    members.filter_map(|(_, member)| round_of(member)).min()
}

fn next_round(state: &State, instance: &Instance) -> u64 {
    let current = in_order(state)
        .find_map(round_of)
        .unwrap_or(LESSON_ROUND + 1);
    let last_of_project = in_order(state)
        .rev()
        .find(|waiting| waiting.project == instance.project);
    last_of_project
        .and_then(round_of)
        .map_or(current, |last| last + 1)
}

/// Returns how many instances wait for the same thing, and are served first.
pub fn ahead_of(state: &State, instance: &Instance) -> usize {
    fn device(instance: &Instance) -> Option<&str> {
        instance.device_need().map(|need| need.name.as_str())
    }
    let ahead = in_order(state).take_while(|waiting| waiting.id != instance.id);
    ahead
        .filter(|waiting| device(waiting) == device(instance))
        .count()
}

/// Returns what an instance needs to run, in words.
pub fn describe_need(instance: &Instance) -> String {
    let memory = instance.reserved().memory;
    match instance.device_need() {
        Some(need) => format!("{} `{}` and {memory} of memory", need.count, need.name),
        None => format!("{memory} of memory"),
    }
}

/// Notes that a waiting instance could not be moved to this host.
pub(crate) fn avoid(state: &mut State, id: InstanceId, target: NodeId) {
    let Some(mut instance) = state.instances.get(&id).cloned() else {
        return;
    };
    if let Some(wait) = instance.room.as_mut().and_then(|room| room.wait.as_mut()) {
        wait.failed_targets.retain(|(host, _)| *host != target);
        wait.failed_targets.push((target, state.time));
        instance::store(state, instance);
    }
}

/// Ends an instance's wait: a start becomes a stop with this reason, and a sleeping VM sleeps on.
pub(crate) fn leave(state: &mut State, mut instance: Instance, reason: Reason<'_>) {
    if instance.awaits_start() {
        return power::stop(state, instance, false, reason.to_string());
    }
    let request = if instance.is_hibernated() {
        Request::SleepUntilWoken
    } else {
        Request::Sleep
    };
    instance
        .sleep
        .get_or_insert_default()
        .ask(request, state.time);
    instance::store(state, instance);
}

/// Ends the waits that have reached their deadline. A move has a deadline of its own.
pub(crate) fn expire(state: &mut State) {
    let is_overdue = |instance: &&Instance| {
        instance
            .wait()
            .is_some_and(|wait| wait.deadline() <= state.time)
            && moves::of_instance(state, instance.id).is_none()
    };
    for instance in Vec::from_iter(in_order(state).filter(is_overdue).cloned()) {
        let cause = format!(
            "no host has had {} free for it; start or wake it to wait again",
            describe_need(&instance)
        );
        problem::record_incident(
            state,
            instance.project,
            format!("wait of {}", instance.name),
            cause,
        );
        leave(state, instance, Reason::NoRoomInTime);
    }
}
