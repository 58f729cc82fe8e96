//! Commands about networks, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::net::Ipv4Prefix;
use nube_types::{Name, NetworkId, ProjectId};

use crate::event::Note;
use crate::{Kind, Network, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateNetwork {
    /// Owner.
    #[n(0)]
    pub project: ProjectId,
    /// Drawn by the proposer.
    #[n(1)]
    pub id: NetworkId,
    /// Unique in the project.
    #[n(2)]
    pub name: Name,
    /// Of the first subnet.
    #[n(3)]
    pub range: Ipv4Prefix,
    /// Without an internet gateway.
    #[n(4)]
    pub isolated: bool,
}

pub(crate) fn note_create(_: &State, c: &CreateNetwork) -> Note {
    Note::new("network.create", Kind::Network, c.id, &c.name)
        .of(c.project)
        .saying(c.range.to_string())
}

pub(crate) fn note_gateway(
    state: &State,
    project: ProjectId,
    id: NetworkId,
    attached: bool,
) -> Note {
    Note::about::<Network>("network.gateway", state, &id)
        .of(project)
        .saying(if attached { "attached" } else { "detached" })
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: NetworkId) -> Note {
    Note::about::<Network>("network.delete", state, &id).of(project)
}
