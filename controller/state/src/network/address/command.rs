//! Commands about elastic addresses, and their audit records.

use std::net::Ipv4Addr;

use minicbor::{Decode, Encode};
use nube_types::net::Ipv4Prefix;
use nube_types::{AddressId, InstanceId, Name, ProjectId};

use crate::cluster::event::Note;
use crate::resource::name_of;
use crate::{Address, Instance, Kind, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AllocateAddress {
    #[n(0)]
    pub project: ProjectId,
    /// The proposer generates the id.
    #[n(1)]
    pub id: AddressId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct AssociateAddress {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub address: AddressId,
    #[n(2)]
    pub instance: InstanceId,
    /// Move the address if it is already associated with another instance.
    #[n(3)]
    pub take: bool,
}

pub(crate) fn note_add_pool(_: &State, range: Ipv4Prefix) -> Note {
    Note::new("address_pool.add", Kind::AddressPool, range, range)
}

pub(crate) fn note_remove_pool(_: &State, range: Ipv4Prefix) -> Note {
    Note::new("address_pool.remove", Kind::AddressPool, range, range)
}

pub(crate) fn note_allocate(state: &State, command: &AllocateAddress) -> Note {
    let given = state.addresses.get(&command.id);
    let given = given.map(|given| Ipv4Addr::from(given.address).to_string());
    Note::new("address.allocate", Kind::Address, command.id, &command.name)
        .in_project(command.project)
        .detail(given.unwrap_or_default())
}

pub(crate) fn note_associate(state: &State, command: &AssociateAddress) -> Note {
    Note::about::<Address>("address.associate", state, &command.address)
        .in_project(command.project)
        .detail(format!(
            "with {}",
            name_of::<Instance>(state, &command.instance)
        ))
}

pub(crate) fn note_disassociate(state: &State, project: ProjectId, id: AddressId) -> Note {
    Note::about::<Address>("address.disassociate", state, &id).in_project(project)
}

pub(crate) fn note_release(state: &State, project: ProjectId, id: AddressId) -> Note {
    Note::about::<Address>("address.release", state, &id).in_project(project)
}
