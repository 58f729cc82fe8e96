//! Applies the health check results that hosts report. A report is complete: a target on that host
//! that is not listed loses its result.

use std::collections::BTreeSet;

use nube_types::{InstanceId, LoadBalancerId, NetworkId};

use super::{TargetHealth, is_target};
use crate::cluster::node::bounded;
use crate::cluster::operation::moves;
use crate::cluster::version;
use crate::command::{ReportTargetHealth, TargetVerdict};
use crate::network::network;
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;

type Key = (LoadBalancerId, InstanceId);

pub(crate) fn report(state: &mut State, command: &ReportTargetHealth) -> Result<Outcome, Refusal> {
    if state.nodes.get(&command.node).is_none() {
        return Err(resource::absent::<crate::Node>(&command.node));
    }
    let mut listed: BTreeSet<Key> = BTreeSet::new();
    for verdict in &command.targets {
        let key = (verdict.load_balancer, verdict.instance);
        if is_current_target_on_host(state, command, verdict) && listed.insert(key) {
            store_verdict(state, verdict);
        }
    }
    // The host may have sent this before it learned that a VM is its own now.
    let arriving: BTreeSet<InstanceId> = moves::under_way(state)
        .filter(|(_, to)| *to == command.node && version::current(state) >= version::V2)
        .map(|(id, _)| id)
        .collect();
    for key in verdicts_on(state, command) {
        let (_, instance) = key;
        if !listed.contains(&key) && !arriving.contains(&instance) {
            forget(state, key);
        }
    }
    Ok(Outcome::Done)
}

fn is_current_target_on_host(
    state: &State,
    command: &ReportTargetHealth,
    verdict: &TargetVerdict,
) -> bool {
    let Some(instance) = state.instances.get(&verdict.instance) else {
        return false;
    };
    let balancer = state.load_balancers.get(&verdict.load_balancer);
    (instance.node, instance.epoch) == (command.node, verdict.epoch)
        && balancer.is_some_and(|balancer| is_target(balancer, instance))
}

/// Writes a row only when the health or its reason changes.
fn store_verdict(state: &mut State, verdict: &TargetVerdict) {
    let key = (verdict.load_balancer, verdict.instance);
    let reason = bounded(&verdict.reason);
    let previous = state.target_health.get(&key);
    let has_changed = previous.is_none_or(|previous| previous.healthy != verdict.healthy);
    if !has_changed && previous.is_some_and(|previous| previous.reason == reason) {
        return;
    }
    let since = previous
        .filter(|_| !has_changed)
        .map_or(state.time, |previous| previous.since);
    state.target_health.put(TargetHealth {
        load_balancer: verdict.load_balancer,
        instance: verdict.instance,
        healthy: verdict.healthy,
        reason,
        since,
    });
    if has_changed {
        notify_change(state, verdict.load_balancer);
    }
}

/// Rewrites the load balancer, which notifies hosts and watchers.
fn notify_change(state: &mut State, balancer: LoadBalancerId) {
    if let Some(balancer) = state.load_balancers.get(&balancer).cloned() {
        super::change::store(state, balancer);
    }
}

pub(super) fn forget(state: &mut State, key: Key) {
    if state.target_health.get(&key).is_some() {
        state.target_health.remove(&key);
        let (balancer, _) = key;
        notify_change(state, balancer);
    }
}

fn verdicts_on(state: &State, command: &ReportTargetHealth) -> Vec<Key> {
    let mut keys = Vec::new();
    for instance in state.instances_on(command.node) {
        for balancer in network::load_balancers(state, instance.network) {
            let key = (balancer, instance.id);
            if state.target_health.get(&key).is_some() {
                keys.push(key);
            }
        }
    }
    keys
}

pub(crate) fn forget_verdicts(state: &mut State, balancer: LoadBalancerId) {
    let keys: Vec<Key> = state
        .target_health
        .range_from((balancer, InstanceId(0)))
        .take_while(|health| health.load_balancer == balancer)
        .map(|health| (health.load_balancer, health.instance))
        .collect();
    for key in keys {
        state.target_health.remove(&key);
    }
}

/// Drops the health results of an instance that was deleted or placed again.
pub(crate) fn forget_of_instance(state: &mut State, network: NetworkId, instance: InstanceId) {
    let balancers: Vec<_> = network::load_balancers(state, network).collect();
    for balancer in balancers {
        forget(state, (balancer, instance));
    }
}
