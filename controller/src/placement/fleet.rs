//! Caches the scheduler's host index between launches, and updates only the hosts that changed.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nube_scheduler::Fleet;
use nube_state::State;
use nube_state::node::NodeUse;
use nube_types::NodeId;

use crate::placement;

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
    known: BTreeMap<NodeId, (u64, NodeUse)>,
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
    /// A launch with an older view may move the index back. That is safe, because `apply` checks
    /// every placement.
    fn refresh(&mut self, state: &State) {
        for node in state.nodes.iter() {
            let id = node.facts.id;
            let now = (node.revision, state.node_use(id));
            if self.known.insert(id, now) != Some(now) {
                self.fleet.upsert(placement::host(state, node));
            }
        }
        if self.known.len() > state.nodes.len() {
            let gone = |id: &&NodeId| state.nodes.get(id).is_none();
            let gone: Vec<NodeId> = self.known.keys().filter(gone).copied().collect();
            for id in gone {
                self.known.remove(&id);
                self.fleet.remove(id);
            }
        }
        self.revision = state.placement_revision;
    }
}
