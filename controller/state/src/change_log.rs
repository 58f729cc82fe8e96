//! The recent changes that hosts must receive, so that any leader can send a host only what it
//! lacks. The log names what changed; the values come from the tables. It is neither stored nor
//! hashed, and starts empty after a restart.

use imbl::OrdSet;
use nube_types::{InstanceId, NetworkId, NodeId};

use crate::state::State;

/// A launch takes two entries. A host that is further behind gets a snapshot.
const ENTRIES_MAX: usize = 100_000;

/// Who must receive a change: one host, or all hosts of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Node(NodeId),
    Network(NetworkId),
}

/// An instance's desired state or its port. `None` is the rest: a host's volumes, moves and fence
/// epoch, or a network's settings.
pub type Item = Option<InstanceId>;

#[derive(Debug, Clone, Default)]
pub struct ChangeLog {
    by_scope: OrdSet<(Scope, u64, Item)>,
    by_index: OrdSet<(u64, Scope, Item)>,
    /// Changes up to and including this log index may be missing.
    floor: u64,
}

impl ChangeLog {
    pub(crate) fn after(floor: u64) -> Self {
        Self {
            floor,
            ..Self::default()
        }
    }

    pub fn note(&mut self, index: u64, scope: Scope, item: Item) {
        if self.by_scope.insert((scope, index, item)).is_none() {
            self.by_index.insert((index, scope, item));
        }
        if self.by_index.len() > ENTRIES_MAX
            && let Some((index, scope, item)) = self.by_index.remove_min()
        {
            self.by_scope.remove(&(scope, index, item));
            self.floor = index;
        }
    }

    /// Returns whether the log has every change after this log index.
    pub fn reaches(&self, index: u64) -> bool {
        index >= self.floor
    }

    /// Returns the log index after which nothing has changed.
    pub fn newest(&self) -> u64 {
        self.by_index
            .get_max()
            .map_or(self.floor, |(index, ..)| *index)
    }

    /// Returns what has changed in a scope after an index that the log reaches. Items may repeat.
    pub fn items(&self, scope: Scope, index: u64) -> impl Iterator<Item = Item> {
        let later = self
            .by_scope
            .range((scope, index.saturating_add(1), None)..);
        later
            .take_while(move |(changed_scope, ..)| *changed_scope == scope)
            .map(|(.., item)| *item)
    }

    pub fn may_have_changed(&self, scope: Scope, index: u64) -> bool {
        !self.reaches(index) || self.items(scope, index).next().is_some()
    }

    /// Returns the scopes of the changes after an index that the log reaches. They may repeat.
    pub fn scopes(&self, index: u64) -> impl Iterator<Item = Scope> {
        let first = (index.saturating_add(1), Scope::Node(NodeId(0)), None);
        self.by_index.range(first..).map(|(_, scope, _)| *scope)
    }
}

/// Notes a change to a host's desired state.
pub(crate) fn notify_node(state: &mut State, node: NodeId, item: Item) {
    let index = state.index;
    state.derived.changes.note(index, Scope::Node(node), item);
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_full_log_admits_what_it_has_dropped() {
        let host = Scope::Node(NodeId(1));
        let network = Scope::Network(NetworkId(1));
        let mut log = ChangeLog::after(4);
        assert!(log.may_have_changed(host, 3) && !log.may_have_changed(host, 4));
        log.note(5, host, None);
        for id in 1..ENTRIES_MAX as u64 {
            log.note(6, network, Some(InstanceId(id)));
        }
        assert_eq!(Vec::from_iter(log.items(host, 4)), [None]);
        assert!(log.reaches(4) && !log.may_have_changed(host, 5));
        log.note(7, network, None);
        assert!(!log.reaches(4) && log.may_have_changed(host, 4));
        assert!(log.reaches(5) && !log.may_have_changed(host, 5));
        assert_eq!(
            (log.newest(), Vec::from_iter(log.scopes(6))),
            (7, vec![network])
        );
    }
}
