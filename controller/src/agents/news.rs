//! Filters traffic totals and health check results against the state. Agents resend both
//! periodically, and only changes become log entries.

use std::collections::BTreeSet;

use nube_state::command::{InstanceTraffic, ReportTargetHealth, ReportTraffic, TargetVerdict};
use nube_state::network::load_balancer;
use nube_state::{DesiredState, State};
use nube_types::{InstanceId, LoadBalancerId, NodeId};

/// Whether this placement is on the node, or was evicted from it and is not cleaned up yet.
fn had_placement(state: &State, node: NodeId, reported: &InstanceTraffic) -> bool {
    let instance = state.instances.get(&reported.instance);
    let eviction = state.evictions.get(&(reported.instance, node));
    instance.is_some_and(|instance| (instance.node, instance.epoch) == (node, reported.epoch))
        || eviction.is_some_and(|eviction| eviction.epoch == reported.epoch)
}

/// Whether this placement is on the node and is not being deleted.
fn placed(state: &State, node: NodeId, reported: &TargetVerdict) -> bool {
    let instance = state.instances.get(&reported.instance);
    instance.is_some_and(|instance| {
        let stays = instance.desired != DesiredState::Deleted;
        stays && (instance.node, instance.epoch) == (node, reported.epoch)
    })
}

/// Keeps only the totals that have grown.
pub fn grown_traffic(state: &State, mut report: ReportTraffic) -> ReportTraffic {
    let node = report.node;
    report.instances.retain(|reported: &InstanceTraffic| {
        if !had_placement(state, node, reported) {
            return false;
        }
        let counter = state.traffic_counters.get(&reported.instance);
        match counter.filter(|counter| counter.epoch == reported.epoch) {
            Some(counter) => {
                reported.bytes_out > counter.reported_out || reported.bytes_in > counter.reported_in
            }
            None => reported.bytes_out > 0 || reported.bytes_in > 0,
        }
    });
    report
}

/// Whether the results differ from the stored ones. A stored result that is no longer listed counts
/// as a change.
pub fn changes_health(state: &State, report: &ReportTargetHealth) -> bool {
    let is_relevant = |reported: &&TargetVerdict| {
        let exists = state.load_balancers.get(&reported.load_balancer).is_some();
        exists && placed(state, report.node, reported)
    };
    let mut listed: BTreeSet<(LoadBalancerId, InstanceId)> = BTreeSet::new();
    for reported in report.targets.iter().filter(is_relevant) {
        let key = (reported.load_balancer, reported.instance);
        listed.insert(key);
        let stored = state.target_health.get(&key);
        if stored.is_none_or(|stored| {
            stored.healthy != reported.healthy || stored.reason != reported.reason
        }) {
            return true;
        }
    }
    // The reported results are unchanged, so look for a stored one that is no longer reported.
    state.instances_on(report.node).any(|instance| {
        let mut balancers = load_balancer::of_network(state, instance.network);
        balancers.any(|balancer| {
            let key = (balancer.id, instance.id);
            state.target_health.get(&key).is_some() && !listed.contains(&key)
        })
    })
}
