//! Network indexes, derived from the tables so that no command scans all instances. Also notes
//! the changes that hosts must receive.

use imbl::{OrdMap, OrdSet};
use nube_types::{
    AddressId, ExposedPortId, InstanceId, LoadBalancerId, NatGatewayId, NetworkId, NodeId,
    PrefixListId, ProjectId, SecurityGroupId, SubnetId,
};
use nube_types::{LabId, SegmentId};

use crate::Kind;
use crate::change_log::{Item, Scope};
use crate::compute::instance::Instance;
use crate::network::address::{Address, AddressTarget};
use crate::network::exposed_port::ExposedPort;
use crate::network::load_balancer::{self, LoadBalancer};
use crate::network::nat_gateway::NatGateway;
use crate::network::network::Network;
use crate::network::security_group::{self, Protocol, SecurityGroup};
use crate::network::subnet::Subnet;
use crate::network::uplink::{self, Entry};
use crate::state::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    Instance(InstanceId),
    LoadBalancer(LoadBalancerId),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkIndex {
    /// Networks by owner.
    pub networks: OrdSet<(ProjectId, NetworkId)>,
    /// Subnets other than the first, by network.
    pub subnets: OrdSet<(NetworkId, SubnetId)>,
    /// The number of instance ports in each network.
    pub ports: OrdMap<NetworkId, u32>,
    /// The number of instance ports in each network on each host.
    pub port_hosts: OrdMap<(NetworkId, NodeId), u32>,
    /// The keys of `port_hosts`, by host.
    pub host_networks: OrdSet<(NodeId, NetworkId)>,
    /// Groups with a record, by owner.
    pub groups: OrdSet<(ProjectId, SecurityGroupId)>,
    /// The number of ports with each group, by network.
    pub group_ports: OrdMap<(SecurityGroupId, NetworkId), u32>,
    /// The keys of `group_ports`, by network.
    pub network_groups: OrdSet<(NetworkId, SecurityGroupId)>,
    /// Elastic addresses by owner.
    pub addresses: OrdSet<(ProjectId, AddressId)>,
    /// Elastic addresses by IPv4 address.
    pub numbers: OrdMap<u32, AddressId>,
    /// The elastic address of each instance.
    pub of_instance: OrdMap<InstanceId, AddressId>,
    /// The elastic address of each load balancer.
    pub of_balancer: OrdMap<LoadBalancerId, AddressId>,
    /// Load balancers by owner.
    pub balancers: OrdSet<(ProjectId, LoadBalancerId)>,
    /// Load balancers by network.
    pub network_balancers: OrdSet<(NetworkId, LoadBalancerId)>,
    /// The instances that each load balancer selects, by their addresses.
    pub targets: OrdSet<(LoadBalancerId, u32, InstanceId)>,
    /// Exposed ports by project, by network and by target.
    pub exposed: OrdSet<((Kind, u64), ExposedPortId)>,
    pub public_ports: OrdMap<(u32, u16, Protocol), ExposedPortId>,
    /// The number of exposed ports or instances with which a network uses an entry.
    pub entries: OrdMap<(Entry, NetworkId), u32>,
    /// NAT gateways by project, network, address and edge.
    pub nat_gateways: OrdSet<((Kind, u64), NatGatewayId)>,
    pub prefix_lists: OrdSet<(ProjectId, PrefixListId)>,
    pub segments: OrdSet<(ProjectId, SegmentId)>,
    pub labs: OrdSet<(ProjectId, LabId)>,
    pub names: crate::network::published_name::Index,
    /// The load balancers whose public address stays on each host.
    pub balancer_edges: OrdSet<(NodeId, LoadBalancerId)>,
    /// The load balancers that have each security group, with their networks.
    pub group_balancers: OrdSet<(SecurityGroupId, NetworkId, LoadBalancerId)>,
}

/// Increments a count, and returns its new value.
fn add<K: Ord + Clone>(counts: &mut OrdMap<K, u32>, key: K) -> u32 {
    let count = counts.entry(key).or_default();
    *count = count.saturating_add(1);
    *count
}

/// Decrements a count, and returns its new value. A count of zero has no entry.
fn subtract<K: Ord + Clone>(counts: &mut OrdMap<K, u32>, key: &K) -> u32 {
    let rest = counts.get(key).copied().unwrap_or_default();
    let rest = rest.saturating_sub(1);
    match rest {
        0 => counts.remove(key),
        rest => counts.insert(key.clone(), rest),
    };
    rest
}

impl NetworkIndex {
    pub(crate) fn note_network(&mut self, network: &Network) {
        self.networks.insert((network.project, network.id));
    }

    pub(crate) fn note_subnet(&mut self, subnet: &Subnet) {
        self.subnets.insert((subnet.network, subnet.id));
    }

    pub(crate) fn note_port(&mut self, instance: &Instance) {
        let network = instance.network;
        let node = instance.node;
        add(&mut self.ports, network);
        if let Some(entry) = instance.entry() {
            add(&mut self.entries, (entry, network));
        }
        if add(&mut self.port_hosts, (network, node)) == 1 {
            self.host_networks.insert((node, network));
        }
        for group in security_group::ids_of(instance) {
            if add(&mut self.group_ports, (group, network)) == 1 {
                self.network_groups.insert((network, group));
            }
        }
    }

    pub(crate) fn forget_port(&mut self, instance: &Instance) {
        let network = instance.network;
        let node = instance.node;
        subtract(&mut self.ports, &network);
        if let Some(entry) = instance.entry() {
            subtract(&mut self.entries, &(entry, network));
        }
        if subtract(&mut self.port_hosts, &(network, node)) == 0 {
            self.host_networks.remove(&(node, network));
        }
        for group in security_group::ids_of(instance) {
            if subtract(&mut self.group_ports, &(group, network)) == 0 {
                self.network_groups.remove(&(network, group));
            }
        }
    }

    pub(crate) fn index_exposed(&mut self, exposed: &ExposedPort, is_present: bool) {
        for owner in [
            (Kind::Project, exposed.project.0),
            (Kind::Network, exposed.network.0),
            exposed.target.key(),
        ] {
            crate::storage::volume::mark(&mut self.exposed, Some((owner, exposed.id)), is_present);
        }
        let entry = (Entry::Address(exposed.address), exposed.network);
        let public = (
            exposed.address,
            exposed.public_port,
            exposed.service.protocol(),
        );
        if is_present {
            add(&mut self.entries, entry);
            self.public_ports.insert(public, exposed.id);
        } else {
            subtract(&mut self.entries, &entry);
            self.public_ports.remove(&public);
        }
    }

    pub(crate) fn index_nat(&mut self, gateway: &NatGateway, is_present: bool) {
        for owner in [
            (Kind::Project, gateway.project.0),
            (Kind::Network, gateway.network.0),
            (Kind::Address, gateway.address.0),
            (Kind::Node, gateway.edge.0),
        ] {
            crate::storage::volume::mark(
                &mut self.nat_gateways,
                Some((owner, gateway.id)),
                is_present,
            );
        }
    }

    pub(crate) fn note_group(&mut self, group: &SecurityGroup) {
        self.groups.insert((group.project, group.id));
    }

    pub(crate) fn forget_group(&mut self, group: &SecurityGroup) {
        self.groups.remove(&(group.project, group.id));
    }

    pub(crate) fn note_address(&mut self, address: &Address) {
        self.addresses.insert((address.project, address.id));
        self.numbers.insert(address.address, address.id);
        match address.target {
            Some(AddressTarget::Instance(id)) => {
                self.of_instance.insert(id, address.id);
            }
            Some(AddressTarget::LoadBalancer(id)) => {
                self.of_balancer.insert(id, address.id);
            }
            None => {}
        }
    }

    pub(crate) fn forget_address(&mut self, address: &Address) {
        self.addresses.remove(&(address.project, address.id));
        self.numbers.remove(&address.address);
        match address.target {
            Some(AddressTarget::Instance(id)) => {
                self.of_instance.remove(&id);
            }
            Some(AddressTarget::LoadBalancer(id)) => {
                self.of_balancer.remove(&id);
            }
            None => {}
        }
    }

    pub(crate) fn note_balancer(&mut self, balancer: &LoadBalancer) {
        self.balancers.insert((balancer.project, balancer.id));
        self.network_balancers
            .insert((balancer.network, balancer.id));
        for group in &balancer.options.security_groups {
            self.group_balancers
                .insert((*group, balancer.network, balancer.id));
        }
        self.balancer_edges
            .extend(balancer.edge.map(|edge| (edge, balancer.id)));
    }

    pub(crate) fn forget_balancer(&mut self, balancer: &LoadBalancer) {
        self.balancers.remove(&(balancer.project, balancer.id));
        self.network_balancers
            .remove(&(balancer.network, balancer.id));
        for group in &balancer.options.security_groups {
            self.group_balancers
                .remove(&(*group, balancer.network, balancer.id));
        }
        if let Some(edge) = balancer.edge {
            self.balancer_edges.remove(&(edge, balancer.id));
        }
    }

    /// Ports are added together with their instances.
    pub(crate) fn rebuild_all_but_ports(&mut self, state: &State) {
        for network in state.networks.iter() {
            self.note_network(network);
        }
        for subnet in state.subnets.iter() {
            self.note_subnet(subnet);
        }
        for group in state.security_groups.iter() {
            self.note_group(group);
        }
        for address in state.addresses.iter() {
            self.note_address(address);
        }
        for gateway in state.nat_gateways.iter() {
            self.index_nat(gateway, true);
        }
        self.prefix_lists.extend(
            state
                .prefix_lists
                .iter()
                .map(|list| (list.project, list.id)),
        );
        self.segments.extend(
            state
                .segments
                .iter()
                .map(|segment| (segment.project, segment.id)),
        );
        self.labs
            .extend(state.labs.iter().map(|lab| (lab.project, lab.id)));
        self.rebuild_names(state);
        for port in state.exposed_ports.iter() {
            self.index_exposed(port, true);
        }
        for balancer in state.load_balancers.iter() {
            self.note_balancer(balancer);
        }
        for instance in state.instances.iter() {
            let network = instance.network;
            let keys = (network, LoadBalancerId(0))..=(network, LoadBalancerId(u64::MAX));
            let balancers = self.network_balancers.range(keys);
            let balancers = balancers.filter_map(|(_, id)| state.load_balancers.get(id));
            let selecting =
                balancers.filter(|balancer| load_balancer::is_target(balancer, instance));
            self.targets
                .extend(selecting.map(|balancer| (balancer.id, instance.address, instance.id)));
        }
    }
}

/// Notes a change to a network's settings: everything but its ports.
pub(crate) fn touch(state: &mut State, network: NetworkId) {
    note(state, network, None);
}

/// Notes a change to a port, its host or its elastic address.
pub(crate) fn touch_port(state: &mut State, network: NetworkId, instance: InstanceId) {
    note(state, network, Some(instance));
}

fn note(state: &mut State, network: NetworkId, item: Item) {
    let index = state.index;
    let scope = Scope::Network(network);
    state.derived.changes.note(index, scope, item);
}

/// Notes that a host has another overlay address or key.
pub(crate) fn touch_host(state: &mut State, node: NodeId) {
    let ports = state
        .instances_on(node)
        .map(|instance| (instance.network, Some(instance.id)));
    let moving = super::incoming(state).chain(super::outgoing(state));
    let settings = moving
        .filter(|(_, host)| *host == node)
        .map(|(network, _)| network)
        .chain(uplink::entering_at(state, node));
    let changes: Vec<_> = ports.chain(settings.map(|id| (id, None))).collect();
    for (network, item) in changes {
        note(state, network, item);
    }
}

/// Notes that a host has become reachable or unreachable, which its load balancer targets follow.
pub(crate) fn touch_targets(state: &mut State, node: NodeId) {
    for network in super::of_node(state, node) {
        if super::load_balancers(state, network).next().is_some() {
            touch(state, network);
        }
    }
}

/// Notes a change to every network in which the group is used.
pub(crate) fn touch_group(state: &mut State, group: SecurityGroupId) {
    let keys = (group, NetworkId(0))..=(group, NetworkId(u64::MAX));
    let networks = state.derived.network.group_ports.range(keys);
    let mut networks: Vec<NetworkId> = networks.map(|((_, network), _)| *network).collect();
    let balancers = state
        .derived
        .network
        .group_balancers
        .range((group, NetworkId(0), LoadBalancerId(0))..);
    let balancers = balancers.take_while(|(id, ..)| *id == group);
    networks.extend(balancers.map(|(_, network, _)| *network));
    networks.into_iter().for_each(|id| touch(state, id));
}
