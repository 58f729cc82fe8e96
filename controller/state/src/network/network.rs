//! Networks: the private address spaces of projects. Each project is created with a default
//! network. `allocate` assigns addresses, and `index` holds the derived indexes.
//!
//! Addresses and MACs are assigned in the entry that creates their owner. MACs come from a counter
//! and are never reused.

pub mod acl;
mod allocate;
pub(crate) mod command;
pub mod index;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::limits::{ADDRESS_QUARANTINE_MS, NETWORKS_PER_PROJECT_MAX};
use nube_types::net::Ipv4Prefix;
use nube_types::{
    InstanceId, LoadBalancerId, Name, NetworkId, NodeId, ProjectId, SecurityGroupId, SubnetId,
    TimestampMs,
};

use crate::cluster::operation::{self, moves};
use crate::command::CreateNetwork;
use crate::compute::instance::Instance;
use crate::identity::project::{self, ProjectUse};
use crate::network::{gateway, route_table, security_group, subnet, uplink};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reference::{self, Deleted};
use crate::resource;
use crate::state::State;
use crate::table::Record;

pub use crate::network::subnet::{SubnetView, subnets};
pub use allocate::upcoming;
pub(crate) use allocate::{Ask, allocate, expire, release, usable, waits_until};
pub use index::Holder;
pub(crate) use index::{touch, touch_group, touch_host, touch_port, touch_targets};

/// The name of a project's first network and of a network's first subnet.
pub const DEFAULT: &str = "default";

/// The id under which elastic addresses are quarantined. No network has it.
pub(crate) const PUBLIC: NetworkId = NetworkId(0);
/// The largest VXLAN network identifier (RFC 7348).
const NUMBER_MAX: u32 = (1 << 24) - 1;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Network {
    #[n(0)]
    pub id: NetworkId,
    #[n(1)]
    pub project: ProjectId,
    /// The number is unique in the cluster, and names devices and namespaces on hosts.
    #[n(2)]
    pub number: u32,
    /// First address of the first subnet.
    #[n(3)]
    pub base: u32,
    #[n(4)]
    pub prefix_length: u8,
    /// Where the next search for a free address starts.
    #[n(5)]
    pub next_offset: u32,
    /// The name is unique in the project. The default network has `None`.
    #[n(6)]
    pub name: Option<Name>,
    /// It has no internet gateway.
    #[n(7)]
    pub isolated: bool,
    /// 0 for the default network.
    #[n(8)]
    pub created_at: TimestampMs,
    /// Log index of the last change; 0 for an unchanged default network.
    #[n(9)]
    pub revision: u64,
    /// It has no first subnet. `base` and `prefix_length` are the range that contains its subnets.
    #[cbor(n(10), skip_if = "std::ops::Not::not")]
    pub without_subnet: bool,
    /// The first subnet's [`crate::Subnet::public_addresses`].
    #[cbor(n(11), skip_if = "std::ops::Not::not")]
    pub public_addresses: bool,
    /// The first subnet's [`crate::Subnet::public_ipv6`].
    #[cbor(n(12), skip_if = "std::ops::Not::not")]
    pub public_ipv6: bool,
    /// The first subnet's zone. Only an external network has one.
    #[n(13)]
    pub zone: Option<Name>,
    /// `None` until it is changed.
    #[n(14)]
    pub acl: Option<acl::Acl>,
    /// Outside names are resolved only for instances that may reach the internet.
    #[cbor(n(15), skip_if = "std::ops::Not::not")]
    pub restrict_dns: bool,
}

impl Record for Network {
    type Key = NetworkId;
    fn key(&self) -> NetworkId {
        self.id
    }
    /// The default network is deleted with its project.
    fn takes(&self) -> Option<ProjectUse> {
        (!self.is_default()).then(ProjectUse::default)
    }
}

impl crate::Resource for Network {
    const KIND: Kind = Kind::Network;
    fn project(&self) -> Option<ProjectId> {
        Some(self.project)
    }
    fn name(&self) -> &str {
        self.name()
    }
    fn revision(&self) -> u64 {
        self.revision
    }
    fn by_name<'a>(state: &'a State, owner: Option<ProjectId>, name: &str) -> Option<&'a Self> {
        by_name(state, owner?, name)
    }
}

impl Network {
    pub fn name(&self) -> &str {
        self.name.as_ref().map_or(DEFAULT, Name::as_str)
    }

    pub fn range(&self) -> Ipv4Prefix {
        Ipv4Prefix::around(Ipv4Addr::from(self.base), self.prefix_length)
    }

    pub fn is_default(&self) -> bool {
        self.name.is_none()
    }
}

/// An address in quarantine before it is reused.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReleasedAddress {
    #[n(0)]
    pub network: NetworkId,
    #[n(1)]
    pub address: u32,
    #[n(2)]
    pub released_at: TimestampMs,
}

impl Record for ReleasedAddress {
    type Key = (NetworkId, u32);
    fn key(&self) -> (NetworkId, u32) {
        (self.network, self.address)
    }
}

impl ReleasedAddress {
    /// Returns whether it is still in quarantine: caches and leases may refer to its last owner.
    pub(crate) fn waits(&self, now: TimestampMs) -> bool {
        now.since_ms(self.released_at) < ADDRESS_QUARANTINE_MS
    }
}

pub(crate) fn default_network(id: NetworkId, project: ProjectId, number: u32) -> Network {
    Network {
        id,
        project,
        number,
        base: u32::from(Ipv4Addr::new(10, 0, 0, 0)),
        prefix_length: 16,
        next_offset: 0,
        name: None,
        isolated: false,
        created_at: TimestampMs(0),
        revision: 0,
        without_subnet: false,
        public_addresses: false,
        public_ipv6: false,
        zone: None,
        acl: None,
        restrict_dns: false,
    }
}

/// Returns a project's networks in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Network> {
    let keys = (project, NetworkId(0))..=(project, NetworkId(u64::MAX));
    let ids = state.derived.network.networks.range(keys);
    ids.filter_map(|(_, id)| state.networks.get(id))
}

/// Returns the network for launches that specify none.
pub fn default_of(state: &State, project: ProjectId) -> Option<&Network> {
    of_project(state, project).find(|network| network.is_default())
}

pub fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a Network> {
    of_project(state, project).find(|network| network.name() == name)
}

/// Returns the project's network. Another project's network is not found.
pub(crate) fn find(state: &State, project: ProjectId, id: NetworkId) -> Result<&Network, Refusal> {
    resource::owned(state, project, &id)
}

/// Returns the holders of a network's addresses, in address order.
pub fn holders(state: &State, id: NetworkId) -> impl Iterator<Item = (Ipv4Addr, Holder)> {
    let keys = (id, 0)..=(id, u32::MAX);
    let held = state.derived.addresses.range(keys);
    held.map(|((_, address), holder)| (Ipv4Addr::from(*address), *holder))
}

/// Returns the instances with a port in the network, in address order.
pub fn instances(state: &State, id: NetworkId) -> impl Iterator<Item = &Instance> {
    holders(state, id).filter_map(|(_, holder)| match holder {
        Holder::Instance(id) => state.instances.get(&id),
        Holder::LoadBalancer(_) => None,
    })
}

/// Returns the networks and targets of moves that have begun. A target prepares its tunnels and
/// rules before the guest arrives.
pub fn incoming(state: &State) -> impl Iterator<Item = (NetworkId, NodeId)> {
    moves::under_way(state).filter_map(|(id, to)| Some((state.instances.get(&id)?.network, to)))
}

/// Returns the networks and sources of moves that have begun. A source stays a WireGuard peer until
/// its move ends, because hosts remove a peer before they write the rules that the guest waits for.
pub fn outgoing(state: &State) -> impl Iterator<Item = (NetworkId, NodeId)> {
    let begun = operation::running(state).filter(|running| moves::target(running).is_some());
    begun.filter_map(|running| {
        let instance = state.instances.get(&running.instance()?)?;
        Some((instance.network, running.as_move()?.from))
    })
}

/// Returns the networks that a host must know.
pub fn of_node(state: &State, node: NodeId) -> BTreeSet<NetworkId> {
    let keys = (node, NetworkId(0))..=(node, NetworkId(u64::MAX));
    let placed = state.derived.network.host_networks.range(keys);
    let incoming = incoming(state).filter(|(_, to)| *to == node);
    placed
        .map(|(_, network)| *network)
        .chain(incoming.map(|(network, _)| network))
        .chain(uplink::entering_at(state, node))
        .collect()
}

/// Returns the hosts that must know a network. A host may appear twice.
pub fn hosts(state: &State, id: NetworkId) -> impl Iterator<Item = NodeId> {
    let keys = (id, NodeId(0))..=(id, NodeId(u64::MAX));
    let placed = state.derived.network.port_hosts.range(keys);
    let incoming = incoming(state).filter(move |(network, _)| *network == id);
    placed
        .map(|((_, node), _)| *node)
        .chain(incoming.map(|(_, node)| node))
        .chain(uplink::edges(state, id))
}

/// Returns whether all hosts of the network can [serve the uplink](Ability::ServesUplink).
pub(crate) fn serves_uplink(state: &State, id: NetworkId) -> bool {
    hosts(state, id)
        .filter_map(|node| state.nodes.get(&node))
        .all(|host| host.can(Ability::ServesUplink))
}

/// Refuses a setting of this resource that an older agent in the network would ignore.
pub(crate) fn require_network_options(
    state: &State,
    id: NetworkId,
    kind: Kind,
    name: &Name,
) -> Result<(), Refusal> {
    let mut hosts = hosts(state, id).filter_map(|node| state.nodes.get(&node));
    if hosts.all(|host| host.trust.gone || host.can(Ability::ServesNetworkOptions)) {
        return Ok(());
    }
    let why = "shares its network with a host whose agent is older than 0.4.0; ask the operator";
    Err(Refusal::conflict(kind, name, why))
}

/// Returns the security groups of the network's ports, in id order.
pub fn groups(state: &State, id: NetworkId) -> impl Iterator<Item = SecurityGroupId> {
    let keys = (id, SecurityGroupId(0))..=(id, SecurityGroupId(u64::MAX));
    let groups = state.derived.network.network_groups.range(keys);
    groups.map(|(_, group)| *group)
}

/// Returns the load balancers in the network, in id order.
pub(crate) fn load_balancers(
    state: &State,
    id: NetworkId,
) -> impl Iterator<Item = LoadBalancerId> + '_ {
    let keys = (id, LoadBalancerId(0))..=(id, LoadBalancerId(u64::MAX));
    let ids = state.derived.network.network_balancers.range(keys);
    ids.map(|(_, id)| *id)
}

pub fn port_count(state: &State, id: NetworkId) -> u32 {
    let ports = state.derived.network.ports.get(&id);
    ports.copied().unwrap_or_default()
}

/// Describes the holder of an address for error messages.
pub(crate) fn holder_text(state: &State, holder: Holder) -> String {
    let instance = |id: InstanceId| {
        state
            .instances
            .get(&id)
            .map(|instance| instance.name.to_string())
    };
    match holder {
        Holder::Instance(id) => {
            let name = instance(id).unwrap_or_else(|| id.to_string());
            format!("instance `{name}`")
        }
        Holder::LoadBalancer(id) => {
            let name = state
                .load_balancers
                .get(&id)
                .map(|balancer| balancer.name.to_string());
            format!("load balancer `{}`", name.unwrap_or_else(|| id.to_string()))
        }
    }
}

pub(crate) fn put(state: &mut State, network: Network) {
    state.derived.network.note_network(&network);
    state.networks.put(network);
}

/// Returns whether these digits are unused. A network shares its own with its first subnet, its
/// gateway and its main route table.
pub(crate) fn id_is_free(state: &State, digits: u64) -> bool {
    digits != PUBLIC.0
        && state.networks.get(&NetworkId(digits)).is_none()
        && state.subnets.get(&SubnetId(digits)).is_none()
        && !gateway::has_digits(state, digits)
        && !route_table::has_digits(state, digits)
}

pub(crate) fn create(state: &mut State, command: &CreateNetwork) -> Result<Outcome, Refusal> {
    project::find(state, command.project)?;
    subnet::check_range(command.range)?;
    create_with_any_range(state, command)
}

pub(crate) fn create_with_any_range(
    state: &mut State,
    command: &CreateNetwork,
) -> Result<Outcome, Refusal> {
    resource::check_name(of_project(state, command.project), &command.name)?;
    if command.without_subnet && !command.isolated {
        let rule = "required without a subnet; attach a gateway and add a route afterwards";
        return Err(Refusal::invalid("isolated", rule));
    }
    // A network without a subnet also gets a security group whose id has the same number.
    let is_group_id_taken =
        command.without_subnet && security_group::has_digits(state, command.id.0);
    if !id_is_free(state, command.id.0) || is_group_id_taken {
        return Err(Refusal::IdTaken(command.id.to_string()));
    }
    resource::check_room(
        "networks",
        of_project(state, command.project).count(),
        NETWORKS_PER_PROJECT_MAX,
    )?;
    let number = take_number(state)?;
    let network = Network {
        id: command.id,
        project: command.project,
        number,
        base: command.range.address().to_bits(),
        prefix_length: command.range.length(),
        next_offset: 0,
        name: Some(command.name.clone()),
        isolated: command.isolated,
        created_at: state.time,
        revision: state.index,
        without_subnet: command.without_subnet,
        public_addresses: false,
        public_ipv6: false,
        zone: None,
        acl: None,
        restrict_dns: command.restrict_dns,
    };
    if network.without_subnet {
        security_group::create_for_network(state, &network);
    }
    put(state, network);
    Ok(Outcome::Network(command.id))
}

/// Returns a VXLAN identifier that was never used.
pub(crate) fn take_number(state: &mut State) -> Result<u32, Refusal> {
    let created_count = state.network_number_max as usize;
    resource::check_room("networks ever made", created_count, NUMBER_MAX as usize)?;
    state.network_number_max += 1;
    Ok(state.network_number_max)
}

pub(crate) fn set_gateway(
    state: &mut State,
    project: ProjectId,
    id: NetworkId,
    attached: bool,
) -> Result<Outcome, Refusal> {
    let network = find(state, project, id)?.clone();
    let is_attached = !network.isolated;
    if is_attached != attached {
        gateway::follow(state, &network, attached);
        set_isolated(state, network, !attached);
    }
    Ok(Outcome::Network(id))
}

pub(crate) fn set_isolated(state: &mut State, mut network: Network, isolated: bool) {
    network.isolated = isolated;
    network.revision = state.index;
    touch(state, network.id);
    put(state, network);
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: NetworkId,
) -> Result<Outcome, Refusal> {
    let network = find(state, project, id)?.clone();
    let Some(name) = network.name.clone() else {
        return Err(Refusal::Invalid {
            field: "network".to_owned(),
            rule: "the default network stays as long as its project".to_owned(),
        });
    };
    reference::check_unused(state, Deleted::new(Kind::Network, id.0, project, &name))?;
    forget(state, project, id);
    Ok(Outcome::Done)
}

/// Removes a network with its subnets, gateway, route tables, security groups and labels.
pub(crate) fn forget(state: &mut State, project: ProjectId, id: NetworkId) {
    if let Some(network) = state.networks.get(&id).cloned() {
        uplink::external::forget_network(state, id);
        gateway::forget_network(state, &network);
        route_table::forget_network(state, &network);
        security_group::forget_network(state, &network);
    }
    let subnets: Vec<SubnetId> = subnet::further(state, id).map(|subnet| subnet.id).collect();
    for subnet in subnets {
        state.derived.network.subnets.remove(&(id, subnet));
        state.subnets.remove(&subnet);
        crate::label::forget(state, Kind::Subnet, subnet.0);
    }
    state.derived.network.networks.remove(&(project, id));
    state.networks.remove(&id);
    crate::label::forget(state, Kind::Network, id.0);
    crate::label::forget(state, Kind::NetworkAcl, id.0);
    crate::label::forget(state, Kind::Subnet, subnet::first_id(id).0);
}

/// Returns a locally administered MAC from a number that is never used twice.
pub fn mac(number: u64) -> [u8; 6] {
    let bytes = number.to_be_bytes();
    [0x02, bytes[3], bytes[4], bytes[5], bytes[6], bytes[7]]
}
