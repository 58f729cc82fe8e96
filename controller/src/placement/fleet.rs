//! Caches the scheduler's host index between launches, and updates only the hosts that changed.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use imbl::OrdMap;
use nube_scheduler::Fleet;
use nube_state::cluster::node::NodeUse;
use nube_state::network::uplink;
use nube_state::{Node, State, Table, table};
use nube_types::NodeId;
use nube_types::ability::Ability;

use crate::placement;

/// The abilities that [`uplink::why_unsuitable`] asks for.
const NETWORK_ABILITIES: [Ability; 3] = [
    Ability::ServesUplink,
    Ability::ServesNetworkOptions,
    Ability::CarriesSegments,
];

/// The hosts as of one view.
#[derive(Default)]
pub struct Hosts(Mutex<Kept>);

/// What is kept between launches.
#[derive(Default)]
pub struct Kept {
    /// The caller must release its reservations before it unlocks.
    pub fleet: Fleet,
    /// The `placement_revision` that the index reflects.
    revision: u64,
    nodes: Table<Node>,
    used: OrdMap<NodeId, NodeUse>,
    /// The hosts that lack each of [`NETWORK_ABILITIES`].
    old_agents: [BTreeSet<NodeId>; NETWORK_ABILITIES.len()],
}

impl Hosts {
    /// Locks the index and updates it to this view.
    pub fn at(&self, state: &State) -> MutexGuard<'_, Kept> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if kept.revision != state.placement_revision {
            kept.refresh(state);
        }
        kept
    }
}

impl Kept {
    /// Whether `lacks`, a test of [`uplink::why_unsuitable`], holds for any host. It visits only
    /// the hosts that lack an interface, and one of those that lack each ability.
    pub fn any_lacks(&self, state: &State, lacks: impl Fn(&Node) -> bool) -> bool {
        let old_agents = self
            .old_agents
            .iter()
            .filter_map(|hosts| hosts.first().copied());
        let suspects = uplink::hosts_lacking_interfaces(state).chain(old_agents);
        suspects.filter_map(|id| state.nodes.get(&id)).any(lacks)
    }

    /// Updates the hosts whose record or usage differs from this view's. A launch with an older
    /// view may move the index back. That is safe, because `apply` checks every placement.
    fn refresh(&mut self, state: &State) {
        let used = &state.derived.node_use;
        let mut changed = BTreeSet::from_iter(self.nodes.differences(&state.nodes));
        changed.extend(table::differences(&self.used, used));
        for id in changed {
            let node = state.nodes.get(&id);
            for (ability, lacking) in NETWORK_ABILITIES.into_iter().zip(&mut self.old_agents) {
                match node.is_some_and(|node| !node.trust.gone && !node.can(ability)) {
                    true => lacking.insert(id),
                    false => lacking.remove(&id),
                };
            }
            match node {
                Some(node) => self.fleet.upsert(placement::host(state, node)),
                None => drop(self.fleet.remove(id)),
            }
        }
        self.nodes = state.nodes.clone();
        self.used = used.clone();
        self.revision = state.placement_revision;
    }
}
