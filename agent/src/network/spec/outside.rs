//! How a network is connected to the operator's networks. An edge is named by its overlay address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use nube_proto::agent::v1::{self, public_prefix::Way};
use nube_proto::v1::ServerProtocol;
use nube_types::net::{Ipv4Prefix, PublicPrefix, is_interface_name};

use super::{ElasticTarget, id};
use super::{address, port};

/// An address with its first and last port.
pub type OpenRange = (Ipv4Addr, u16, u16);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outside {
    pub ports: Vec<Forwarded>,
    pub nats: Vec<Nat>,
    /// What the ACL does not allow: whether it is egress, and whether it is IPv6.
    pub denied: Vec<(bool, bool)>,
    pub ways: Ways,
    pub names: Vec<Proxied>,
}

/// A private subnet with a route to a NAT gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Nat {
    pub range: Ipv4Prefix,
    pub address: Ipv4Addr,
    pub edge: Ipv4Addr,
}

/// What routes and the guard depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ways {
    /// The prefixes that the network uses, with their edges. `None` is on the hosts' link.
    pub prefixes: BTreeMap<PublicPrefix, Option<Ipv4Addr>>,
    /// The edges of the network's exposed ports, prefixes, NAT gateways, load balancers and names.
    pub edges: BTreeSet<Ipv4Addr>,
    pub lan: Option<Lan>,
    /// Where the guests of all networks can be reached.
    pub open_ranges: BTreeSet<OpenRange>,
    pub open_prefixes: BTreeSet<PublicPrefix>,
    /// The addresses of hosts and controllers, which guests must not reach.
    pub closed: Vec<IpAddr>,
    /// The routing table that lists public addresses for a routing daemon, or 0 for none.
    pub export_table: u32,
    /// The edge that runs the proxy, if the network has published names.
    pub proxy: Option<Ipv4Addr>,
    /// Where the guests of all networks can reach the proxy.
    pub proxy_sockets: BTreeSet<SocketAddr>,
    pub blocks_mail: bool,
}

/// An exposed port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forwarded {
    /// The protocol's name in nftables.
    pub protocol: &'static str,
    pub public: SocketAddrV4,
    pub target: SocketAddrV4,
    pub edge: Ipv4Addr,
    /// The public address is from a pool, and not the edge's own.
    pub is_pooled: bool,
}

/// A published name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proxied {
    pub name: String,
    pub target: ElasticTarget,
    /// The instance's port, or that of a listener.
    pub port: u16,
    pub is_down: bool,
    pub is_secure: bool,
    /// This is 0 if the name has no certificate of its own.
    pub certificate_version: u64,
    pub options: NameOptions,
    pub revision: u64,
    /// The target is known not to sleep.
    pub is_awake: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NameOptions {
    /// If the name requires a login, this is its id, which each visitor's ticket must have.
    pub login: Option<u64>,
    pub has_affinity: bool,
    pub protocol: ServerProtocol,
}

/// An external network in which guests have their addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lan {
    pub interface: String,
    pub whole: Ipv4Prefix,
    pub router: Ipv4Addr,
}

impl Ways {
    /// Returns the edges other than this host. A host without an overlay address has none.
    pub fn remote_edges(&self, own: Option<Ipv4Addr>) -> impl Iterator<Item = Ipv4Addr> {
        self.edges
            .iter()
            .copied()
            .filter(move |edge| own.is_some_and(|own| own != *edge))
    }
}

pub(super) fn check(wire: &v1::Outside) -> Result<Outside, String> {
    let mut ports = Vec::new();
    let mut ways = Ways::default();
    for exposed in &wire.ports {
        ports.push(forwarded(exposed)?);
    }
    for prefix in &wire.prefixes {
        ways.open_prefixes.insert(PublicPrefix(prefix.bits));
        let edge = match &prefix.way {
            Some(Way::Edge(edge)) => Some(address("edge", edge)?),
            Some(Way::OnLink(_)) => None,
            None => continue,
        };
        ways.prefixes.insert(PublicPrefix(prefix.bits), edge);
    }
    for range in &wire.open_ranges {
        ways.open_ranges.insert((
            address("address", &range.address)?,
            port(range.first)?,
            port(range.last)?,
        ));
    }
    ways.lan = wire.lan.as_ref().map(lan).transpose()?;
    ways.edges = ports
        .iter()
        .map(|port| port.edge)
        .chain(ways.prefixes.values().flatten().copied())
        .collect();
    ways.closed = wire
        .closed
        .iter()
        .map(|text| address("closed", text))
        .collect::<Result<_, _>>()?;
    ways.export_table = wire.export_table;
    ways.blocks_mail = wire.blocks_mail;
    for socket in &wire.proxy_sockets {
        ways.proxy_sockets.insert(address("proxy_sockets", socket)?);
    }
    let nats = wire
        .nat_routes
        .iter()
        .map(nat)
        .collect::<Result<Vec<_>, _>>()?;
    ways.edges.extend(nats.iter().map(|nat| nat.edge));
    let denied = wire
        .denied
        .iter()
        .map(|denial| (denial.egress, denial.ipv6))
        .collect();
    let names = wire
        .names
        .iter()
        .map(proxied)
        .collect::<Result<Vec<_>, _>>()?;
    ways.proxy = (!names.is_empty())
        .then(|| address("proxy_edge", &wire.proxy_edge))
        .transpose()?;
    ways.edges.extend(ways.proxy);
    Ok(Outside {
        ports,
        nats,
        denied,
        ways,
        names,
    })
}

fn lan(wire: &v1::Lan) -> Result<Lan, String> {
    let interface = Some(wire.interface.clone()).filter(|name| is_interface_name(name));
    Ok(Lan {
        interface: interface.ok_or("interface: not a name")?,
        whole: address("cidr", &wire.cidr)?,
        router: address("router", &wire.router)?,
    })
}

fn forwarded(exposed: &v1::ForwardedPort) -> Result<Forwarded, String> {
    let protocol = ["tcp", "udp"]
        .into_iter()
        .find(|word| *word == exposed.protocol);
    Ok(Forwarded {
        protocol: protocol.ok_or("exposed port: neither tcp nor udp")?,
        public: SocketAddrV4::new(address("address", &exposed.address)?, port(exposed.port)?),
        target: SocketAddrV4::new(
            address("target", &exposed.target)?,
            port(exposed.target_port)?,
        ),
        edge: address("edge", &exposed.edge)?,
        is_pooled: exposed.is_pooled,
    })
}

fn nat(route: &v1::NatRoute) -> Result<Nat, String> {
    Ok(Nat {
        range: address("cidr", &route.cidr)?,
        address: address("address", &route.address)?,
        edge: address("edge", &route.edge)?,
    })
}

fn proxied(wire: &v1::ProxiedName) -> Result<Proxied, String> {
    // The name becomes part of the proxy's files and commands.
    if !nube_types::hostname::is_canonical(&wire.name) {
        return Err(format!(
            "names: `{}` is not a DNS name",
            wire.name.escape_debug()
        ));
    }
    let target = match wire.instance_id.as_str() {
        "" => ElasticTarget::LoadBalancer(id("load_balancer_id", &wire.load_balancer_id)?),
        instance => ElasticTarget::Instance(id("instance_id", instance)?),
    };
    Ok(Proxied {
        name: wire.name.clone(),
        target,
        port: port(wire.port)?,
        is_down: wire.login.map_or(wire.is_down, |login| login.is_down),
        is_secure: wire.is_secure,
        certificate_version: wire.certificate_version,
        options: NameOptions {
            login: wire.login.map(|login| login.name_id),
            has_affinity: wire.affinity,
            protocol: wire.server_protocol(),
        },
        revision: wire.revision,
        is_awake: wire.is_awake,
    })
}
