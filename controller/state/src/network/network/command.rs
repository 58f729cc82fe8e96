//! Commands about networks, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::net::Ipv4Prefix;
use nube_types::{Name, NetworkId, ProjectId};

use crate::cluster::event::Note;
use crate::{Kind, Network, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateNetwork {
    #[n(0)]
    pub project: ProjectId,
    /// The proposer generates the id.
    #[n(1)]
    pub id: NetworkId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
    /// The range of the first subnet.
    #[n(3)]
    pub range: Ipv4Prefix,
    /// Without an internet gateway.
    #[n(4)]
    pub isolated: bool,
    /// See [`Network::without_subnet`].
    #[cbor(n(5), skip_if = "std::ops::Not::not")]
    pub without_subnet: bool,
    /// See [`Network::restrict_dns`].
    #[cbor(n(6), skip_if = "std::ops::Not::not")]
    pub restrict_dns: bool,
}

pub(crate) fn note_create(_: &State, command: &CreateNetwork) -> Note {
    Note::new("network.create", Kind::Network, command.id, &command.name)
        .in_project(command.project)
        .detail(command.range.to_string())
}

pub(crate) fn note_gateway(
    state: &State,
    project: ProjectId,
    id: NetworkId,
    attached: bool,
) -> Note {
    Note::about::<Network>("network.gateway", state, &id)
        .in_project(project)
        .detail(if attached { "attached" } else { "detached" })
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: NetworkId) -> Note {
    Note::about::<Network>("network.delete", state, &id).in_project(project)
}
