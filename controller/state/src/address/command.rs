//! Commands about elastic addresses, and their audit records.

use std::net::Ipv4Addr;

use minicbor::{Decode, Encode};
use nube_types::net::Ipv4Prefix;
use nube_types::{AddressId, InstanceId, Name, ProjectId};

use crate::event::Note;
use crate::resource::name_of;
use crate::{Address, Instance, Kind, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AllocateAddress {
    /// Holder and payer.
    #[n(0)]
    pub project: ProjectId,
    /// Drawn by the proposer.
    #[n(1)]
    pub id: AddressId,
    /// Unique in the project.
    #[n(2)]
    pub name: Name,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct AssociateAddress {
    /// Holder.
    #[n(0)]
    pub project: ProjectId,
    /// Which address.
    #[n(1)]
    pub address: AddressId,
    /// What it shall point at.
    #[n(2)]
    pub instance: InstanceId,
    /// Take it from where it is.
    #[n(3)]
    pub take: bool,
}

pub(crate) fn note_add_pool(_: &State, range: Ipv4Prefix) -> Note {
    Note::new("address_pool.add", Kind::AddressPool, range, range)
}

pub(crate) fn note_remove_pool(_: &State, range: Ipv4Prefix) -> Note {
    Note::new("address_pool.remove", Kind::AddressPool, range, range)
}

pub(crate) fn note_allocate(state: &State, c: &AllocateAddress) -> Note {
    let given = state.addresses.get(&c.id);
    let given = given.map(|given| Ipv4Addr::from(given.address).to_string());
    Note::new("address.allocate", Kind::Address, c.id, &c.name)
        .of(c.project)
        .saying(given.unwrap_or_default())
}

pub(crate) fn note_associate(state: &State, c: &AssociateAddress) -> Note {
    Note::about::<Address>("address.associate", state, &c.address)
        .of(c.project)
        .saying(format!("with {}", name_of::<Instance>(state, &c.instance)))
}

pub(crate) fn note_disassociate(state: &State, project: ProjectId, id: AddressId) -> Note {
    Note::about::<Address>("address.disassociate", state, &id).of(project)
}

pub(crate) fn note_release(state: &State, project: ProjectId, id: AddressId) -> Note {
    Note::about::<Address>("address.release", state, &id).of(project)
}
