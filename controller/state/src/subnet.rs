//! Subnets: address ranges in a network.
//!
//! A network's first subnet is part of the network's record, shares its id digits and is deleted
//! with it. Additional subnets have their own records.

use std::net::Ipv4Addr;

use minicbor::{Decode, Encode};
use nube_types::limits::{
    SUBNET_PREFIX_LENGTH_MAX, SUBNET_PREFIX_LENGTH_MIN, SUBNETS_PER_NETWORK_MAX,
};
use nube_types::net::Ipv4Prefix;
use nube_types::{Name, NetworkId, ProjectId, SubnetId, TimestampMs};

use crate::event::Note;
use crate::network::{self, Network};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::project::ProjectUse;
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
    /// Unique in the network.
    #[n(3)]
    pub name: Name,
    /// Overlaps no other subnet of the network.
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
}

owned_resource!(Subnet, SubnetId, takes: takes);

/// A subnet uses no quota, and its network already prevents the project's deletion.
fn takes(_: &Subnet) -> Option<ProjectUse> {
    None
}

/// The API's view of a subnet, whether first or additional.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubnetView {
    pub id: SubnetId,
    /// Unique in the network.
    pub name: String,
    pub range: Ipv4Prefix,
    /// Every host responds on this address.
    pub gateway: Ipv4Addr,
    /// Unallocated addresses, including those in quarantine.
    pub free: u32,
    pub created_at: TimestampMs,
    /// Log index of the last change.
    pub revision: u64,
}

#[must_use]
pub fn first_id(network: NetworkId) -> SubnetId {
    SubnetId(network.0)
}

/// A network's subnets in order of creation.
#[must_use]
pub fn subnets(state: &State, network: NetworkId) -> Vec<SubnetView> {
    let Some(network) = state.networks.get(&network) else {
        return Vec::new();
    };
    let view = |id, name: &str, range: Ipv4Prefix, created_at, revision| {
        let held = held(state, network.id, range);
        SubnetView {
            id,
            name: name.to_owned(),
            range,
            gateway: Ipv4Addr::from_bits(range.address().to_bits() + 1),
            free: network::usable(range).saturating_sub(held),
            created_at,
            revision,
        }
    };
    let first = view(
        first_id(network.id),
        network::DEFAULT,
        network.range(),
        network.created_at,
        network.revision,
    );
    let mut further: Vec<_> = further(state, network.id)
        .map(|s| view(s.id, s.name.as_str(), s.range, s.created_at, s.revision))
        .collect();
    further.sort_by_key(|subnet| (subnet.created_at, subnet.id));
    std::iter::once(first).chain(further).collect()
}

/// A network's additional subnets in id order.
pub(crate) fn further(state: &State, network: NetworkId) -> impl Iterator<Item = &Subnet> {
    let all = (network, SubnetId(0))..=(network, SubnetId(u64::MAX));
    let ids = state.derived.network.subnets.range(all);
    ids.filter_map(|(_, id)| state.subnets.get(id))
}

/// The number of allocated addresses in a range.
fn held(state: &State, network: NetworkId, range: Ipv4Prefix) -> u32 {
    let (first, last) = (range.address().to_bits(), range.last().to_bits());
    let held = state
        .derived
        .addresses
        .range((network, first)..=(network, last));
    u32::try_from(held.count()).unwrap_or(u32::MAX)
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
    let (min, max) = (SUBNET_PREFIX_LENGTH_MIN, SUBNET_PREFIX_LENGTH_MAX);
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
    check_range(command.range)?;
    let name = command.name.clone();
    let existing = subnets(state, network.id);
    if existing.iter().any(|subnet| subnet.name == name.as_str()) {
        let kind = Kind::Subnet;
        return Err(Refusal::NameTaken { kind, name });
    }
    if let Some(other) = existing.iter().find(|s| s.range.overlaps(command.range)) {
        let (range, other_range) = (command.range, other.range);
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
    let is_first = |network: &Network| network.project == project;
    if state.networks.get(&NetworkId(id.0)).is_some_and(is_first) {
        let rule = "a network's first subnet goes with its network";
        return Err(invalid("subnet", rule));
    }
    let subnet = resource::owned::<Subnet>(state, project, &id)?.clone();
    let uses = |group: &crate::ScalingGroup| group.template.subnet == Some(id);
    crate::scaling_group::check_unused(state, project, (Kind::Subnet, &subnet.name), uses)?;
    let count = held(state, subnet.network, subnet.range).into();
    if count > 0 {
        return Err(Refusal::NotEmpty {
            kind: Kind::Subnet,
            name: subnet.name,
            what: "addresses in use".to_owned(),
            count,
        });
    }
    let key = (subnet.network, id);
    state.derived.network.subnets.remove(&key);
    state.subnets.remove(&id);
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
    /// Generated by the proposer.
    #[n(2)]
    pub id: SubnetId,
    /// Unique in the network.
    #[n(3)]
    pub name: Name,
    #[n(4)]
    pub range: Ipv4Prefix,
}

pub(crate) fn note_create(state: &State, c: &CreateSubnet) -> Note {
    let network = name_of::<Network>(state, &c.network);
    Note::new("subnet.create", Kind::Subnet, c.id, &c.name)
        .of(c.project)
        .detail(format!("{} in {network}", c.range))
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: SubnetId) -> Note {
    Note::about::<Subnet>("subnet.delete", state, &id).of(project)
}
