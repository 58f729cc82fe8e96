//! Overlay addresses and keys of hosts: where to send packets between guests, and how to
//! authenticate their sender. Each belongs to the first host that claimed it, until that host
//! claims others, is removed or is reinstalled. So a host can neither attract another's traffic nor
//! impersonate it.

use nube_types::NodeId;

use crate::cluster::event;
use crate::cluster::node::{Node, NodeFacts};
use crate::network::network;
use crate::reason::Reason;
use crate::state::State;

/// An overlay address or key, which must be unique among hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    Address(u32),
    /// A public key, in use or announced.
    Key([u8; 32]),
}

pub(crate) fn claims(facts: &NodeFacts) -> impl Iterator<Item = Claim> {
    let address = facts.overlay_address.map(Claim::Address);
    // A host may report its current key as the next one.
    let next = facts.overlay_key_next;
    let next = next.filter(|next| facts.overlay_key != Some(*next));
    let keys = [facts.overlay_key, next].into_iter().flatten();
    address.into_iter().chain(keys.map(Claim::Key))
}

/// Returns another host that already has some of what this one claims.
pub fn holder<'a>(state: &'a State, facts: &NodeFacts) -> Option<&'a Node> {
    let held = claims(facts).filter_map(|claim| state.derived.overlay.get(&claim));
    let mut others = held.filter(|holder| **holder != facts.id);
    others.next().and_then(|holder| state.nodes.get(holder))
}

/// The facts without overlay address and keys, which disconnects the host from the overlay.
pub(crate) fn without(facts: NodeFacts) -> NodeFacts {
    NodeFacts {
        overlay_address: None,
        overlay_key: None,
        overlay_key_next: None,
        ..facts
    }
}

/// Updates the claims and notifies other hosts. Call it before a host's facts change.
pub(crate) fn settle(state: &mut State, before: &NodeFacts, after: &NodeFacts) {
    let old: Vec<Claim> = claims(before).collect();
    let new: Vec<Claim> = claims(after).collect();
    if old == new {
        return;
    }
    for claim in old {
        state.derived.overlay.remove(&claim);
    }
    for claim in new {
        state.derived.overlay.insert(claim, after.id);
    }
    network::touch_host(state, after.id);
}

/// Records an event, because an operator must resolve conflicting claims.
pub(crate) fn note_conflict(state: &mut State, reported: &NodeFacts, accepted: &NodeFacts) {
    if reported.overlay_address == accepted.overlay_address {
        return;
    }
    if let Some(holder) = holder(state, reported) {
        let holder = &holder.facts.name.to_string();
        let detail = Reason::OverlayConflict { holder };
        event::note_node(
            state,
            reported.id.to_string(),
            reported.name.to_string(),
            detail,
        );
    }
}

pub(crate) fn rebuild(state: &State) -> imbl::OrdMap<Claim, NodeId> {
    let nodes = state.nodes.iter();
    nodes
        .flat_map(|node| claims(&node.facts).map(move |claim| (claim, node.facts.id)))
        .collect()
}
