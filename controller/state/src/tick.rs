//! Replicated time: records heartbeats, and expires whatever has a deadline.

use minicbor::{Decode, Encode};
use nube_types::{NodeId, TimestampMs};

use crate::billing::overrun;
use crate::cluster::{join_token, operation};
use crate::compute::instance;
use crate::compute::room;
use crate::identity::project::closure;
use crate::identity::session;
use crate::network::network;
use crate::storage::{image, volume};
use crate::{Outcome, Refusal, State, request};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Tick {
    /// Nodes' heartbeats, by the leader's clock.
    #[n(0)]
    pub seen: Vec<NodeSeen>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct NodeSeen {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub at: TimestampMs,
}

pub(crate) fn advance(state: &mut State, tick: &Tick) -> Result<Outcome, Refusal> {
    let time = state.time;
    for seen in &tick.seen {
        let at = seen.at.min(time);
        if state
            .nodes
            .get(&seen.node)
            .is_some_and(|node| at > node.last_seen)
        {
            state.nodes.update(&seen.node, |node| node.prove(at));
        }
    }
    overrun::expire(state);
    instance::lifecycle::advance(state);
    room::queue::expire(state);
    room::turn::advance(state);
    operation::advance(state);
    closure::advance(state);
    volume::host::advance(state);
    volume::bound::delete_doomed(state);
    network::expire(state);
    crate::network::published_name::claim::expire(state);
    request::expire(state);
    join_token::expire(state);
    image::expire(state);
    session::expire(state);
    Ok(Outcome::Done)
}
