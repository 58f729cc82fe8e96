//! Resolves the source and destination of a path.

use std::net::{IpAddr, Ipv4Addr};

use nube_state::network::published_name::PublishedName;
use nube_state::network::uplink::{external, port_range};
use nube_state::network::{address, load_balancer, network};
use nube_state::{Address, Instance, InstanceState, LoadBalancer, Network, State};
use nube_types::{Name, ProjectId, net};
use tonic::Status;

use crate::api::network::published_name;
use crate::api::resolve;
use crate::wire::status;

const INTERNET: &str = "internet";
const RULE: &str = "an instance (name or id), an address, or `internet`";

#[derive(Debug, Clone, Copy)]
pub(super) enum From<'a> {
    Port(&'a Instance),
    /// `None` means any address.
    Internet(Option<IpAddr>),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum To<'a> {
    /// A guest's private IPv4 or IPv6 address.
    Port(&'a Instance, IpAddr),
    /// An instance reached from outside, with its elastic address if it has one.
    Outside(&'a Instance, Option<&'a Address>),
    /// The load balancer's address in its network.
    Balancer(&'a LoadBalancer),
    Elastic(&'a Address),
    Published(&'a PublishedName),
    /// An address on which the operator offers ports.
    Shared(ProjectId, Ipv4Addr),
    /// `None` means any address.
    Internet(Option<IpAddr>),
    /// The metadata service or DNS resolver, which each host serves locally.
    Service(IpAddr),
    /// An unassigned or unroutable address.
    Nobody(IpAddr),
}

pub(super) fn private_ipv4(instance: &Instance) -> Ipv4Addr {
    Ipv4Addr::from_bits(instance.address)
}

/// The project's live instances that have this address.
fn holders(state: &State, project: ProjectId, address: IpAddr) -> Vec<&Instance> {
    let instances = state.instances_of(project, None);
    instances
        .filter(|instance| instance.state != InstanceState::Deleted)
        .filter(|instance| match address {
            IpAddr::V4(address) => private_ipv4(instance) == address,
            IpAddr::V6(_) => instance.ipv6() == address,
        })
        .collect()
}

/// Returns whether a client outside the project's networks can have this address.
fn is_outside(state: &State, project: ProjectId, address: IpAddr) -> bool {
    let IpAddr::V4(address) = address else {
        return net::is_public(address);
    };
    let mut lans = network::of_project(state, project)
        .filter_map(|network| external::of_network(state, network.id));
    !(address.is_private() || address.is_link_local() || net::TRANSIT.has(address))
        || lans.any(|external| external.lan.whole.has(address))
}

fn instance<'a>(
    state: &'a State,
    project: ProjectId,
    field: &str,
    reference: &str,
) -> Result<&'a Instance, Status> {
    let is_id = reference.starts_with(nube_types::InstanceId::PREFIX);
    if !is_id && Name::new(reference).is_err() {
        return Err(status::invalid(field, RULE));
    }
    resolve::instance(state, project, reference)
}

impl<'a> From<'a> {
    pub(super) fn read(
        state: &'a State,
        project: ProjectId,
        reference: &str,
    ) -> Result<Self, Status> {
        const FIELD: &str = "from";
        if reference == INTERNET {
            return Ok(Self::Internet(None));
        }
        let Ok(address) = reference.parse::<IpAddr>() else {
            return instance(state, project, FIELD, reference).map(Self::Port);
        };
        match (holders(state, project, address).as_slice(), address) {
            ([instance], _) => Ok(Self::Port(instance)),
            ([], _) if is_outside(state, project, address) => Ok(Self::Internet(Some(address))),
            ([], _) => Err(status::not_found("instance", reference)),
            (several, _) => {
                let rule = format!("{} instances have it: name one", several.len());
                Err(status::invalid(FIELD, rule))
            }
        }
    }

    pub(super) fn describe(self) -> String {
        match self {
            Self::Port(instance) => instance.name.to_string(),
            Self::Internet(None) => "the internet".to_owned(),
            Self::Internet(Some(address)) => address.to_string(),
        }
    }
}

impl<'a> To<'a> {
    pub(super) fn read(
        state: &'a State,
        project: ProjectId,
        from: From<'a>,
        reference: &str,
    ) -> Result<Self, Status> {
        const FIELD: &str = "to";
        let address = reference.parse::<IpAddr>();
        match (from, address) {
            (From::Internet(_), _) if reference == INTERNET => {
                Err(status::invalid(FIELD, "`from` is the internet already"))
            }
            _ if reference == INTERNET => Ok(Self::Internet(None)),
            // The names of instances and load balancers have no dot.
            (_, Err(_)) if reference.contains('.') => {
                published_name::resolve(state, project, reference).map(Self::Published)
            }
            (From::Port(from), Ok(address)) => Ok(Self::from_port(state, from, address)),
            (From::Internet(_), Ok(address)) => Ok(Self::from_outside(state, project, address)),
            (From::Port(from), Err(_)) => {
                let to = instance(state, project, FIELD, reference)?;
                if to.id == from.id {
                    return Err(status::invalid(FIELD, "the same instance as `from`"));
                }
                Ok(Self::Port(to, private_ipv4(to).into()))
            }
            (From::Internet(_), Err(_)) => {
                if resolve::instance(state, project, reference).is_err()
                    && let Ok(balancer) = resolve::load_balancer(state, project, reference)
                {
                    return Ok(Self::Balancer(balancer));
                }
                let to = instance(state, project, FIELD, reference)?;
                Ok(Self::Outside(to, address::of_instance(state, to.id)))
            }
        }
    }

    /// Resolves an address within the network of `from`.
    fn from_port(state: &'a State, from: &Instance, address: IpAddr) -> Self {
        let Some(network) = state.networks.get(&from.network) else {
            return Self::Nobody(address);
        };
        let instance = network::instances(state, network.id).find(|instance| match address {
            IpAddr::V4(address) => private_ipv4(instance) == address,
            IpAddr::V6(_) => instance.ipv6() == address,
        });
        if let Some(instance) = instance {
            return Self::Port(instance, address);
        }
        let IpAddr::V4(v4) = address else {
            let is_metadata = address == IpAddr::V6(net::METADATA_V6);
            return match is_metadata {
                // An IPv6 address that no guest of the network has is a service, public, or unused.
                true => Self::Service(address),
                false if net::is_public(address) => Self::Internet(Some(address)),
                false => Self::Nobody(address),
            };
        };
        let mut balancers = load_balancer::of_network(state, network.id);
        if let Some(balancer) = balancers.find(|balancer| balancer.address == v4.to_bits()) {
            return Self::Balancer(balancer);
        }
        match v4 {
            net::METADATA | net::RESOLVER => Self::Service(address),
            _ if port_range::on(state, v4.to_bits()).is_some() => Self::Shared(network.project, v4),
            _ if is_inside(state, network, v4)
                && external::of_network(state, network.id).is_none() =>
            {
                Self::Nobody(address)
            }
            _ if v4.is_link_local() || net::TRANSIT.has(v4) => Self::Nobody(address),
            _ => Self::elastic(state, network.project, v4)
                .map_or(Self::Internet(Some(address)), Self::Elastic),
        }
    }

    /// Resolves an address as a client on the internet reaches it.
    fn from_outside(state: &'a State, project: ProjectId, address: IpAddr) -> Self {
        let IpAddr::V4(v4) = address else {
            return holders(state, project, address)
                .first()
                .map_or(Self::Nobody(address), |instance| {
                    Self::Port(instance, address)
                });
        };
        match (
            Self::elastic(state, project, v4),
            holders(state, project, address).first(),
        ) {
            (Some(elastic), _) => Self::Elastic(elastic),
            (None, Some(instance)) => {
                Self::Outside(instance, address::of_instance(state, instance.id))
            }
            (None, None) if port_range::on(state, v4.to_bits()).is_some() => {
                Self::Shared(project, v4)
            }
            (None, None) => Self::Nobody(address),
        }
    }

    /// Finds the project's elastic address. Those of other projects count as internet addresses.
    fn elastic(state: &'a State, project: ProjectId, address: Ipv4Addr) -> Option<&'a Address> {
        address::by_number(state, address.to_bits()).filter(|held| held.project == project)
    }

    pub(super) fn describe(self) -> String {
        match self {
            Self::Port(instance, address) => format!("{} ({address})", instance.name),
            Self::Outside(instance, _) => instance.name.to_string(),
            Self::Balancer(balancer) => format!("load balancer {}", balancer.name),
            Self::Published(published) => published.name.clone(),
            Self::Shared(_, address) => address.to_string(),
            Self::Elastic(held) => Ipv4Addr::from_bits(held.address).to_string(),
            Self::Internet(None) => "the internet".to_owned(),
            Self::Internet(Some(address)) => address.to_string(),
            Self::Service(address) | Self::Nobody(address) => address.to_string(),
        }
    }
}

fn is_inside(state: &State, network: &Network, address: Ipv4Addr) -> bool {
    let subnets = network::subnets(state, network.id);
    subnets.iter().any(|subnet| subnet.range.has(address))
}
