//! Subnets: address ranges in a network.
//!
//! A network's first subnet is part of the network's record, shares its id digits and is deleted
//! with it. Additional subnets have their own records. A network can also have only those.

use std::net::Ipv4Addr;

use minicbor::{Decode, Encode};
use nube_types::limits::{
    SUBNET_PREFIX_LENGTH_MAX, SUBNET_PREFIX_LENGTH_MIN, SUBNETS_PER_NETWORK_MAX,
};
use nube_types::net::Ipv4Prefix;
use nube_types::{Name, NetworkId, ProjectId, SubnetId, TimestampMs};

use crate::cluster::event::Note;
use crate::identity::project::ProjectUse;
use crate::network::network::index::Holder;
use crate::network::network::{self, Network};
use crate::network::uplink::{self, external};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reference::{self, Deleted, OnDelete, Reference};
use crate::resource;
use crate::resource::{name_of, owned_resource};
use crate::state::State;

/// An additional subnet of a network.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Subnet {
    #[n(0)]
    pub id: SubnetId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub network: NetworkId,
    /// The name is unique in the network.
    #[n(3)]
    pub name: Name,
    /// The range overlaps no other subnet of the network.
    #[n(4)]
    pub range: Ipv4Prefix,
    /// Where the next search for a free address starts.
    #[n(5)]
    pub next_offset: u32,
    #[n(6)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(7)]
    pub revision: u64,
    /// The proposer of a launch in it chooses hosts of this zone.
    #[n(8)]
    pub zone: Option<Name>,
    /// Instances get an ephemeral address unless their launch says otherwise.
    #[cbor(n(9), skip_if = "std::ops::Not::not")]
    pub public_addresses: bool,
    /// New instances get a global IPv6 address.
    #[cbor(n(10), skip_if = "std::ops::Not::not")]
    pub public_ipv6: bool,
}

owned_resource!(Subnet, SubnetId, takes: takes, refers: references);

fn references(subnet: &Subnet) -> Vec<Reference> {
    vec![OnDelete::Blocks.reference_to(Kind::Network, subnet.network.0)]
}

/// A subnet uses no quota, and its network already prevents the project's deletion.
fn takes(_: &Subnet) -> Option<ProjectUse> {
    None
}

/// The API's view of a subnet, whether first or additional.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubnetView {
    pub id: SubnetId,
    /// The name is unique in the network.
    pub name: String,
    pub range: Ipv4Prefix,
    /// Every host responds on this address.
    pub gateway: Ipv4Addr,
    pub created_at: TimestampMs,
    /// Log index of the last change.
    pub revision: u64,
    pub zone: Option<Name>,
    pub public_addresses: bool,
    pub public_ipv6: bool,
}

pub fn first_id(network: NetworkId) -> SubnetId {
    SubnetId(network.0)
}

/// Returns a network's subnets in order of creation.
pub fn subnets(state: &State, network: NetworkId) -> Vec<SubnetView> {
    let Some(network) = state.networks.get(&network) else {
        return Vec::new();
    };
    let mut further: Vec<_> = further(state, network.id).cloned().collect();
    further.sort_by_key(|subnet| (subnet.created_at, subnet.id));
    let subnets = first(network).into_iter().chain(further);
    subnets.map(|subnet| subnet.view()).collect()
}

/// Counts the unallocated addresses, including those in quarantine. It visits every allocated one,
/// so it is not a part of [`SubnetView`], which each launch reads.
pub fn count_free(state: &State, network: NetworkId, range: Ipv4Prefix) -> u32 {
    let sharing = external::siblings(state, network).chain([network]);
    let held = sharing.flat_map(|id| holders(state, id, range)).count();
    network::usable(range).saturating_sub(u32::try_from(held).unwrap_or(u32::MAX))
}

impl Subnet {
    pub fn view(&self) -> SubnetView {
        SubnetView {
            id: self.id,
            name: self.name.to_string(),
            range: self.range,
            gateway: gateway(self.range),
            created_at: self.created_at,
            revision: self.revision,
            zone: self.zone.clone(),
            public_addresses: self.public_addresses,
            public_ipv6: self.public_ipv6,
        }
    }
}

/// Returns the address of a range on which every host responds.
pub fn gateway(range: Ipv4Prefix) -> Ipv4Addr {
    Ipv4Addr::from_bits(range.address().to_bits().saturating_add(1))
}

/// Returns the first subnet, as if it had a record.
fn first(network: &Network) -> Option<Subnet> {
    (!network.without_subnet).then(|| Subnet {
        id: first_id(network.id),
        project: network.project,
        network: network.id,
        name: Name::new(network::DEFAULT).expect("a host name"),
        range: network.range(),
        next_offset: network.next_offset,
        created_at: network.created_at,
        revision: network.revision,
        zone: network.zone.clone(),
        public_addresses: network.public_addresses,
        public_ipv6: network.public_ipv6,
    })
}

/// Returns the subnet that an address of a network lies in.
pub fn around(state: &State, network: &Network, address: u32) -> Option<Subnet> {
    let has_address = |subnet: &Subnet| subnet.range.has(Ipv4Addr::from_bits(address));
    let additional = || {
        further(state, network.id)
            .find(|subnet| has_address(subnet))
            .cloned()
    };
    first(network).filter(has_address).or_else(additional)
}

/// Returns whether the subnet of this address has a route to the network's gateway.
pub fn has_internet(state: &State, network: NetworkId, address: u32) -> bool {
    state.networks.get(&network).is_some_and(|network| {
        let subnet = around(state, network, address);
        subnet.is_some_and(|subnet| {
            crate::network::route_table::of_subnet(state, network, subnet.id).has_internet(state)
        })
    })
}

pub(crate) fn may_give_public_addresses(state: &State, id: NetworkId) -> bool {
    let network = state.networks.get(&id);
    network.is_some_and(|network| network.public_addresses)
        || further(state, id).any(|subnet| subnet.public_addresses)
}

/// Returns the subnet's network. Another project's subnet is not found.
pub(crate) fn network_of(
    state: &State,
    project: ProjectId,
    id: SubnetId,
) -> Result<&Network, Refusal> {
    match network::find(state, project, NetworkId(id.0)) {
        Ok(network) if !network.without_subnet => Ok(network),
        _ => {
            let subnet: &Subnet = resource::owned(state, project, &id)?;
            network::find(state, project, subnet.network)
        }
    }
}

pub(crate) fn set_public_addresses(
    state: &mut State,
    project: ProjectId,
    id: SubnetId,
    on: bool,
) -> Result<Outcome, Refusal> {
    let network = network_of(state, project, id)?.id;
    let index = state.index;
    let change = |subnet: &mut Subnet| {
        subnet.public_addresses = on;
        subnet.revision = index;
    };
    if !state.subnets.update(&id, change) {
        // The first subnet is part of the network's record.
        let change = |network: &mut Network| {
            network.public_addresses = on;
            network.revision = index;
        };
        state.networks.update(&network, change);
    }
    Ok(Outcome::Subnet(id))
}

pub(crate) fn set_public_ipv6(
    state: &mut State,
    project: ProjectId,
    id: SubnetId,
    on: bool,
) -> Result<Outcome, Refusal> {
    let network = network_of(state, project, id)?.id;
    let index = state.index;
    if on && uplink::current(state).prefixes.is_empty() {
        let why =
            "gets no public IPv6 until the operator adds a prefix with `cloudctl uplink add-ipv6`";
        return Err(Refusal::blocked(Kind::Subnet, id, why));
    }
    let change = |subnet: &mut Subnet| {
        subnet.public_ipv6 = on;
        subnet.revision = index;
    };
    if !state.subnets.update(&id, change) {
        // The first subnet is part of the network's record.
        let change = |network: &mut Network| {
            network.public_ipv6 = on;
            network.revision = index;
        };
        state.networks.update(&network, change);
    }
    Ok(Outcome::Subnet(id))
}

/// Returns a network's additional subnets in id order.
pub(crate) fn further(state: &State, network: NetworkId) -> impl Iterator<Item = &Subnet> {
    let keys = (network, SubnetId(0))..=(network, SubnetId(u64::MAX));
    let ids = state.derived.network.subnets.range(keys);
    ids.filter_map(|(_, id)| state.subnets.get(id))
}

/// Returns the holders of the allocated addresses of a range.
fn holders(state: &State, network: NetworkId, range: Ipv4Prefix) -> impl Iterator<Item = &Holder> {
    let first = range.address().to_bits();
    let last = range.last().to_bits();
    let held = state
        .derived
        .addresses
        .range((network, first)..=(network, last));
    held.map(|(_, holder)| holder)
}

fn invalid(field: &str, rule: impl Into<String>) -> Refusal {
    Refusal::Invalid {
        field: field.to_owned(),
        rule: rule.into(),
    }
}

/// Checks that a range is private, has an allowed length and has no host bits set. Decoding does
/// not guarantee any of these.
pub(crate) fn check_range(range: Ipv4Prefix) -> Result<(), Refusal> {
    let min = SUBNET_PREFIX_LENGTH_MIN;
    let max = SUBNET_PREFIX_LENGTH_MAX;
    if !(min..=max).contains(&range.length()) {
        let rule = format!(
            "/{} is not a length of a subnet: /{min} to /{max}",
            range.length()
        );
        return Err(invalid("cidr", rule));
    }
    if Ipv4Prefix::exact(range.address(), range.length()) != Some(range) {
        return Err(invalid("cidr", format!("{range} has host bits set")));
    }
    let private = [
        (Ipv4Addr::new(10, 0, 0, 0), 8),
        (Ipv4Addr::new(172, 16, 0, 0), 12),
        (Ipv4Addr::new(192, 168, 0, 0), 16),
    ];
    let private = private.map(|(address, length)| Ipv4Prefix::around(address, length));
    if !private.iter().any(|private| private.contains(range)) {
        let rule = format!(
            "{range} is not private: choose from 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16"
        );
        return Err(invalid("cidr", rule));
    }
    Ok(())
}

pub(crate) fn create(state: &mut State, command: &CreateSubnet) -> Result<Outcome, Refusal> {
    let network = network::find(state, command.project, command.network)?;
    external::refuse(state, network.id, "further subnets")?;
    check_range(command.range)?;
    if network.without_subnet && !network.range().contains(command.range) {
        let range = command.range;
        let whole = network.range();
        return Err(invalid(
            "cidr",
            format!("{range} is not in the network's range {whole}"),
        ));
    }
    let name = command.name.clone();
    let existing = subnets(state, network.id);
    if existing.iter().any(|subnet| subnet.name == name.as_str()) {
        let kind = Kind::Subnet;
        return Err(Refusal::NameTaken { kind, name });
    }
    if let Some(other) = existing
        .iter()
        .find(|subnet| subnet.range.overlaps(command.range))
    {
        let range = command.range;
        let other_range = other.range;
        let rule = format!("{range} overlaps subnet `{}` ({other_range})", other.name);
        return Err(invalid("cidr", rule));
    }
    resource::check_room(
        "subnets of a network",
        existing.len(),
        SUBNETS_PER_NETWORK_MAX,
    )?;
    if !network::id_is_free(state, command.id.0) {
        return Err(Refusal::IdTaken(command.id.to_string()));
    }
    let subnet = Subnet {
        id: command.id,
        project: command.project,
        network: command.network,
        name,
        range: command.range,
        next_offset: 0,
        created_at: state.time,
        revision: state.index,
        zone: command.zone.clone(),
        public_addresses: command.public_addresses,
        public_ipv6: false,
    };
    state.derived.network.note_subnet(&subnet);
    state.subnets.put(subnet);
    network::touch(state, command.network);
    Ok(Outcome::Subnet(command.id))
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: SubnetId,
) -> Result<Outcome, Refusal> {
    let is_first = |network: &Network| network.project == project && !network.without_subnet;
    if state.networks.get(&NetworkId(id.0)).is_some_and(is_first) {
        let rule = "a network's first subnet goes with its network";
        return Err(invalid("subnet", rule));
    }
    let subnet = resource::owned::<Subnet>(state, project, &id)?.clone();
    reference::check_unused(
        state,
        Deleted::new(Kind::Subnet, id.0, project, &subnet.name),
    )?;
    // Ports record their address, and not their subnet.
    let name = |holder: &Holder| match holder {
        Holder::Instance(id) => resource::name_of::<crate::Instance>(state, id).to_owned(),
        Holder::LoadBalancer(id) => resource::name_of::<crate::LoadBalancer>(state, id).to_owned(),
    };
    let names: Vec<String> = holders(state, subnet.network, subnet.range)
        .map(name)
        .collect();
    if !names.is_empty() {
        return Err(reference::not_empty(
            Kind::Subnet,
            subnet.name,
            "ports",
            names,
        ));
    }
    let key = (subnet.network, id);
    state.derived.network.subnets.remove(&key);
    state.subnets.remove(&id);
    crate::network::route_table::forget_subnet(state, project, id);
    crate::label::forget(state, Kind::Subnet, id.0);
    network::touch(state, subnet.network);
    Ok(Outcome::Done)
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateSubnet {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub network: NetworkId,
    /// The proposer generates the id.
    #[n(2)]
    pub id: SubnetId,
    /// The name is unique in the network.
    #[n(3)]
    pub name: Name,
    #[n(4)]
    pub range: Ipv4Prefix,
    #[n(5)]
    pub zone: Option<Name>,
    #[cbor(n(6), skip_if = "std::ops::Not::not")]
    pub public_addresses: bool,
}

pub(crate) fn note_create(state: &State, command: &CreateSubnet) -> Note {
    let network = name_of::<Network>(state, &command.network);
    Note::new("subnet.create", Kind::Subnet, command.id, &command.name)
        .in_project(command.project)
        .detail(format!("{} in {network}", command.range))
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: SubnetId) -> Note {
    Note::about::<Subnet>("subnet.delete", state, &id).in_project(project)
}

pub(crate) fn note_public_addresses(
    state: &State,
    project: ProjectId,
    id: SubnetId,
    on: bool,
) -> Note {
    let note = Note::about::<Subnet>("subnet.public_addresses", state, &id);
    note.in_project(project)
        .detail(if on { "on" } else { "off" })
}

pub(crate) fn note_public_ipv6(state: &State, project: ProjectId, id: SubnetId, on: bool) -> Note {
    let note = Note::about::<Subnet>("subnet.public_ipv6", state, &id);
    note.in_project(project)
        .detail(if on { "on" } else { "off" })
}
