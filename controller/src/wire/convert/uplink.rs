//! Converts the uplink and exposed ports.

use std::net::Ipv4Addr;

use nube_billing::EXPOSED_PORT;
use nube_proto::v1;
use nube_state::exposed_port::{self, ExposedPort};
use nube_state::uplink::{self, ipv6, port_range};
use nube_state::{AddressTarget, Kind, State};
use nube_types::NodeId;

use super::{id_or_empty, labels, quote};

pub fn uplink(state: &State) -> v1::Uplink {
    let uplink = uplink::of(state);
    let host = |id: NodeId| id_or_empty(state.nodes.get(&id).map(|it| &it.facts.name));
    let ranges = uplink.port_ranges.iter().map(|it| v1::PortRange {
        address: Ipv4Addr::from(it.ports.address).to_string(),
        ports: it.ports.numbers(),
        node: host(it.node),
        exposed: u32::try_from(it.ports.exposed(state).count()).unwrap_or(u32::MAX),
    });
    let prefixes = uplink.prefixes.iter().map(|(prefix, node)| v1::Ipv6Prefix {
        cidr: prefix.whole().to_string(),
        node: node.map(host).unwrap_or_default(),
        instances: ipv6::instance_count(state, *prefix),
    });
    let networks = uplink.external.iter().map(|(name, it)| {
        let owner = |id| {
            Some(
                state
                    .projects
                    .get(&state.networks.get(id)?.project)?
                    .name
                    .to_string(),
            )
        };
        v1::ExternalNetwork {
            name: name.to_string(),
            cidr: it.lan.range.to_string(),
            interface: it.lan.interface.clone(),
            router: format!("{}/{}", it.lan.router, it.lan.whole.length()),
            zone: id_or_empty(it.lan.zone.as_ref()),
            projects: it
                .networks
                .iter()
                .filter(|it| *it.1)
                .filter_map(|it| owner(it.0))
                .collect(),
        }
    });
    v1::Uplink {
        link_mtu: uplink.link_mtu(),
        guest_mtu: uplink.guest_mtu(),
        export_table: uplink.export_table,
        port_ranges: ranges.collect(),
        ipv6_prefixes: prefixes.collect(),
        external_networks: networks.collect(),
        revision: state.index,
    }
}

pub fn exposed_port(state: &State, it: &ExposedPort) -> v1::ExposedPort {
    let place = exposed_port::place(state, it.target);
    let edge = port_range::on(state, it.address).and_then(|it| state.nodes.get(&it.node));
    v1::ExposedPort {
        id: it.id.to_string(),
        project_id: it.project.to_string(),
        target_id: match it.target {
            AddressTarget::Instance(id) => id.to_string(),
            AddressTarget::LoadBalancer(id) => id.to_string(),
        },
        target_name: id_or_empty(place.as_ref().map(|it| it.name)),
        protocol: it.service.word().to_owned(),
        port: it.service.port.into(),
        public_address: it.public().ip().to_string(),
        public_port: it.public_port.into(),
        forwarded: place.and_then(|it| it.node) != edge.map(|it| it.facts.id),
        host_unreachable: !edge.is_some_and(|it| it.reachable),
        price_nanos_per_hour: quote(state, it.project).hourly(EXPOSED_PORT, 1).0,
        currency: state.prices.currency.clone(),
        created_at_ms: it.created_at.0,
        revision: it.revision,
        labels: labels(state, Kind::ExposedPort, it.id.0),
    }
}

pub(super) fn exposed_ports(state: &State, target: AddressTarget) -> Vec<v1::ExposedPort> {
    let mut all =
        Vec::from_iter(exposed_port::of(state, target.key()).map(|it| exposed_port(state, it)));
    all.sort_by_key(|it| it.port);
    all
}
