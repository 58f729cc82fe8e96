//! Builds the parts of a network: its settings and its ports. Each is the same for every host.

mod outside;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use nube_proto::agent::v1::Cable;
use nube_proto::agent::v1::StatusRange;
use nube_proto::agent::v1::{
    DesiredListener, DesiredLoadBalancer, DesiredNetwork, DesiredNetworks, DesiredSecurityGroup,
    DesiredSecurityRule, DesiredSubnet, DesiredTarget, ElasticAddress, NetworkPart, NetworkPort,
    OverlayHost, desired_security_rule,
};
use nube_proto::networks::assemble;
use nube_state::DesiredState;
use nube_state::change_log::Item;
use nube_state::identity::class::exam;
use nube_state::network::security_group::{Direction, Peer};
use nube_state::network::segment::wiring::Interface;
use nube_state::network::uplink::{self, external};
use nube_state::network::{address, load_balancer, network, route_table, security_group, subnet};
use nube_state::{Instance, LoadBalancer, Network, SecurityRule, State};
use nube_types::{NetworkId, NodeId, SecurityGroupId};

use crate::wire::convert;

/// The complete message for an agent of 0.2.0.
pub fn of_node(state: &State, node: NodeId) -> DesiredNetworks {
    let mut networks = Vec::new();
    let mut hosts = BTreeMap::new();
    for id in network::of_node(state, node) {
        let mut parts: Vec<_> = parts(state, id).map(|(_, part)| part).collect();
        for host in parts.iter_mut().flat_map(|part| part.hosts.drain(..)) {
            hosts.insert(host.address.clone(), host);
        }
        networks.extend(assemble(parts, node));
    }
    DesiredNetworks {
        revision: state.index,
        networks,
        hosts: hosts.into_values().collect(),
    }
}

/// All parts of a network, with the ports in address order.
pub(super) fn parts(state: &State, id: NetworkId) -> impl Iterator<Item = (Item, NetworkPart)> {
    let ports =
        network::instances(state, id).map(|instance| (Some(instance.id), port(state, instance)));
    part(state, id, None)
        .map(|settings| (None, settings))
        .into_iter()
        .chain(ports)
}

/// Returns a port, or for `None` the settings. Returns `None` if that part no longer exists.
pub(super) fn part(state: &State, id: NetworkId, item: Item) -> Option<NetworkPart> {
    let Some(instance) = item else {
        return Some(settings(state, state.networks.get(&id)?));
    };
    let instance = state.instances.get(&instance);
    let instance = instance.filter(|instance| instance.keeps_place() && instance.network == id)?;
    Some(port(state, instance))
}

/// The overlay endpoint of a host, or `None` if it lacks an address or key.
fn host(state: &State, node: NodeId) -> Option<OverlayHost> {
    let facts = &state.nodes.get(&node)?.facts;
    let bytes = |key: [u8; 32]| key.to_vec().into();
    Some(OverlayHost {
        address: Ipv4Addr::from_bits(facts.overlay_address?).to_string(),
        key: bytes(facts.overlay_key?),
        key_next: facts.overlay_key_next.map(bytes).unwrap_or_default(),
    })
}

/// Returns the network's load balancers that have listeners. A host would refuse the others, which
/// have nothing to forward anyway.
fn listening_balancers(state: &State, network: NetworkId) -> impl Iterator<Item = &LoadBalancer> {
    load_balancer::of_network(state, network).filter(|balancer| !balancer.listeners.is_empty())
}

/// Returns the part of a network that belongs to no port: its subnets, groups and load balancers.
fn settings(state: &State, network: &Network) -> NetworkPart {
    let subnets = network::subnets(state, network.id);
    let subnets = subnets.iter().map(|subnet| DesiredSubnet {
        cidr: subnet.range.to_string(),
        gateway: subnet.gateway.to_string(),
        private: !route_table::of_subnet(state, network, subnet.id).has_internet(state),
        subnet_id: subnet.id.to_string(),
    });
    let subnets: Vec<_> = subnets.collect();
    let is_partial = subnets.iter().any(|subnet| subnet.private);
    let cut_off = exam::is_running(state, network.project);
    let is_open = !network.isolated && !cut_off && !external::is_revoked(state, network.id);
    let balancers = || listening_balancers(state, network.id);
    let settings = DesiredNetwork {
        network_id: network.id.to_string(),
        number: network.number,
        name: network.name().to_owned(),
        internet_gateway: is_open && !is_partial,
        partial_gateway: is_open && is_partial,
        restrict_dns: network.restrict_dns,
        cut_off,
        project_id: network.project.to_string(),
        mtu: uplink::current(state).guest_mtu(),
        outside: outside::settings(state, network.id),
        subnets,
        security_groups: groups(state, network),
        load_balancers: balancers().map(|record| balancer(state, record)).collect(),
        ..DesiredNetwork::default()
    };
    let moving = network::incoming(state).chain(network::outgoing(state));
    let edges = BTreeSet::from_iter(uplink::edges(state, network.id));
    NetworkPart {
        settings: Some(settings),
        port: None,
        addresses: balancers()
            .flat_map(|balancer| elastic(state, balancer))
            .collect(),
        hosts: moving
            .filter(|(id, _)| *id == network.id)
            .map(|(_, node)| node)
            .chain(edges)
            .filter_map(|node| host(state, node))
            .collect(),
    }
}

/// Returns an instance's part: its port, its elastic address and its host's overlay endpoint.
fn port(state: &State, instance: &Instance) -> NetworkPart {
    let address = Ipv4Addr::from_bits(instance.address);
    let node = state.nodes.get(&instance.node);
    let overlay = node.and_then(|node| node.facts.overlay_address);
    let size = state.instance_types.get(&instance.instance_type);
    let behavior = instance.behavior.unwrap_or_default();
    let wake_sources = instance
        .sleep_policy()
        .and_then(|policy| policy.sources)
        .unwrap_or_default();
    let port = NetworkPort {
        instance_id: instance.id.to_string(),
        name: instance.name.to_string(),
        address: address.to_string(),
        ipv6_address: instance.ipv6().to_string(),
        bandwidth_mbit_per_second: size
            .and_then(|size| size.bandwidth_mbit)
            .unwrap_or_default(),
        mac_address: convert::mac_text(instance.mac),
        host_address: convert::id_or_empty(overlay.map(Ipv4Addr::from_bits)),
        placement_epoch: instance.epoch.0,
        local: false,
        metadata_without_token: behavior.metadata_without_token == Some(true),
        metadata_hop_limit: behavior.metadata_hop_limit.map_or(0, u32::from),
        node: instance.node.0,
        image_id: instance.image.to_string(),
        cables: cables(state, instance),
        wake_sources: wake_sources.iter().map(ToString::to_string).collect(),
        security_group_ids: security_group::ids_of(instance)
            .map(|id| id.to_string())
            .collect(),
    };
    let elastic = address::of_instance(state, instance.id).map(|elastic| ElasticAddress {
        address: Ipv4Addr::from_bits(elastic.address).to_string(),
        instance_id: instance.id.to_string(),
        announcer: instance.node.0,
        ..ElasticAddress::default()
    });
    NetworkPart {
        settings: None,
        port: Some(port),
        addresses: Vec::from_iter(elastic),
        hosts: Vec::from_iter(host(state, instance.node)),
    }
}

/// An instance that is being deleted has no cables, because its segments may be gone already.
fn cables(state: &State, instance: &Instance) -> Vec<Cable> {
    if instance.desired == DesiredState::Deleted {
        return Vec::new();
    }
    let cable = |interface: &Interface| {
        Some(Cable {
            segment_number: state.segments.get(&interface.segment)?.number,
            unplugged: interface.is_unplugged,
        })
    };
    instance.interfaces().iter().map_while(cable).collect()
}

/// The groups of the network's ports and load balancers. Others that their rules refer to come
/// without rules.
fn groups(state: &State, network: &Network) -> Vec<DesiredSecurityGroup> {
    let mut rules_by_group: BTreeMap<SecurityGroupId, Vec<DesiredSecurityRule>> = BTreeMap::new();
    let of_balancers = listening_balancers(state, network.id)
        .flat_map(|balancer| balancer.options.security_groups.iter().copied());
    let carried = network::groups(state, network.id).chain(of_balancers);
    for group in carried.filter_map(|id| security_group::find(state, network.project, id)) {
        for rule in &group.rules {
            if let Peer::Group(named) = rule.peer {
                rules_by_group.entry(named).or_default();
            }
        }
        rules_by_group.insert(
            group.id,
            group.expanded(state).iter().filter_map(rule).collect(),
        );
    }
    let groups = rules_by_group
        .into_iter()
        .map(|(id, rules)| DesiredSecurityGroup {
            security_group_id: id.to_string(),
            rules,
        });
    groups.collect()
}

fn rule(rule: &SecurityRule) -> Option<DesiredSecurityRule> {
    let peer = match rule.peer {
        Peer::Range(range) => desired_security_rule::Peer::Cidr(range.to_string()),
        Peer::Group(group) => desired_security_rule::Peer::SecurityGroupId(group.to_string()),
        Peer::List(_) => return None,
    };
    Some(DesiredSecurityRule {
        rule_id: rule.id.to_string(),
        ingress: rule.direction == Direction::Ingress,
        protocol: rule.protocol_text(),
        port_min: rule.port_min.into(),
        port_max: rule.port_max.into(),
        peer: Some(peer),
    })
}

/// A load balancer's elastic address, and its own in a LAN. In a private subnet, no host announces
/// them.
fn elastic(state: &State, balancer: &LoadBalancer) -> impl Iterator<Item = ElasticAddress> {
    let elastic_address =
        address::of_load_balancer(state, balancer.id).map(|elastic| elastic.address);
    let lan_address = external::of_network(state, balancer.network).map(|_| balancer.address);
    elastic_address
        .into_iter()
        .chain(lan_address)
        .map(|address| {
            let is_public = subnet::has_internet(state, balancer.network, balancer.address);
            let host = load_balancer::announcer(state, balancer).filter(|_| is_public);
            ElasticAddress {
                address: Ipv4Addr::from_bits(address).to_string(),
                load_balancer_id: balancer.id.to_string(),
                announcer: host.map_or(0, |host| host.0),
                ..ElasticAddress::default()
            }
        })
}

fn balancer(state: &State, balancer: &LoadBalancer) -> DesiredLoadBalancer {
    let check = &balancer.health_check;
    let listeners = balancer.listeners.iter().map(|listener| DesiredListener {
        protocol: convert::protocol_word(listener.protocol).to_owned(),
        port: listener.port.into(),
        target_port: listener.target_port.into(),
    });
    let targets = load_balancer::targets(state, balancer);
    let targets = targets
        .iter()
        .filter(|target| !target.is_blocked)
        .map(|target| DesiredTarget {
            instance_id: target.instance.to_string(),
            takes_new: target.takes_new,
        });
    DesiredLoadBalancer {
        load_balancer_id: balancer.id.to_string(),
        address: Ipv4Addr::from_bits(balancer.address).to_string(),
        listeners: listeners.collect(),
        targets: targets.collect(),
        health_port: check.port.into(),
        health_interval_ms: check.interval_ms,
        health_threshold: check.threshold.into(),
        health_path: balancer.options.health_path.clone(),
        keeps_client_address: balancer.options.keeps_client_address,
        applies_security_groups: balancer.options.applies_security_groups,
        security_group_ids: balancer
            .options
            .security_groups
            .iter()
            .map(ToString::to_string)
            .collect(),
        health_statuses: balancer
            .options
            .health_statuses
            .iter()
            .map(|&(first, last)| StatusRange {
                first: first.into(),
                last: last.into(),
            })
            .collect(),
        health_timeout_seconds: balancer.options.health_timeout_s.map_or(0, u32::from),
        unhealthy_threshold: balancer.options.unhealthy_threshold.map_or(0, u32::from),
        edge: balancer
            .edge
            .and_then(|node| outside::edge(state, node))
            .unwrap_or_default(),
    }
}

#[cfg(test)]
mod test;
