//! Commands about nodes, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{Labels, NodeId, TimestampMs};

use crate::cluster::event::Note;
use crate::{Node, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SetNodeLabels {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub set: Labels,
    /// Keys to remove.
    #[n(2)]
    pub remove: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SetNodeReachable {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub reachable: bool,
    /// The time of the last heartbeat.
    #[n(2)]
    pub last_seen: TimestampMs,
}

pub(crate) fn note_drained(state: &State, id: NodeId, drained: bool) -> Note {
    let action = if drained {
        "node.drain"
    } else {
        "node.uncordon"
    };
    Note::about::<Node>(action, state, &id)
}

pub(crate) fn note_labels(state: &State, command: &SetNodeLabels) -> Note {
    let set = command
        .set
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let removed = command.remove.iter().map(|key| format!("{key}-"));
    let detail = set.chain(removed).collect::<Vec<_>>().join(" ");
    Note::about::<Node>("node.label", state, &command.node).detail(detail)
}

pub(crate) fn set_impairment(
    state: &mut State,
    node: NodeId,
    impairment: Option<String>,
) -> Result<crate::Outcome, crate::Refusal> {
    let mut host = crate::resource::get::<super::Node>(state, &node)?.clone();
    host.impairment = impairment.as_deref().map(super::bounded);
    host.revision = state.index;
    state.nodes.put(host);
    state.placement_revision = state.index;
    Ok(crate::Outcome::Done)
}
