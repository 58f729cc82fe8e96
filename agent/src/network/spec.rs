//! Validates the leader's networks and converts them from protobuf. An invalid network is rejected
//! as a whole, with a reason, and does not affect the others.

mod balancer;
pub mod cable;
pub mod outside;

pub use self::balancer::HealthSpec;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use nube_proto::agent::v1::{
    DesiredNetwork, DesiredSecurityRule, ElasticAddress, NetworkPort, OverlayHost,
    desired_security_rule,
};
use nube_types::limits::{
    PORTS_PER_NETWORK_MAX, RULES_PER_SECURITY_GROUP_MAX, SUBNETS_PER_NETWORK_MAX,
};
use nube_types::net::{IpPrefix, Ipv4Prefix};
use nube_types::{
    ImageId, InstanceId, LoadBalancerId, Name, NetworkId, PlacementEpoch, ProjectId,
    SecurityGroupId, SecurityRuleId, SubnetId,
};

use crate::network::wireguard::key::PublicKeys;

/// VXLAN has 24 bits.
const NUMBER_MAX: u32 = (1 << 24) - 1;
/// IPv6 needs 1280 bytes; 9000 is the usual size of jumbo frames.
const MTU: std::ops::RangeInclusive<u32> = 1_280..=9_000;

/// Cheap to clone, and to compare with an earlier version.
pub type Ports = OrdMap<InstanceId, NetworkPortSpec>;

/// A port as it was and as it is.
pub type PortChange<'a> = (
    InstanceId,
    Option<&'a NetworkPortSpec>,
    Option<&'a NetworkPortSpec>,
);

pub fn changed_ports<'a>(
    before: &'a Ports,
    after: &'a Ports,
) -> impl Iterator<Item = PortChange<'a>> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(id, new) => (*id, None, Some(new)),
        DiffItem::Update {
            old: (_, old),
            new: (id, new),
        } => (*id, Some(old), Some(new)),
        DiffItem::Remove(id, old) => (*id, Some(old), None),
    })
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkSpec {
    pub id: NetworkId,
    /// VXLAN network identifier; names devices and namespaces.
    pub number: u32,
    /// Middle label of DNS names.
    pub name: Name,
    /// Guests reach the internet, and elastic addresses reach guests.
    pub internet_gateway: bool,
    /// MTU of guests' interfaces and of the VXLAN device.
    pub mtu: u16,
    /// In order of their ranges; they do not overlap.
    pub subnets: Vec<SubnetSpec>,
    pub ports: Ports,
    pub groups: BTreeMap<SecurityGroupId, Vec<RuleSpec>>,
    /// Elastic addresses that point into the network.
    pub elastic: BTreeMap<Ipv4Addr, ElasticSpec>,
    pub load_balancers: BTreeMap<LoadBalancerId, LoadBalancerSpec>,
    /// The metadata service shows this. Older controllers do not send it.
    pub project: Option<ProjectId>,
    pub outside: outside::Outside,
    /// Outside names are resolved only for ports that may reach the internet.
    pub restrict_dns: bool,
    /// An exam has removed its routes to the outside. The host reports when that is in force.
    pub is_cut_off: bool,
}

/// A range, and the address in it for which every host answers as the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubnetSpec {
    pub range: Ipv4Prefix,
    pub gateway: Ipv4Addr,
    /// No traffic passes between it and the internet.
    pub private: bool,
    /// The metadata service shows this. Older controllers do not send it.
    pub id: Option<SubnetId>,
}

/// A port, on whatever host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkPortSpec {
    /// First label of the DNS name.
    pub name: Name,
    pub address: Ipv4Addr,
    /// Its only routed IPv6 address.
    pub address_v6: Option<Ipv6Addr>,
    pub mac: [u8; 6],
    /// Overlay address of its host; `None` if it is unreachable.
    pub host: Option<Ipv4Addr>,
    /// How often the instance has been placed; traffic is counted for each placement.
    pub epoch: PlacementEpoch,
    /// It is on this host.
    pub local: bool,
    /// Sorted; each is in `groups`.
    pub groups: Vec<SecurityGroupId>,
    /// The metadata service shows this. Older controllers do not send it.
    pub image: Option<ImageId>,
    /// Per second, in each direction; 0 for no limit.
    pub bandwidth_mbit: u32,
    pub metadata_without_token: bool,
    /// 0 for the default.
    pub metadata_hop_limit: u8,
    /// The clients of its published names that may wake it. It is empty for all.
    pub wake_sources: Vec<IpPrefix>,
    /// One for each further interface, in their order.
    pub cables: Vec<cable::Cable>,
}

impl NetworkPortSpec {
    /// Its host's overlay address, unless that is `own`.
    pub fn remote_host(&self, own: Ipv4Addr) -> Option<Ipv4Addr> {
        self.host.filter(|host| *host != own)
    }
}

/// Which packets a rule is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Any,
    Tcp,
    Udp,
    /// ICMP and ICMPv6.
    Icmp,
    /// A type and maybe a code: of ICMPv6 with an IPv6 range, and otherwise of ICMP.
    IcmpType(u8, Option<u8>),
    /// Another IP protocol.
    Number(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    /// A range of one family.
    Range(IpPrefix),
    /// Ports of the network that carry this group; it is in `groups`.
    Group(SecurityGroupId),
}

/// An allow rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RuleSpec {
    /// The ID names the rule in explanations and counters.
    pub id: SecurityRuleId,
    /// To the guest; otherwise from it.
    pub ingress: bool,
    pub protocol: Protocol,
    /// First and last destination port, in both directions; `None`: all. Only with TCP and UDP.
    pub ports: Option<(u16, u16)>,
    pub peer: Peer,
}

/// What an elastic address points at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElasticTarget {
    Instance(InstanceId),
    LoadBalancer(LoadBalancerId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElasticSpec {
    pub target: ElasticTarget,
    /// This host announces the address.
    pub announced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenerSpec {
    /// TCP or UDP.
    pub protocol: Protocol,
    pub port: u16,
    pub target_port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadBalancerSpec {
    /// Its own address. The controller gives it to no instance.
    pub address: Ipv4Addr,
    /// At least one.
    pub listeners: Vec<ListenerSpec>,
    /// Instances of the network; false for those that are draining and get no new connections.
    pub targets: BTreeMap<InstanceId, bool>,
    pub health: HealthSpec,
    /// If there are any, their ingress rules apply to the clients.
    pub security_groups: Vec<SecurityGroupId>,
    pub keeps_client_address: bool,
    /// This is set as well if the client's address is kept.
    pub applies_security_groups: bool,
    /// The host that announces its public address, even without a target.
    pub edge: Option<Ipv4Addr>,
}

/// `wire` has the network's settings, and those of the `changed` ports that still exist. The other
/// ports and their elastic addresses come from `base`. `taken` follows the ports' addresses.
pub fn network(
    wire: &DesiredNetwork,
    base: Option<&NetworkSpec>,
    changed: &BTreeSet<InstanceId>,
    taken: &mut BTreeSet<Ipv4Addr>,
) -> Result<NetworkSpec, String> {
    let number = Some(wire.number).filter(|number| (1..=NUMBER_MAX).contains(number));
    let mtu = Some(wire.mtu).filter(|mtu| MTU.contains(mtu));
    let groups = groups(wire)?;
    let mut ports = base.map(|base| base.ports.clone()).unwrap_or_default();
    for port in changed.iter().filter_map(|id| ports.remove(id)) {
        taken.remove(&port.address);
    }
    add_ports(&mut ports, taken, &wire.ports, &groups)?;
    let load_balancers = wire
        .load_balancers
        .iter()
        .map(|balancer| balancer::check(balancer, &ports, &groups))
        .collect::<Result<BTreeMap<_, _>, _>>()?;
    let mut public = base.map(|base| base.elastic.clone()).unwrap_or_default();
    public.retain(|_, elastic| match elastic.target {
        ElasticTarget::Instance(id) => !changed.contains(&id),
        ElasticTarget::LoadBalancer(_) => false,
    });
    for address in &wire.addresses {
        public.extend([elastic(address, &ports, &load_balancers)?]);
    }
    let mut outside = outside::check(wire.outside.as_ref().unwrap_or(&Default::default()))?;
    outside
        .ways
        .edges
        .extend(load_balancers.values().filter_map(|balancer| balancer.edge));
    Ok(NetworkSpec {
        id: id("network_id", &wire.network_id)?,
        number: number
            .ok_or_else(|| format!("number: {} is not 1 to {NUMBER_MAX}", wire.number))?,
        name: name(&wire.name)?,
        internet_gateway: wire.internet_gateway || wire.partial_gateway,
        project: wire.project_id.parse().ok(),
        restrict_dns: wire.restrict_dns,
        is_cut_off: wire.cut_off,
        mtu: u16::try_from(mtu.ok_or_else(|| format!("mtu: {}", wire.mtu))?).expect("in range"),
        subnets: subnets(wire)?,
        ports,
        groups,
        elastic: public,
        outside,
        load_balancers,
    })
}

/// Validates a host's overlay address and WireGuard keys.
pub fn host(wire: &OverlayHost) -> Result<(Ipv4Addr, PublicKeys), String> {
    let key = |field: &str, bytes: &[u8]| {
        let wrong = |_| format!("hosts.{field}: {} bytes are not a key", bytes.len());
        bytes.try_into().map_err(wrong)
    };
    let address = wire.address.parse();
    let address = address.map_err(|_| format!("hosts.address: `{}`", wire.address.escape_debug()));
    let keys = PublicKeys {
        current: key("key", &wire.key)?,
        next: match wire.key_next.is_empty() {
            true => None,
            false => Some(key("key_next", &wire.key_next)?),
        },
    };
    Ok((address?, keys))
}

fn id<T: std::str::FromStr>(field: &str, text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| format!("{field}: `{}` is not an ID", text.escape_debug()))
}

fn name(text: &str) -> Result<Name, String> {
    Name::new(text).map_err(|error| format!("name: {error}"))
}

fn address<T: std::str::FromStr>(field: &str, text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| format!("{field}: `{}` is not an address", text.escape_debug()))
}

fn subnets(wire: &DesiredNetwork) -> Result<Vec<SubnetSpec>, String> {
    if wire.subnets.len() > SUBNETS_PER_NETWORK_MAX + 1 {
        return Err("subnets: too many".to_owned());
    }
    let mut subnets = Vec::new();
    for subnet in &wire.subnets {
        let range: Ipv4Prefix = subnet.cidr.parse().map_err(|e| format!("cidr: {e}"))?;
        let gateway: Ipv4Addr = address("gateway", &subnet.gateway)?;
        if !range.has(gateway) {
            return Err(format!("gateway: {gateway} is not in {range}"));
        }
        subnets.push(SubnetSpec {
            range,
            gateway,
            private: subnet.private,
            id: subnet.subnet_id.parse().ok(),
        });
    }
    subnets.sort();
    let overlap = |pair: &[SubnetSpec]| pair[0].range.overlaps(pair[1].range);
    if subnets.windows(2).any(overlap) {
        return Err("subnets: two of them overlap".to_owned());
    }
    Ok(subnets)
}

fn groups(wire: &DesiredNetwork) -> Result<BTreeMap<SecurityGroupId, Vec<RuleSpec>>, String> {
    let mut groups = BTreeMap::new();
    for group in &wire.security_groups {
        if group.rules.len() > RULES_PER_SECURITY_GROUP_MAX {
            return Err("rules: too many".to_owned());
        }
        let rules: Vec<RuleSpec> = group.rules.iter().map(rule).collect::<Result<_, _>>()?;
        groups.insert(id("security_group_id", &group.security_group_id)?, rules);
    }
    let group_ids: BTreeSet<_> = groups.keys().copied().collect();
    for rules in groups.values() {
        let names_unknown_group =
            |rule: &&RuleSpec| matches!(rule.peer, Peer::Group(g) if !group_ids.contains(&g));
        if let Some(rule) = rules.iter().find(names_unknown_group) {
            return Err(format!("rule {}: names a group that is not here", rule.id));
        }
    }
    Ok(groups)
}

fn rule(wire: &DesiredSecurityRule) -> Result<RuleSpec, String> {
    let protocol = protocol(&wire.protocol)?;
    let has_ports = matches!(protocol, Protocol::Tcp | Protocol::Udp);
    let ports = match (wire.port_min, wire.port_max) {
        (0, 0) => None,
        (min, max) if has_ports && min <= max => Some((port(min)?, port(max)?)),
        (min, max) => return Err(format!("ports: {min} to {max}")),
    };
    let peer = match &wire.peer {
        Some(desired_security_rule::Peer::Cidr(cidr)) => {
            Peer::Range(cidr.parse().map_err(|e| format!("cidr: {e}"))?)
        }
        Some(desired_security_rule::Peer::SecurityGroupId(group)) => {
            Peer::Group(id("security_group_id", group)?)
        }
        None => return Err("peer: a rule without one".to_owned()),
    };
    Ok(RuleSpec {
        id: id("rule_id", &wire.rule_id)?,
        ingress: wire.ingress,
        protocol,
        ports,
        peer,
    })
}

fn protocol(text: &str) -> Result<Protocol, String> {
    match text {
        "any" => Ok(Protocol::Any),
        "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        "icmp" => Ok(Protocol::Icmp),
        other => numbered(other).ok_or_else(|| format!("protocol: `{}`", other.escape_debug())),
    }
}

/// Parses a protocol number, `icmp/TYPE` or `icmp/TYPE/CODE`.
fn numbered(text: &str) -> Option<Protocol> {
    let Some(kind) = text.strip_prefix("icmp/") else {
        return text.parse().ok().map(Protocol::Number);
    };
    Some(match kind.split_once('/') {
        Some((kind, code)) => Protocol::IcmpType(kind.parse().ok()?, Some(code.parse().ok()?)),
        None => Protocol::IcmpType(kind.parse().ok()?, None),
    })
}

fn port(number: u32) -> Result<u16, String> {
    u16::try_from(number)
        .ok()
        .filter(|port| *port > 0)
        .ok_or_else(|| format!("port: {number} is not 1 to 65535"))
}

fn add_ports(
    ports: &mut Ports,
    taken: &mut BTreeSet<Ipv4Addr>,
    wire: &[NetworkPort],
    groups: &BTreeMap<SecurityGroupId, Vec<RuleSpec>>,
) -> Result<(), String> {
    if ports.len() + wire.len() > PORTS_PER_NETWORK_MAX {
        return Err("ports: too many".to_owned());
    }
    for wire in wire {
        let port = network_port(wire)?;
        if !taken.insert(port.address) {
            return Err(format!("ports: two have {}", port.address));
        }
        if port.groups.is_empty() || port.groups.iter().any(|group| !groups.contains_key(group)) {
            return Err(format!("ports: {} has no known groups", port.address));
        }
        ports.insert(id("instance_id", &wire.instance_id)?, port);
    }
    Ok(())
}

fn network_port(wire: &NetworkPort) -> Result<NetworkPortSpec, String> {
    let mut groups = wire
        .security_group_ids
        .iter()
        .map(|group| id("security_group_ids", group))
        .collect::<Result<Vec<_>, _>>()?;
    groups.sort_unstable();
    groups.dedup();
    let optional = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    Ok(NetworkPortSpec {
        name: name(&wire.name)?,
        address: address("address", &wire.address)?,
        address_v6: optional(&wire.ipv6_address)
            .map(|text| address("ipv6_address", &text))
            .transpose()?,
        mac: mac(&wire.mac_address)
            .ok_or_else(|| format!("mac_address: {}", wire.mac_address.escape_debug()))?,
        host: optional(&wire.host_address)
            .map(|text| address("host_address", &text))
            .transpose()?,
        epoch: PlacementEpoch(wire.placement_epoch),
        local: wire.local,
        bandwidth_mbit: wire.bandwidth_mbit_per_second,
        metadata_without_token: wire.metadata_without_token,
        metadata_hop_limit: wire.metadata_hop_limit.try_into().unwrap_or_default(),
        cables: cable::check(&wire.cables)?,
        image: wire.image_id.parse().ok(),
        wake_sources: wire
            .wake_sources
            .iter()
            .map(|range| address("wake_sources", range))
            .collect::<Result<_, _>>()?,
        groups,
    })
}

fn elastic(
    wire: &ElasticAddress,
    ports: &Ports,
    load_balancers: &BTreeMap<LoadBalancerId, LoadBalancerSpec>,
) -> Result<(Ipv4Addr, ElasticSpec), String> {
    let public: Ipv4Addr = address("address", &wire.address)?;
    let target = match (wire.instance_id.as_str(), wire.load_balancer_id.as_str()) {
        (instance, "") => {
            let instance = id("instance_id", instance)?;
            ports
                .contains_key(&instance)
                .then_some(ElasticTarget::Instance(instance))
        }
        ("", balancer) => {
            let balancer = id("load_balancer_id", balancer)?;
            load_balancers
                .contains_key(&balancer)
                .then_some(ElasticTarget::LoadBalancer(balancer))
        }
        _ => None,
    };
    let target = target.ok_or_else(|| format!("addresses: {public} points at nothing here"))?;
    let announced = wire.announced;
    Ok((public, ElasticSpec { target, announced }))
}

pub(crate) fn mac(text: &str) -> Option<[u8; 6]> {
    let mut bytes = [0; 6];
    let mut parts = text.split(':');
    for byte in &mut bytes {
        let part = parts.next().filter(|part| part.len() == 2)?;
        if !part.bytes().all(|b| b.is_ascii_hexdigit()) {
            return None;
        }
        *byte = u8::from_str_radix(part, 16).ok()?;
    }
    // The lowest bit marks a multicast address, which is not a valid source.
    (parts.next().is_none() && bytes[0] & 1 == 0).then_some(bytes)
}
