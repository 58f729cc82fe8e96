//! Deadlines and the end of deletes. Every transitional state ends even if the agent never
//! completes it, and every delete finishes.

use imbl::OrdSet;
use nube_types::limits::{
    DELETED_KEPT_MS, STARTING_DEADLINE_MS, STOP_GRACE_MS, STOPPING_DEADLINE_MS,
};
use nube_types::{InstanceId, NodeId, TimestampMs};

use crate::cluster::event::Note;
use crate::compute::instance::{self, DesiredState, Instance, InstanceStage, InstanceState};
use crate::reason::Reason;
use crate::reference;
use crate::state::State;
use crate::storage::volume::attach::ATTACH_MS;

/// The limit bounds the work of one tick; the next tick does the rest.
const AT_ONCE: usize = 1_000;

/// Returns the deadline of a transitional state, in ms of replicated time.
pub fn deadline_ms(state: InstanceState) -> Option<u64> {
    match state {
        InstanceState::Pending | InstanceState::Starting => Some(STARTING_DEADLINE_MS),
        InstanceState::Stopping | InstanceState::Deleting => Some(STOPPING_DEADLINE_MS),
        InstanceState::Running
        | InstanceState::Stopped
        | InstanceState::Deleted
        | InstanceState::Failed => None,
    }
}

/// Finishes a delete for the owner. The address and capacity stay reserved until the host confirms,
/// because the guest may still be running.
pub(crate) fn conclude_delete(instance: &mut Instance, host_confirmed: bool) {
    instance.state = InstanceState::Deleted;
    instance.stage = InstanceStage::None;
    instance.host_owes_cleanup = !host_confirmed;
    instance.reason.clear();
    // The tenant's data is no longer needed.
    instance.user_data_sealed.clear();
    instance.authorized_keys.clear();
}

/// Finishes a stop on a removed host, which will never report it.
pub(crate) fn conclude_stop(instance: &mut Instance) {
    instance.state = InstanceState::Stopped;
    instance.stage = InstanceStage::None;
    instance.applied_generation = instance.generation;
}

/// Finishes the pending deletes of a node that became unreachable.
pub(crate) fn finish_deletes_without_host(state: &mut State, node: NodeId) {
    let deleting: Vec<Instance> = state
        .instances_on(node)
        .filter(|instance| instance.state == InstanceState::Deleting)
        .cloned()
        .collect();
    for mut instance in deleting {
        conclude_delete(&mut instance, false);
        instance::store(state, instance);
    }
}

pub(crate) fn advance(state: &mut State) {
    enforce_deadlines(state);
    if crate::cluster::clock::unconfirmed_since(state).is_none() {
        delete_expired(state);
    }
    purge_deleted(state);
}

fn delete_expired(state: &mut State) {
    let due = state
        .derived
        .expiring
        .iter()
        .take_while(|(at, _)| *at <= state.time);
    let due = due.filter_map(|(_, id)| state.instances.get(id));
    let due = due.filter(|instance| reference::check_unused(state, *instance).is_ok());
    for instance in due.take(AT_ONCE).cloned().collect::<Vec<_>>() {
        let note = Note::of_instance("instance.expire", state, instance.project, instance.id);
        state.notes.push(note);
        instance::power::delete(state, instance);
    }
}

/// Returns the instances that have been in an index for `age_ms` and pass a check, by id.
fn due(
    state: &State,
    index: &OrdSet<(TimestampMs, InstanceId)>,
    age_ms: u64,
    check: impl Fn(&Instance) -> bool,
) -> Vec<InstanceId> {
    let old = index
        .iter()
        .take_while(|(since, _)| state.time.since_ms(*since) >= age_ms);
    let passes = |id: &InstanceId| state.instances.get(id).is_some_and(&check);
    let mut ids: Vec<_> = old.map(|(_, id)| *id).collect();
    ids.sort_unstable();
    ids.into_iter().filter(passes).take(AT_ONCE).collect()
}

fn enforce_deadlines(state: &mut State) {
    let shortest_ms = STARTING_DEADLINE_MS.min(STOPPING_DEADLINE_MS);
    let index = &state.derived.transitional;
    for id in due(state, index, shortest_ms, |instance| {
        is_overdue(state, instance)
    }) {
        let Some(mut instance) = state.instances.get(&id).cloned() else {
            continue;
        };
        if instance.state == InstanceState::Deleting {
            conclude_delete(&mut instance, false);
        } else {
            let verb = match instance.desired {
                DesiredState::Stopped => "stop --force",
                DesiredState::Running | DesiredState::Deleted => "start",
            };
            let retry = format!("{verb} {}", instance.name);
            instance.reason = Reason::TimedOut {
                state: instance.state.word(),
                retry: &retry,
            }
            .to_string();
            instance.state = InstanceState::Failed;
        }
        instance::store(state, instance);
    }
}

/// Starts and stops have no deadline while the host is unreachable, because the guest's state is
/// unknown. The deadline restarts when the host returns.
fn is_overdue(state: &State, instance: &Instance) -> bool {
    // A wait for room has a deadline of its own.
    let Some(limit) = deadline_ms(instance.state).filter(|_| !instance.awaits_start()) else {
        return false;
    };
    let extra_ms = match instance.state {
        InstanceState::Stopping => instance.stop_grace_ms() - STOP_GRACE_MS,
        _ => 0,
    };
    let has_expired = |since| state.time.since_ms(since) >= limit + extra_ms;
    if instance.state == InstanceState::Deleting {
        return has_expired(instance.state_changed_at);
    }
    let Some(node) = state
        .nodes
        .get(&instance.node)
        .filter(|node| node.reachable)
    else {
        return false;
    };
    if !has_expired(instance.state_changed_at.max(node.reachable_since)) {
        return false;
    }
    let is_filling =
        instance.pending_backup().is_some() && instance.desired == DesiredState::Running;
    if is_filling && state.time.since_ms(instance.state_changed_at) < ATTACH_MS {
        return false;
    }
    // The deadline of a start also counts from when the last of its volumes became ready.
    instance.state == InstanceState::Stopping
        || crate::storage::volume::of_instance(state, instance.id)
            .all(|volume| volume.ready_since().is_some_and(has_expired))
}

/// Removes the records of instances that have been deleted for long enough.
fn purge_deleted(state: &mut State) {
    for id in due(state, &state.derived.deleted, DELETED_KEPT_MS, |_| true) {
        let Some(instance) = state.instances.get(&id).cloned() else {
            continue;
        };
        state.derived.index_deadlines(&instance, false);
        crate::billing::ledger::keep_description(state, instance.id);
        state.derived.forget_instance(&instance);
        state.derived.owned.remove(&(instance.project, instance.id));
        state.instances.remove(&instance.id);
        state.placements.remove(&instance.id);
        // The traffic rows in the ledger stay.
        state.traffic_counters.remove(&instance.id);
    }
}
