//! The two streams to a host: its desired state and its networks. Each remembers what the host has,
//! and builds the message that brings it up to date. No I/O.
//!
//! A change has the current values of what the state's change log names. So any leader can continue
//! a stream, and many changes to one item are sent as one.

use std::collections::BTreeSet;

use nube_proto::agent::v1::controller_message::Message as Down;
use nube_proto::agent::v1::{
    Desired, DesiredMove, DesiredVolume, NetworkChange, NetworkChanges, Resume,
};
use nube_state::State;
use nube_state::change_log::Scope;
use nube_state::network::network;
use nube_types::limits::DIGEST_EVERY_MS;
use nube_types::{NetworkId, NodeId};

use super::cache::{Cache, Networks};
use super::{desired, networks};
use crate::auth::secret::Secret;

#[derive(Clone, Copy)]
struct Position {
    /// The revision of the last message, or the one that the host has named. 0 if it has nothing.
    revision: u64,
    /// The log index up to which nothing has changed since.
    checked: u64,
    /// The period in which the last digest was due.
    period: u64,
}

impl Position {
    fn at(revision: u64, state: &State, node: NodeId) -> Self {
        Self {
            revision,
            checked: revision,
            period: period(state, node),
        }
    }

    /// Whether the change log still covers everything after this position.
    fn can_continue(self, state: &State) -> bool {
        (1..=state.index).contains(&self.checked) && state.derived.changes.reaches(self.checked)
    }

    fn is_digest_due(self, state: &State, node: NodeId) -> bool {
        period(state, node) > self.period
    }
}

/// Returns the number of the current digest period. Each host's periods start at another time,
/// which spreads the work.
fn period(state: &State, node: NodeId) -> u64 {
    state.time.0.saturating_add(node.0 % DIGEST_EVERY_MS) / DIGEST_EVERY_MS
}

pub struct DesiredStream {
    node: NodeId,
    /// Whether the agent is of version 0.2.0, and gets complete messages.
    is_complete: bool,
    position: Position,
    /// The volumes and moves that were last sent. A change leaves them out if they are the same.
    storage: Option<(Vec<DesiredVolume>, Vec<DesiredMove>)>,
    host_keys: desired::HostKeys,
}

impl DesiredStream {
    /// Without a revision, every message is complete.
    pub fn new(state: &State, node: NodeId, revision: Option<u64>) -> Self {
        Self {
            node,
            is_complete: revision.is_none(),
            position: Position::at(revision.unwrap_or(0), state, node),
            storage: None,
            host_keys: desired::HostKeys::new(),
        }
    }

    pub fn revision(&self) -> u64 {
        self.position.revision
    }

    /// Whether the host was sent everything that this state has for it.
    pub fn is_current(&self, state: &State) -> bool {
        let log = &state.derived.changes;
        let checked = self.position.checked;
        self.position.can_continue(state) && !log.may_have_changed(Scope::Node(self.node), checked)
    }

    /// Returns the message that brings the host up to date, or `None` if it needs none.
    pub fn next(&mut self, state: &State, secret: &Secret) -> Option<Down> {
        let node = self.node;
        let position = self.position;
        let with_digest = !self.is_complete && position.is_digest_due(state, node);
        if self.is_current(state) && !with_digest {
            self.position.checked = state.index;
            return None;
        }
        self.position = Position::at(state.index, state, node);
        if self.is_complete {
            let complete = desired::of_node(state, secret, &mut self.host_keys, node);
            return Some(Down::Desired(complete));
        }
        if !position.can_continue(state) {
            self.storage = None;
            let snapshot = desired::of_node(state, secret, &mut desired::HostKeys::new(), node);
            return Some(Down::Desired(snapshot));
        }
        let changed = state
            .derived
            .changes
            .items(Scope::Node(node), position.checked);
        let mut message = Desired {
            since: position.revision,
            digest: with_digest.then(|| desired::digest(state, node)),
            ..desired::with_instances(
                state,
                secret,
                &mut desired::HostKeys::new(),
                node,
                changed.flatten().collect(),
            )
        };
        let storage = Some((message.volumes.clone(), message.moves.clone()));
        if self.storage == storage {
            message.volumes = Vec::new();
            message.moves = Vec::new();
            message.same_storage = true;
        }
        self.storage = storage;
        Some(Down::Desired(message))
    }
}

pub struct NetworkStream {
    node: NodeId,
    /// Whether the agent is of version 0.2.0, and gets complete messages.
    is_complete: bool,
    position: Position,
    /// The networks that the host has.
    networks: BTreeSet<NetworkId>,
    /// The host's digest, until it is sent something.
    digest: Option<u64>,
}

impl NetworkStream {
    /// Without a request to resume, every message is complete.
    pub fn new(state: &State, node: NodeId, resume: Option<&Resume>) -> Self {
        let revision = resume.map_or(0, Resume::networks_revision);
        // A revision after this state is from a log that a restore has replaced.
        let revision = if revision > state.index { 0 } else { revision };
        let networks = resume.iter().flat_map(|resume| &resume.networks);
        Self {
            node,
            is_complete: resume.is_none(),
            position: Position::at(revision, state, node),
            networks: networks.copied().map(NetworkId).collect(),
            digest: resume
                .filter(|_| revision > 0)
                .map(|resume| resume.networks_digest),
        }
    }

    pub fn revision(&self) -> u64 {
        self.position.revision
    }

    /// Whether the host has the right set of networks, and none of them has changed since.
    fn is_current(&self, state: &State, cache: &Cache) -> bool {
        let log = &state.derived.changes;
        let checked = self.position.checked;
        let has_changed = |shared: &mut Networks| {
            self.networks.iter().any(|id| {
                shared.recent.may_have_changed(*id, checked)
                    && log.may_have_changed(Scope::Network(*id), checked)
            })
        };
        if checked == 0 {
            return false;
        }
        if log.newest() <= checked {
            return true;
        }
        log.reaches(checked)
            && !cache.networks(state, has_changed)
            && self.networks == network::of_node(state, self.node)
    }

    /// Returns the message that brings the host up to date, or `None` if none is due now.
    pub fn next(&mut self, state: &State, cache: &Cache) -> Option<Down> {
        let with_digest = !self.is_complete && self.position.is_digest_due(state, self.node);
        if self.is_current(state, cache) && !with_digest {
            // The last message may be from a newer state than this one.
            self.position.checked = self.position.checked.max(state.index);
            return None;
        }
        if self.is_complete {
            self.position = Position::at(state.index, state, self.node);
            self.networks = network::of_node(state, self.node);
            return Some(Down::Networks(networks::of_node(state, self.node)));
        }
        let changes = cache.networks(state, |shared| self.changes(shared));
        changes.map(Down::NetworkChanges)
    }

    /// Builds the next message. Returns `None` while a snapshot must wait for its turn.
    fn changes(&mut self, shared: &mut Networks) -> Option<NetworkChanges> {
        let wanted = network::of_node(&shared.state, self.node);
        let digest = |shared: &mut Networks| {
            let network_digest = |id: &NetworkId| shared.encoded.get(&shared.state, *id).digest;
            wanted.iter().map(network_digest).fold(0, u64::wrapping_add)
        };
        let mut position = self.position;
        if !position.can_continue(&shared.state) {
            // The change log does not reach back to the host, as after a restart. A host whose
            // digest matches needs nothing. Any other gets a snapshot.
            let host_digest = self.digest.take();
            let has_same_digest = host_digest.is_some_and(|reported| reported == digest(shared));
            if has_same_digest && self.networks == wanted {
                position.checked = shared.state.index;
            } else {
                let port_count = |id: &NetworkId| network::port_count(&shared.state, *id) as usize;
                let records = wanted.iter().map(port_count).sum();
                if !shared.admits(records) {
                    return None;
                }
                position.revision = 0;
                self.networks.clear();
            }
        }
        let with_digest = position.is_digest_due(&shared.state, self.node);
        let digest = with_digest.then(|| digest(shared));
        let Networks {
            state,
            encoded,
            recent,
            ..
        } = shared;
        let change = |id: &NetworkId, replaces, records| NetworkChange {
            network: id.0,
            replaces,
            records,
        };
        // A network that the host no longer needs is emptied, and a new one is sent whole.
        let removed = self.networks.difference(&wanted);
        let mut networks: Vec<_> = removed.map(|id| change(id, true, Vec::new())).collect();
        for id in &wanted {
            if !self.networks.contains(id) {
                networks.push(change(id, true, encoded.get(state, *id).all()));
                continue;
            }
            if !recent.may_have_changed(*id, position.checked) {
                continue;
            }
            let items = state
                .derived
                .changes
                .items(Scope::Network(*id), position.checked);
            let items = BTreeSet::from_iter(items);
            if !items.is_empty() {
                let network = encoded.get(state, *id);
                let records = items.into_iter().map(|item| network.record(item));
                networks.push(change(id, false, records.collect()));
            }
        }
        self.networks = wanted;
        self.digest = None;
        self.position = Position::at(state.index, state, self.node);
        Some(NetworkChanges {
            since: position.revision,
            revision: state.index,
            networks,
            digest,
        })
    }
}

#[cfg(test)]
mod test;
