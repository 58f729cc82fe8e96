//! How the operator's networks reach guests: port ranges, IPv6 prefixes, external networks and the
//! MTU. An *edge* is a host through which a public address enters the cluster. It takes part in
//! every network that uses the address, also without a guest in it.

pub mod external;
pub mod ipv6;
pub mod mail;
pub mod port_range;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::LazyLock;

use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::limits::{GUEST_MTU, LINK_MTU_MAX, LINK_MTU_MIN, OVERLAY_BYTES};
use nube_types::net::PublicPrefix;
use nube_types::{Name, NetworkId, NodeId, ProjectId};

use self::external::{External, Lan};
use self::port_range::{PortRange, Ports};
use crate::cluster::event::Note;
use crate::network::{load_balancer, proxy};
use crate::network::{nat_gateway, network, subnet};
use crate::table::Record;
use crate::{Kind, Node, Outcome, Refusal, State, resource};

/// The kernel reserves the routing tables 253 to 255.
const EXPORT_TABLE_MAX: u32 = 252;

/// The cluster's uplink settings. Their table has at most one record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Uplink {
    /// The MTU of new instances, or `None` for [`GUEST_MTU`].
    #[n(0)]
    pub guest_mtu: Option<u32>,
    /// The routing table in which hosts list the addresses that they announce, or 0 for none.
    #[n(1)]
    pub export_table: u32,
    /// Ranges of one address have the same edge.
    #[n(2)]
    pub port_ranges: Vec<PortRange>,
    /// Each IPv6 prefix with its edge, or with `None` if it is on the hosts' link.
    #[n(3)]
    pub prefixes: BTreeMap<PublicPrefix, Option<NodeId>>,
    #[n(4)]
    pub external: BTreeMap<Name, External>,
    #[n(5)]
    pub survey: Survey,
    /// The projects that are exempt from the block of port 25. `None` means that it is not blocked.
    #[n(6)]
    pub mail_projects: Option<BTreeSet<ProjectId>>,
}

impl Record for Uplink {
    type Key = u32;
    fn key(&self) -> u32 {
        0
    }
}

/// What the leader last saw of the machines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Survey {
    #[n(0)]
    pub hosts: BTreeMap<NodeId, Links>,
    #[n(1)]
    pub controllers: BTreeSet<IpAddr>,
    /// The addresses of external networks for which other machines answer.
    #[n(2)]
    pub occupied: BTreeSet<u32>,
}

/// What the survey found on one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Links {
    #[n(0)]
    pub addresses: BTreeSet<IpAddr>,
    /// The interfaces of external networks that the host should have, but lacks.
    #[n(1)]
    pub missing: BTreeSet<String>,
}

/// A public address or prefix that a network uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    Address(u32),
    Prefix(PublicPrefix),
    /// The proxy for published names.
    Proxy,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    #[n(0)]
    LinkMtu(#[n(0)] u32),
    #[n(1)]
    ExportTable(#[n(0)] u32),
    #[n(2)]
    AddPorts(#[n(0)] Ports, #[n(1)] NodeId),
    #[n(3)]
    RemovePorts(#[n(0)] Ports),
    #[n(4)]
    AddPrefix(#[n(0)] PublicPrefix, #[n(1)] Option<NodeId>),
    #[n(5)]
    RemovePrefix(#[n(0)] PublicPrefix),
    #[n(6)]
    AddExternal(#[n(0)] Name, #[n(1)] Lan),
    #[n(7)]
    RemoveExternal(#[n(0)] Name),
    /// Gives a project an external network. The id is used if the project has no network for it.
    #[n(8)]
    Grant(#[n(0)] Name, #[n(1)] ProjectId, #[n(2)] NetworkId),
    #[n(9)]
    Revoke(#[n(0)] Name, #[n(1)] ProjectId),
    /// Exempts a project from the block of port 25. `None` ends the block for all.
    #[n(10)]
    AllowMail(#[n(0)] Option<ProjectId>),
    /// Ends a project's exemption. `None` starts the block of port 25.
    #[n(11)]
    BlockMail(#[n(0)] Option<ProjectId>),
    /// Gives the port ranges of the first address, and their exposed ports, the second one.
    #[n(12)]
    MovePorts(#[n(0)] u32, #[n(1)] u32),
}

/// Returns the cluster's uplink settings, or the defaults if none are stored.
pub fn current(state: &State) -> &Uplink {
    static NONE: LazyLock<Uplink> = LazyLock::new(Uplink::default);
    state.uplink.get(&0).unwrap_or(&NONE)
}

impl Uplink {
    pub fn guest_mtu(&self) -> u32 {
        self.guest_mtu.unwrap_or(GUEST_MTU)
    }

    pub fn link_mtu(&self) -> u32 {
        self.guest_mtu() + OVERLAY_BYTES
    }
}

/// Returns each entry that is on one host, with that host.
fn hosted_entries(state: &State) -> impl Iterator<Item = (Entry, NodeId)> {
    let uplink = current(state);
    let addresses = uplink
        .port_ranges
        .iter()
        .map(|range| (Entry::Address(range.ports.address), range.node));
    let prefixes = uplink
        .prefixes
        .iter()
        .filter_map(|(prefix, edge)| Some((Entry::Prefix(*prefix), (*edge)?)));
    let proxy = proxy::settings(state).map(|settings| (Entry::Proxy, settings.edge));
    addresses.chain(prefixes).chain(proxy)
}

/// Returns the networks that use an entry, each with its number of users.
pub fn users(state: &State, entry: Entry) -> impl Iterator<Item = (NetworkId, u32)> {
    let keys = (entry, NetworkId(0))..=(entry, NetworkId(u64::MAX));
    state
        .derived
        .network
        .entries
        .range(keys)
        .map(|(&(_, network), &count)| (network, count))
}

pub fn uses(state: &State, network: NetworkId, entry: Entry) -> bool {
    state
        .derived
        .network
        .entries
        .contains_key(&(entry, network))
}

/// Returns the edges of a network, including those of its NAT gateways and load balancers. A host
/// may appear twice.
pub fn edges(state: &State, network: NetworkId) -> impl Iterator<Item = NodeId> {
    let uplink_edges = hosted_entries(state)
        .filter(move |&(entry, _)| uses(state, network, entry))
        .map(|(_, edge)| edge);
    let gateways = nat_gateway::owned_by(state, (Kind::Network, network.0));
    let balancers = load_balancer::of_network(state, network);
    uplink_edges
        .chain(gateways.map(|gateway| gateway.edge))
        .chain(balancers.filter_map(|balancer| balancer.edge))
}

/// Returns the networks of which a host is an edge. A network may appear twice.
pub(crate) fn entering_at(state: &State, node: NodeId) -> impl Iterator<Item = NetworkId> {
    let uplink_networks = hosted_entries(state)
        .filter(move |&(_, edge)| edge == node)
        .flat_map(|(entry, _)| users(state, entry))
        .map(|(network, _)| network);
    let gateways = nat_gateway::owned_by(state, (Kind::Node, node.0));
    let balancers = load_balancer::edge::announced_by(state, node);
    uplink_networks
        .chain(gateways.map(|gateway| gateway.network))
        .chain(balancers.map(|balancer| balancer.network))
}

/// Returns why a host cannot take an instance of this network and type, or `None` if it can.
pub fn why_unsuitable(
    state: &State,
    node: &Node,
    network: NetworkId,
    instance_type: &str,
) -> Option<&'static str> {
    let needs_options = || {
        uses(state, network, Entry::Proxy)
            || load_balancer::of_network(state, network)
                .any(|balancer| !balancer.options.is_default())
    };
    let is_too_old = (!node.can(Ability::ServesUplink)
        && needs_uplink(state, network, instance_type))
        || (!node.can(Ability::ServesNetworkOptions) && needs_options())
        || (!node.can(Ability::CarriesSegments) && super::segment::is_used_in(state, network));
    if is_too_old {
        return Some("its agent is too old for this network or type");
    }
    let external = external::of_network(state, network)?;
    let links = current(state).survey.hosts.get(&node.facts.id)?;
    links
        .missing
        .contains(&external.lan.interface)
        .then_some("it lacks the external network's interface")
}

/// Returns whether an instance of this network and type has a setting that an older agent ignores.
fn needs_uplink(state: &State, id: NetworkId, instance_type: &str) -> bool {
    let network = state.networks.get(&id);
    let instance_type = state.instance_types.get(&instance_type.to_owned());
    current(state).guest_mtu.is_some()
        || external::of_network(state, id).is_some()
        || network.is_some_and(|network| network.closed().next().is_some())
        || edges(state, id).next().is_some()
        || ipv6::is_used(state, id)
        || subnet::subnets(state, id)
            .iter()
            .any(|subnet| subnet.public_ipv6)
        || instance_type.is_some_and(|instance_type| instance_type.bandwidth_mbit.is_some())
}

/// Updates the edges of port ranges, NAT gateways and load balancers. Call it after a host has come
/// or gone.
pub(crate) fn follow_hosts(state: &mut State) {
    port_range::follow_hosts(state);
    nat_gateway::follow_hosts(state);
    load_balancer::edge::follow_hosts(state);
}

/// Returns the hosts that lack the interface of an external network.
pub fn hosts_lacking_interfaces(state: &State) -> impl Iterator<Item = NodeId> {
    let hosts = current(state).survey.hosts.iter();
    hosts
        .filter(|(_, links)| !links.missing.is_empty())
        .map(|(node, _)| *node)
}

/// Refuses a new setting while any host has an older agent, which would ignore it.
pub(crate) fn check_agents(state: &State) -> Result<(), Refusal> {
    match state.hosts().find(|host| !host.can(Ability::ServesUplink)) {
        Some(outdated) => Err(Refusal::conflict(
            Kind::Node,
            &outdated.facts.name,
            "has an agent older than 0.3.0; upgrade it first",
        )),
        None => Ok(()),
    }
}

/// Refuses a host that cannot be an edge.
pub(super) fn check_edge(state: &State, id: NodeId) -> Result<(), Refusal> {
    let node = state.nodes.get(&id).filter(|node| !node.trust.gone);
    let facts = &node.ok_or_else(|| resource::absent::<Node>(&id))?.facts;
    let why = "has no overlay address; set `overlay_address` in its agent's configuration";
    facts
        .overlay_address
        .map(drop)
        .ok_or_else(|| Refusal::conflict(Kind::Node, &facts.name, why))
}

pub(crate) fn in_use(address: impl ToString, why: impl Into<String>) -> Refusal {
    Refusal::AddressInUse {
        address: address.to_string(),
        why: why.into(),
    }
}

pub(crate) fn change(state: &mut State, change: &Change) -> Result<Outcome, Refusal> {
    use Change::*;
    if matches!(
        change,
        LinkMtu(_) | ExportTable(1..) | AddPorts(..) | AddPrefix(..) | AddExternal(..)
    ) {
        check_agents(state)?;
    }
    let mut uplink = current(state).clone();
    match change {
        LinkMtu(mtu @ LINK_MTU_MIN..=LINK_MTU_MAX) => {
            uplink.guest_mtu =
                Some(mtu - OVERLAY_BYTES).filter(|guest_mtu| *guest_mtu != GUEST_MTU);
        }
        LinkMtu(mtu) => {
            let rule = format!(
                "{mtu} is not {LINK_MTU_MIN} to {LINK_MTU_MAX}: the guests' IPv6 needs 1280 bytes, \
                 and the overlay {OVERLAY_BYTES}; connect the hosts with larger links"
            );
            return Err(Refusal::invalid("link_mtu", rule));
        }
        ExportTable(table @ ..=EXPORT_TABLE_MAX) => uplink.export_table = *table,
        ExportTable(table) => {
            let rule = format!("{table} is not 1 to {EXPORT_TABLE_MAX}, or 0 for none");
            return Err(Refusal::invalid("export_table", rule));
        }
        AddPorts(ports, node) => port_range::add(state, &mut uplink, *ports, *node)?,
        RemovePorts(ports) => port_range::remove(state, &mut uplink, *ports)?,
        MovePorts(from, to) => port_range::move_to(state, &mut uplink, *from, *to)?,
        AddPrefix(prefix, node) => ipv6::add(state, &mut uplink, *prefix, *node)?,
        RemovePrefix(prefix) => ipv6::remove(state, &mut uplink, *prefix)?,
        AddExternal(name, lan) => external::add(state, &mut uplink, name, lan)?,
        RemoveExternal(name) => external::remove(state, &mut uplink, name)?,
        Grant(name, project, id) => return external::grant(state, name, *project, *id),
        Revoke(name, project) => return external::revoke(state, name, *project),
        AllowMail(project) => mail::allow(state, &mut uplink, *project)?,
        BlockMail(project) => mail::block(state, &mut uplink, *project)?,
    }
    store(state, uplink);
    Ok(Outcome::Done)
}

/// Stores settings of the whole cluster, which every network carries to its hosts.
fn store(state: &mut State, uplink: Uplink) {
    if uplink != *current(state) {
        let networks = Vec::from_iter(state.networks.iter().map(|network| network.id));
        store_for(state, uplink, networks);
    }
}

/// Stores the settings, and sends these networks to their hosts again.
fn store_for(state: &mut State, uplink: Uplink, networks: Vec<NetworkId>) {
    state.uplink.put(uplink);
    for network in networks {
        network::touch(state, network);
    }
}

pub(crate) fn record_survey(state: &mut State, survey: Survey) -> Result<Outcome, Refusal> {
    let uplink = Uplink {
        survey,
        ..current(state).clone()
    };
    let ipv6_networks = uplink
        .prefixes
        .keys()
        .flat_map(|prefix| users(state, Entry::Prefix(*prefix)))
        .map(|(network, _)| network);
    let external_networks = uplink
        .external
        .values()
        .flat_map(|external| external.networks.keys().copied());
    let networks = ipv6_networks.chain(external_networks).collect();
    let sockets = proxy::sockets_for_guests(state);
    store_for(state, uplink, networks);
    proxy::follow_sockets(state, &sockets);
    Ok(Outcome::Done)
}

pub(crate) fn note(state: &State, change: &Change) -> Note {
    let grantee = |name, id: &_| {
        format!(
            "{name}, project {}",
            crate::billing::account::project_name(state, *id)
        )
    };
    let sender = |project: &Option<ProjectId>| match project {
        Some(id) => crate::billing::account::project_name(state, *id).to_string(),
        None => "all projects".to_owned(),
    };
    let (action, detail) = match change {
        Change::LinkMtu(mtu) => ("uplink.mtu", mtu.to_string()),
        Change::ExportTable(table) => ("uplink.export", table.to_string()),
        Change::AddPorts(ports, _) => ("uplink.add_ports", ports.to_string()),
        Change::RemovePorts(ports) => ("uplink.remove_ports", ports.to_string()),
        Change::MovePorts(from, to) => {
            let [from, to] = [*from, *to].map(std::net::Ipv4Addr::from);
            ("uplink.move_ports", format!("{from} to {to}"))
        }
        Change::AddPrefix(prefix, _) => ("uplink.add_ipv6", prefix.whole().to_string()),
        Change::RemovePrefix(prefix) => ("uplink.remove_ipv6", prefix.whole().to_string()),
        Change::AddExternal(name, lan) => ("uplink.add_network", format!("{name}, {}", lan.range)),
        Change::RemoveExternal(name) => ("uplink.remove_network", name.to_string()),
        Change::Grant(name, project, _) => ("uplink.grant", grantee(name, project)),
        Change::Revoke(name, project) => ("uplink.revoke", grantee(name, project)),
        Change::AllowMail(project) => ("uplink.allow_mail", sender(project)),
        Change::BlockMail(project) => ("uplink.block_mail", sender(project)),
    };
    Note::new(action, Kind::Uplink, "", "").detail(detail)
}
