//! Converts networks, subnets, security groups, addresses and load balancers.

use std::net::Ipv4Addr;

use nube_proto::v1;
use nube_state::network::gateway::Gateway;
use nube_state::network::route_table::{DefaultRoute, RouteTable};
use nube_state::network::security_group::{Direction, Only, Peer, Protocol};
use nube_state::network::subnet::first_id;
use nube_state::network::uplink::{self, external};
use nube_state::network::{address, load_balancer, network};
use nube_state::{self as state, AddressTarget, Kind, State};
use nube_types::{InstanceId, NetworkId, SubnetId, net};

use super::{id_or_empty, labels};

/// The billing resource of elastic addresses.
const ADDRESS: &str = "address";

pub fn network(state: &State, network: &state::Network) -> v1::Network {
    let subnets = network::subnets(state, network.id);
    let instances = network::port_count(state, network.id);
    v1::Network {
        id: network.id.to_string(),
        project_id: network.project.to_string(),
        name: network.name().to_owned(),
        number: network.number,
        subnets: subnets
            .iter()
            .map(|view| subnet(state, network.id, view))
            .collect(),
        internet_gateway: !network.isolated,
        restrict_dns: network.restrict_dns,
        is_default: network.is_default(),
        instances,
        ipv6_cidr: format!("{}/64", net::network_prefix_v6(network.id)),
        mtu: uplink::current(state).guest_mtu(),
        external_lan: id_or_empty(
            external::of_network(state, network.id).map(|external| external.lan.whole),
        ),
        revoked: external::is_revoked(state, network.id),
        created_at_ms: network.created_at.0,
        revision: network.revision,
        labels: labels(state, Kind::Network, network.id.0),
        acl: network
            .acl()
            .into_iter()
            .map(|((direction, number), ipv6)| v1::AclEntry {
                egress: direction == Direction::Egress,
                number,
                ipv6,
            })
            .collect(),
        acl_restricts: network.closed().next().is_some(),
        acl_labels: labels(state, Kind::NetworkAcl, network.id.0),
        cidr: id_or_empty(network.without_subnet.then(|| network.range())),
    }
}

pub fn subnet(state: &State, network: NetworkId, subnet: &network::SubnetView) -> v1::Subnet {
    let record = state.networks.get(&network);
    let table =
        record.map(|record| state::network::route_table::of_subnet(state, record, subnet.id));
    v1::Subnet {
        id: subnet.id.to_string(),
        network_id: network.to_string(),
        name: subnet.name.clone(),
        cidr: subnet.range.to_string(),
        gateway: subnet.gateway.to_string(),
        addresses_free: state::network::subnet::count_free(state, network, subnet.range),
        created_at_ms: subnet.created_at.0,
        revision: subnet.revision,
        labels: labels(state, Kind::Subnet, subnet.id.0),
        zone: id_or_empty(subnet.zone.as_ref()),
        public_addresses: subnet.public_addresses,
        public_ipv6: subnet.public_ipv6,
        route_table_id: id_or_empty(table.as_ref().map(|table| table.id)),
        has_nat: table
            .as_ref()
            .is_some_and(|table| table.nat(state).is_some()),
        has_internet: table.is_some_and(|table| table.has_internet(state)),
    }
}

/// Converts an additional subnet's record. A deleted subnet has no free addresses.
pub fn subnet_record(state: &State, record: &state::Subnet) -> v1::Subnet {
    let mut message = subnet(state, record.network, &record.view());
    if state.subnets.get(&record.id).is_none() {
        message.addresses_free = 0;
    }
    message
}

/// The subnet that an address of a network lies in.
pub fn subnet_of(state: &State, network: &state::Network, address: u32) -> SubnetId {
    let subnet = state::network::subnet::around(state, network, address);
    subnet.map_or(first_id(network.id), |subnet| subnet.id)
}

fn network_name(state: &State, id: Option<NetworkId>) -> String {
    id_or_empty(
        id.and_then(|id| state.networks.get(&id))
            .map(state::Network::name),
    )
}

pub fn gateway(state: &State, gateway: &Gateway) -> v1::Gateway {
    v1::Gateway {
        id: gateway.id.to_string(),
        project_id: gateway.project.to_string(),
        network_id: id_or_empty(gateway.network),
        network_name: network_name(state, gateway.network),
        labels: labels(state, Kind::Gateway, gateway.id.0),
    }
}

pub fn route_table(state: &State, table: &RouteTable) -> v1::RouteTable {
    v1::RouteTable {
        id: table.id.to_string(),
        project_id: table.project.to_string(),
        network_id: table.network.to_string(),
        network_name: network_name(state, Some(table.network)),
        is_main: table.is_main(),
        gateway_id: id_or_empty(table.target(state).map(|(id, _)| id)),
        has_internet: table.has_internet(state),
        nat_gateway_id: match table.route {
            DefaultRoute::Nat(id) => id.to_string(),
            _ => String::new(),
        },
        has_nat: table.nat(state).is_some(),
        subnet_ids: table.subnets.iter().map(ToString::to_string).collect(),
        labels: labels(state, Kind::RouteTable, table.id.0),
    }
}

pub fn security_group(state: &State, group: &state::SecurityGroup) -> v1::SecurityGroup {
    let instances = state::network::security_group::instance_count(state, group.id);
    v1::SecurityGroup {
        id: group.id.to_string(),
        project_id: group.project.to_string(),
        name: group.name.to_string(),
        rules: group
            .rules
            .iter()
            .map(|record| rule(state, record))
            .collect(),
        instances: u32::try_from(instances).unwrap_or(u32::MAX),
        is_default: group.id == state::network::security_group::default_id(group.project),
        created_at_ms: group.created_at.0,
        revision: group.revision,
        labels: labels(state, Kind::SecurityGroup, group.id.0),
        network_id: id_or_empty(group.network),
        description: group.description.clone().unwrap_or_default(),
    }
}

/// The protocol's name in the API.
pub fn protocol_word(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Any => "any",
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Icmp => "icmp",
    }
}

fn rule(state: &State, rule: &state::SecurityRule) -> v1::SecurityRule {
    let (protocol, icmp_type, icmp_code) = match rule.only {
        Some(Only::IcmpType(kind, code)) => ("icmp".to_owned(), Some(kind), code),
        Some(Only::Icmpv4(kind, code)) => (rule.protocol_text(), kind, code),
        _ => (rule.protocol_text(), None, None),
    };
    let (mut cidr, mut group, mut list) = Default::default();
    match rule.peer {
        Peer::Range(range) => cidr = range.to_string(),
        Peer::Group(id) => group = id.to_string(),
        Peer::List(id) => list = state.prefix_lists.get(&id),
    }
    let direction = match rule.direction {
        Direction::Ingress => v1::TrafficDirection::Ingress,
        Direction::Egress => v1::TrafficDirection::Egress,
    };
    v1::SecurityRule {
        id: rule.id.to_string(),
        direction: direction.into(),
        protocol,
        port_min: rule.port_min.into(),
        port_max: rule.port_max.into(),
        cidr,
        group,
        description: rule.description.clone().unwrap_or_default(),
        icmp_type: icmp_type.map(Into::into),
        icmp_code: icmp_code.map(Into::into),
        prefix_list: id_or_empty(list.map(|list| list.id)),
        prefix_list_ipv6: list.is_some_and(|list| list.is_ipv6),
        labels: labels(state, Kind::SecurityRule, rule.id.0),
    }
}

pub fn address(state: &State, address: &state::Address) -> v1::Address {
    let (mut instance_id, mut load_balancer_id) = Default::default();
    let target_name;
    let nat = state::network::nat_gateway::owned_by(state, (Kind::Address, address.id.0)).next();
    match address.target {
        Some(AddressTarget::Instance(id)) => {
            let instance = state.instances.get(&id);
            target_name = instance
                .map(|instance| instance.name.to_string())
                .unwrap_or_default();
            instance_id = id.to_string();
        }
        Some(AddressTarget::LoadBalancer(id)) => {
            let balancer = state.load_balancers.get(&id);
            target_name = balancer
                .map(|balancer| balancer.name.to_string())
                .unwrap_or_default();
            load_balancer_id = id.to_string();
        }
        None => target_name = id_or_empty(nat.map(|nat| &nat.name)),
    }
    v1::Address {
        nat_gateway_id: id_or_empty(nat.map(|nat| nat.id)),
        id: address.id.to_string(),
        project_id: address.project.to_string(),
        address: Ipv4Addr::from_bits(address.address).to_string(),
        name: address.name.to_string(),
        instance_id,
        load_balancer_id,
        target_name,
        price_nanos_per_hour: super::quote(state, address.project).hourly(ADDRESS, 1).0,
        currency: state.prices.currency.clone(),
        created_at_ms: address.created_at.0,
        revision: address.revision,
        labels: labels(state, Kind::Address, address.id.0),
        ephemeral: address.ephemeral,
    }
}

/// The elastic address that points at an instance.
pub fn elastic_of(state: &State, instance: InstanceId) -> Option<Ipv4Addr> {
    let held = address::of_instance(state, instance)?;
    Some(Ipv4Addr::from_bits(held.address))
}

pub fn address_pool(state: &State, pool: &state::AddressPool) -> v1::AddressPool {
    v1::AddressPool {
        cidr: pool.range.to_string(),
        addresses_total: u32::try_from(pool.range.size()).unwrap_or(u32::MAX),
        addresses_held: address::held(state, pool.range),
        revision: pool.revision,
    }
}

pub fn load_balancer(state: &State, balancer: &state::LoadBalancer) -> v1::LoadBalancer {
    let elastic = address::of_load_balancer(state, balancer.id);
    let elastic = elastic.map(|held| Ipv4Addr::from_bits(held.address).to_string());
    let listeners = balancer.listeners.iter().map(|listener| v1::Listener {
        protocol: protocol_word(listener.protocol).to_owned(),
        port: listener.port.into(),
        target_port: listener.target_port.into(),
    });
    let targets = load_balancer::targets(state, balancer);
    let check = &balancer.health_check;
    v1::LoadBalancer {
        id: balancer.id.to_string(),
        project_id: balancer.project.to_string(),
        name: balancer.name.to_string(),
        network_id: balancer.network.to_string(),
        private_ip: Ipv4Addr::from_bits(balancer.address).to_string(),
        elastic_address: elastic.unwrap_or_default(),
        listeners: listeners.collect(),
        exposed_ports: super::uplink::exposed_ports(
            state,
            AddressTarget::LoadBalancer(balancer.id),
        ),
        published_names: super::published_name::of_target(
            state,
            AddressTarget::LoadBalancer(balancer.id),
        ),
        health_path: balancer.options.health_path.clone(),
        keep_client_address: balancer.options.keeps_client_address,
        apply_security_groups: balancer.options.applies_security_groups,
        security_group_ids: balancer
            .options
            .security_groups
            .iter()
            .map(ToString::to_string)
            .collect(),
        health_statuses: status_list(&balancer.options.health_statuses),
        target_labels: balancer.target_labels.clone(),
        health_check: Some(v1::HealthCheck {
            port: check.port.into(),
            interval_seconds: check.interval_ms / 1_000,
            threshold: check.threshold.into(),
            timeout_seconds: balancer.options.health_timeout_s.map_or(0, u32::from),
            unhealthy_threshold: balancer.options.unhealthy_threshold.map_or(0, u32::from),
        }),
        targets: targets.iter().map(|view| target(state, view)).collect(),
        created_at_ms: balancer.created_at.0,
        revision: balancer.revision,
        labels: labels(state, Kind::LoadBalancer, balancer.id.0),
    }
}

fn status_list(ranges: &[(u16, u16)]) -> String {
    let text = |(first, last): &(u16, u16)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    Vec::from_iter(ranges.iter().map(text)).join(",")
}

fn target(state: &State, target: &load_balancer::TargetView) -> v1::Target {
    let instance = state.instances.get(&target.instance);
    let address = instance.map(|instance| Ipv4Addr::from_bits(instance.address).to_string());
    v1::Target {
        instance_id: target.instance.to_string(),
        instance_name: instance
            .map(|instance| instance.name.to_string())
            .unwrap_or_default(),
        private_ip: address.unwrap_or_default(),
        state: target.state.to_owned(),
        reason: target.reason.clone(),
    }
}

/// Fills in an instance's network fields.
pub(super) fn fill_network(state: &State, instance: &state::Instance, message: &mut v1::Instance) {
    let groups = state::network::security_group::of_instance(state, instance);
    message.ipv6 = instance.ipv6().to_string();
    message.public_ipv6 = instance.public_ipv6.is_some();
    message.mtu = instance.mtu();
    message.published_names =
        super::published_name::of_target(state, AddressTarget::Instance(instance.id));
    message.exposed_ports =
        super::uplink::exposed_ports(state, AddressTarget::Instance(instance.id));
    if let Some(network) = state.networks.get(&instance.network) {
        network.name().clone_into(&mut message.network_name);
        message.subnet_id = subnet_of(state, network, instance.address).to_string();
    }
    message.security_groups = groups.iter().map(|group| group.name.to_string()).collect();
    message.security_group_ids = groups.iter().map(|group| group.id.to_string()).collect();
    message.port_labels = labels(state, Kind::Port, instance.id.0);
    let elastic = elastic_of(state, instance.id);
    message.elastic_address = elastic
        .map(|address| address.to_string())
        .unwrap_or_default();
    if let Some(counter) = state.traffic_counters.get(&instance.id) {
        message.internet_bytes_out = counter.bytes_out;
        message.internet_bytes_in = counter.bytes_in;
    }
}

pub fn nat_gateway(
    state: &State,
    gateway: &state::network::nat_gateway::NatGateway,
) -> v1::NatGateway {
    v1::NatGateway {
        id: gateway.id.to_string(),
        project_id: gateway.project.to_string(),
        name: gateway.name.to_string(),
        network_id: gateway.network.to_string(),
        network_name: network_name(state, Some(gateway.network)),
        subnet_id: gateway.subnet.to_string(),
        address_id: gateway.address.to_string(),
        address: id_or_empty(
            state
                .addresses
                .get(&gateway.address)
                .map(|elastic| Ipv4Addr::from_bits(elastic.address)),
        ),
        has_internet: gateway.has_internet(state),
        created_at_ms: gateway.created_at.0,
        labels: labels(state, Kind::NatGateway, gateway.id.0),
    }
}

pub fn prefix_list(
    state: &State,
    list: &state::network::prefix_list::PrefixList,
) -> v1::PrefixList {
    v1::PrefixList {
        id: list.id.to_string(),
        project_id: list.project.to_string(),
        name: list.name.to_string(),
        ipv6: list.is_ipv6,
        entries: list
            .entries
            .iter()
            .map(|(range, text)| (range.to_string(), text.clone()))
            .collect(),
        version: list.version,
        labels: labels(state, Kind::PrefixList, list.id.0),
    }
}
