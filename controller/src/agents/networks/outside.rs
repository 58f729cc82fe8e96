//! The part of a network's settings that connects it to the operator's networks.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use nube_proto::agent::v1::public_prefix::Way;
use nube_proto::agent::v1::{
    Denied, ForwardedPort, Lan, NatRoute, OpenRange, Outside, PublicPrefix,
};
use nube_proto::agent::v1::{NameLogin, ProxiedName};
use nube_state::AddressTarget;
use nube_state::identity::class::exam;
use nube_state::network::exposed_port::{self, ExposedPort};
use nube_state::network::proxy;
use nube_state::network::published_name::{self, claim};
use nube_state::network::security_group::Direction;
use nube_state::network::uplink::{self, Entry, external, ipv6, mail, port_range};
use nube_state::network::{route_table, subnet};
use nube_state::{Kind, Network, State};
use nube_types::{NetworkId, NodeId};

use crate::wire::convert::published_name::server_protocol;

fn text(address: u32) -> String {
    Ipv4Addr::from(address).to_string()
}

/// Returns the overlay address of a host through which outside traffic passes.
pub(super) fn edge(state: &State, node: NodeId) -> Option<String> {
    state.nodes.get(&node)?.facts.overlay_address.map(text)
}

/// Returns the addresses of hosts and controllers, in each family that guests can reach.
fn closed_addresses(state: &State, has_ipv6: bool, has_lan: bool) -> BTreeSet<IpAddr> {
    let survey = &uplink::current(state).survey;
    let hosts = survey.hosts.values().flat_map(|host| &host.addresses);
    let is_reachable = |address: &&IpAddr| if address.is_ipv6() { has_ipv6 } else { has_lan };
    hosts
        .chain(&survey.controllers)
        .filter(is_reachable)
        .copied()
        .collect()
}

/// Returns a network's connections to the outside, or `None` if it has none.
pub(super) fn settings(state: &State, id: NetworkId) -> Option<Outside> {
    let uplink = uplink::current(state);
    let has_ipv6 = ipv6::is_used(state, id);
    let lan = external::of_network(state, id).map(|external| &external.lan);
    let ranges = uplink.port_ranges.iter().map(|range| OpenRange {
        address: text(range.ports.address),
        first: range.ports.first.into(),
        last: range.ports.last.into(),
    });
    let prefixes = uplink
        .prefixes
        .iter()
        .filter(|_| has_ipv6)
        .map(|(prefix, node)| PublicPrefix {
            bits: prefix.0,
            way: match node {
                _ if !uplink::uses(state, id, Entry::Prefix(*prefix)) => None,
                Some(node) => edge(state, *node).map(Way::Edge),
                None => Some(Way::OnLink(true)),
            },
        });
    let closed = closed_addresses(state, has_ipv6, lan.is_some());
    let network = state.networks.get(&id)?;
    let denied = network.closed().map(|(direction, ipv6)| Denied {
        egress: direction == Direction::Egress,
        ipv6,
    });
    let (proxy_edge, names) = names(state, id).unwrap_or_default();
    let mut outside = Outside {
        denied: denied.collect(),
        nat_routes: nat_routes(state, network),
        ports: exposed_port::owned_by(state, (Kind::Network, id.0))
            .filter_map(|exposed| port(state, exposed))
            .collect(),
        open_ranges: ranges.collect(),
        prefixes: prefixes.collect(),
        lan: lan.map(|lan| Lan {
            interface: lan.interface.clone(),
            cidr: lan.whole.to_string(),
            router: lan.router.to_string(),
        }),
        closed: closed.iter().map(IpAddr::to_string).collect(),
        export_table: uplink.export_table,
        names,
        proxy_edge,
        proxy_sockets: proxy::sockets_for_guests(state)
            .iter()
            .map(ToString::to_string)
            .collect(),
        blocks_mail: mail::is_blocked(state, network.project),
    };
    if exam::is_running(state, network.project) {
        outside.nat_routes.clear();
        outside.ports.clear();
        outside.names.clear();
        outside.proxy_edge.clear();
    }
    (outside != Outside::default()).then_some(outside)
}

/// Returns the forwarding for an exposed port, if its target's subnet has internet access.
fn port(state: &State, exposed: &ExposedPort) -> Option<ForwardedPort> {
    let range = port_range::on(state, exposed.address)?;
    let target = exposed_port::place(state, exposed.target)?;
    let port = ForwardedPort {
        address: text(exposed.address),
        protocol: exposed.service.word().to_owned(),
        port: exposed.public_port.into(),
        edge: edge(state, range.node)?,
        is_pooled: range.is_pooled,
        target: text(target.address),
        target_port: exposed.service.port.into(),
    };
    subnet::has_internet(state, exposed.network, target.address).then_some(port)
}

/// Returns a route for each subnet whose traffic leaves through a NAT gateway.
fn nat_routes(state: &State, network: &Network) -> Vec<NatRoute> {
    if nube_state::network::nat_gateway::owned_by(state, (Kind::Network, network.id.0))
        .next()
        .is_none()
    {
        return Vec::new();
    }
    let routes = subnet::subnets(state, network.id)
        .into_iter()
        .filter_map(|subnet| {
            let nat = route_table::of_subnet(state, network, subnet.id).nat(state)?;
            Some(NatRoute {
                cidr: subnet.range.to_string(),
                address: text(state.addresses.get(&nat.address)?.address),
                edge: edge(state, nat.edge)?,
            })
        });
    routes.collect()
}

/// Returns the proxy's edge and the names that it serves, or `None` if it serves none.
fn names(state: &State, network: NetworkId) -> Option<(String, Vec<ProxiedName>)> {
    let settings = proxy::settings(state)?;
    let names =
        published_name::owned_by(state, (Kind::Network, network.0)).filter_map(|published| {
            let claim = claim::find(state, &published.name).filter(|claim| !claim.is_suspended)?;
            let place = exposed_port::place(state, published.target)?;
            let options = published.options();
            let mut name = ProxiedName {
                name: published.name.clone(),
                port: published.port.into(),
                is_down: !subnet::has_internet(state, network, place.address),
                is_secure: claim.served_certificate(settings).is_some(),
                certificate_version: claim
                    .own_certificate(settings)
                    .map_or(0, |certificate| certificate.version),
                affinity: options.has_affinity,
                server_protocol: server_protocol(options.protocol).into(),
                revision: published.revision,
                ..ProxiedName::default()
            };
            match published.target {
                AddressTarget::Instance(id) => {
                    name.instance_id = id.to_string();
                    let instance = state.instances.get(&id)?;
                    name.is_down |= !instance.takes_requests();
                    name.is_awake = instance.answers_quiet_clients(state);
                }
                AddressTarget::LoadBalancer(id) => name.load_balancer_id = id.to_string(),
            }
            if options.requires_login {
                // An older proxy checks no login, so the name must look down to it.
                name.login = Some(NameLogin {
                    name_id: published.id.0,
                    is_down: std::mem::replace(&mut name.is_down, true),
                });
            }
            Some(name)
        });
    let names = Vec::from_iter(names);
    let edge = edge(state, settings.edge).filter(|_| !names.is_empty())?;
    Some((edge, names))
}
