//! Finds the VMs whose devices others wait for. A device counts only for an instance that could run
//! with it: one that can get to its host, and has the rest of its room there.

use std::collections::{BTreeMap, BTreeSet};

use nube_types::{InstanceId, Mib, NodeId, TimestampMs};

use crate::cluster::node::{NodeUse, device};
use crate::cluster::operation::moves;
use crate::compute::room::{grant, queue};
use crate::{Instance, InstanceState, Node, State};

/// The leader grants room that is free within this time, unless it knows of an obstacle such as a zone.
const GRANT_MS: u64 = 5_000;

/// The devices of one name on one host, after the instances further ahead in the queue have got theirs.
#[derive(Clone)]
struct Pool<'a> {
    host: &'a Node,
    name: &'a str,
    /// The number of devices that are free or about to be.
    free: usize,
    used: NodeUse,
    /// A holder is giving its devices up, or will have to.
    has_leavers: bool,
    /// When a VM with devices has last stopped there.
    freed_at: TimestampMs,
    /// The holders that must give way, each with the time from which it must. The first comes last.
    holders: Vec<(TimestampMs, &'a Instance)>,
}

fn end_of_turn(holder: &Instance) -> Option<TimestampMs> {
    let TimestampMs(granted_ms) = holder.room.as_ref()?.granted_at;
    if holder.state == InstanceState::Failed {
        return Some(TimestampMs(granted_ms));
    }
    let turn_ms = u64::from(holder.device_need()?.turn_s?) * 1000;
    Some(TimestampMs(granted_ms.saturating_add(turn_ms)))
}

impl<'a> Pool<'a> {
    fn new(state: &'a State, host: &'a Node, name: &'a str) -> Self {
        let mut pool = Self {
            host,
            name,
            free: device::free(state, host, name).len(),
            used: state.node_use(host.facts.id),
            has_leavers: false,
            freed_at: TimestampMs(0),
            holders: Vec::new(),
        };
        for instance in state.instances_on(host.facts.id) {
            if pool.usable_devices(state, instance) == 0 {
                if instance.device_need().is_some() && !instance.holds_room() {
                    pool.freed_at = pool.freed_at.max(instance.state_changed_at);
                }
            } else if grant::is_leaving(state, instance) {
                pool.release(state, instance);
            } else {
                pool.holders
                    .extend(end_of_turn(instance).zip(Some(instance)));
            }
        }
        pool.holders
            .sort_by_key(|(end, holder)| std::cmp::Reverse((*end, holder.id)));
        pool
    }

    fn usable_devices(&self, state: &State, holder: &Instance) -> usize {
        device::of_instance(state, holder)
            .filter(|offer| offer.is_usable() && offer.name.as_str() == self.name)
            .count()
    }

    fn release(&mut self, state: &State, holder: &Instance) {
        self.free += self.usable_devices(state, holder);
        self.used = self.used.with(NodeUse::of_instance(holder), false);
        self.has_leavers = true;
    }

    /// Sets room aside for a waiting instance. Returns the holders that must go for that, in order.
    fn serve(
        &mut self,
        state: &State,
        waiting: &Instance,
    ) -> Option<Vec<(TimestampMs, InstanceId)>> {
        let count = waiting.device_need()?.count as usize;
        let (vcpus, memory, _) = waiting.running_size();
        let mut departures = Vec::new();
        while self.free < count
            || self
                .host
                .shortage(&self.used, (vcpus, memory, Mib(0)))
                .is_some()
        {
            let (end, holder) = self.holders.pop()?;
            self.release(state, holder);
            departures.push((end, holder.id));
        }
        let possible_since = self.freed_at.max(waiting.wait()?.since);
        let is_passed_over = !self.has_leavers && state.time.since_ms(possible_since) > GRANT_MS;
        if is_passed_over {
            return None;
        }
        self.free -= count;
        let taken = NodeUse {
            vcpus,
            memory,
            ..NodeUse::default()
        };
        self.used = self.used.with(taken, true);
        Some(departures)
    }
}

/// A waiting instance gets its devices on this host, once these holders have gone.
struct Handover {
    waiting: InstanceId,
    host: NodeId,
    holders: Vec<InstanceId>,
}

/// Returns the holders that others wait for.
pub(super) fn holders(state: &State) -> BTreeSet<InstanceId> {
    let handovers = handovers(state).into_iter();
    handovers.flat_map(|handover| handover.holders).collect()
}

/// Returns the host on which each waiting instance will get its devices. It leaves out an instance
/// for which no end of a turn frees enough of them.
pub fn expected_hosts(state: &State) -> BTreeMap<InstanceId, NodeId> {
    let handovers = handovers(state).into_iter();
    handovers
        .map(|handover| (handover.waiting, handover.host))
        .collect()
}

/// Plays through the queue in its order, and gives each instance the host on which the turns end
/// first.
fn handovers(state: &State) -> Vec<Handover> {
    let unserved = queue::in_order(state).filter_map(|waiting| {
        let name = waiting.device_need()?.name.as_str();
        moves::of_instance(state, waiting.id)
            .is_none()
            .then_some((waiting, name))
    });
    let unserved = Vec::from_iter(unserved);
    let mut pools = Vec::new();
    for name in BTreeSet::from_iter(unserved.iter().map(|(_, name)| *name)) {
        let hosts = state
            .hosts()
            .filter(|host| host.reachable && device::named(host, name).next().is_some());
        pools.extend(hosts.map(|host| Pool::new(state, host, name)));
    }

    let mut planned_handovers = Vec::new();
    for (waiting, name) in unserved {
        let planned = grant::some_move(state, waiting);
        let options = pools.iter().enumerate().filter_map(|(position, pool)| {
            let mut after = (pool.name == name).then(|| pool.clone())?;
            let departures = after.serve(state, waiting)?;
            let is_own_host = pool.host.facts.id == waiting.node;
            (is_own_host || grant::is_target(state, pool.host, &planned))
                .then_some((position, after, departures))
        });
        if let Some((position, after, departures)) =
            options.min_by_key(|(.., departures)| departures.last().copied())
        {
            planned_handovers.push(Handover {
                waiting: waiting.id,
                host: after.host.facts.id,
                holders: departures.into_iter().map(|(_, holder)| holder).collect(),
            });
            pools[position] = after;
        }
    }
    planned_handovers
}
