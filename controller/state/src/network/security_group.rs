//! Security groups: the traffic that instances may send and receive.
//!
//! A project's default group has the digits of the project's id. It has built-in rules and no
//! record until it is changed, so that it takes no space and old logs replay to the same states. A
//! network without a first subnet has a default group of its own, with the network's digits.

mod change;
pub(crate) mod command;
mod rules;

use minicbor::{Decode, Encode};
use nube_types::net::IpPrefix;
use nube_types::{Name, NetworkId, ProjectId, SecurityGroupId, SecurityRuleId, TimestampMs};

use crate::compute::instance::Instance;
use crate::identity::project::ProjectUse;
use crate::network::network;
use crate::reference::{OnDelete, Reference};
use crate::resource::owned_resource;
use crate::state::State;
use crate::{Kind, Refusal};

pub(crate) use change::{
    chosen, create, create_for_network, delete, forget_default, forget_network, has_digits,
    set_of_instance, store,
};
pub(crate) use rules::{add_rule, change_rules, check_size, remove_rule};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Direction {
    /// Traffic to the instance.
    #[n(0)]
    Ingress,
    /// Traffic from the instance.
    #[n(1)]
    Egress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Protocol {
    #[n(0)]
    Any,
    #[n(1)]
    Tcp,
    #[n(2)]
    Udp,
    /// ICMP and ICMPv6.
    #[n(3)]
    Icmp,
}

/// The remote side of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Peer {
    /// Addresses of one family.
    #[n(0)]
    Range(#[n(0)] IpPrefix),
    /// Ports in the same network that have this group.
    #[n(1)]
    Group(#[n(0)] SecurityGroupId),
    #[n(2)]
    List(#[n(0)] nube_types::PrefixListId),
}

/// Narrows a rule's protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Only {
    /// With [`Protocol::Any`]: an IP protocol that has no name here.
    #[n(0)]
    Number(#[n(0)] u8),
    /// With [`Protocol::Icmp`]: a type, and optionally a code. They are ICMPv6's if the peer is an
    /// IPv6 range. Otherwise the rule applies to IPv4 only.
    #[n(1)]
    IcmpType(#[n(0)] u8, #[n(1)] Option<u8>),
    /// With [`Protocol::Icmp`] and IPv6 peers: IPv4's ICMP, with its type and code. It allows
    /// nothing, but EC2 accepts it.
    #[n(2)]
    Icmpv4(#[n(0)] Option<u8>, #[n(1)] Option<u8>),
}

/// A rule that allows traffic.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SecurityRule {
    /// The proposer generates the id. It is unique in its group.
    #[n(0)]
    pub id: SecurityRuleId,
    #[n(1)]
    pub direction: Direction,
    #[n(2)]
    pub protocol: Protocol,
    /// First destination port; 0 in both fields means all ports. Must be 0 unless the protocol has
    /// ports.
    #[n(3)]
    pub port_min: u16,
    #[n(4)]
    pub port_max: u16,
    #[n(5)]
    pub peer: Peer,
    #[n(6)]
    pub only: Option<Only>,
    #[n(7)]
    pub description: Option<String>,
}

impl SecurityRule {
    /// Returns whether both rules allow the same traffic.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let traffic = |rule: &Self| {
            (
                rule.direction,
                rule.protocol,
                rule.port_min,
                rule.port_max,
                rule.peer,
                rule.only,
            )
        };
        traffic(self) == traffic(other)
    }

    /// Returns the protocol as text, such as `tcp`, `50` or `icmp/3/4`.
    pub fn protocol_text(&self) -> String {
        match (self.only, self.protocol) {
            (Some(Only::Number(number)), _) => number.to_string(),
            (Some(Only::IcmpType(kind, None)), _) => format!("icmp/{kind}"),
            (Some(Only::IcmpType(kind, Some(code))), _) => format!("icmp/{kind}/{code}"),
            (Some(Only::Icmpv4(..)), _) => "icmpv4".to_owned(),
            (None, Protocol::Any) => "any".to_owned(),
            (None, Protocol::Tcp) => "tcp".to_owned(),
            (None, Protocol::Udp) => "udp".to_owned(),
            (None, Protocol::Icmp) => "icmp".to_owned(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SecurityGroup {
    #[n(0)]
    pub id: SecurityGroupId,
    #[n(1)]
    pub project: ProjectId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
    /// The rules are in the order in which they were added.
    #[n(3)]
    pub rules: Vec<SecurityRule>,
    #[n(4)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(5)]
    pub revision: u64,
    /// Only instances of this network can have it.
    #[n(6)]
    pub network: Option<NetworkId>,
    #[n(7)]
    pub description: Option<String>,
}

owned_resource!(SecurityGroup, SecurityGroupId, takes: takes, refers: references);

fn references(group: &SecurityGroup) -> Vec<Reference> {
    let on_delete = match group.is_network_default() {
        true => OnDelete::Ends,
        false => OnDelete::Blocks,
    };
    let network = group
        .network
        .map(|id| on_delete.reference_to(Kind::Network, id.0));
    let peers = group.rules.iter().filter_map(|rule| match rule.peer {
        Peer::Group(id) if id != group.id => {
            Some(OnDelete::Blocks.reference_to(Kind::SecurityGroup, id.0))
        }
        Peer::List(id) => Some(OnDelete::Blocks.reference_to(Kind::PrefixList, id.0)),
        _ => None,
    });
    network.into_iter().chain(peers).collect()
}

impl SecurityGroup {
    /// Returns the rules that hosts get, with each list replaced by its ranges.
    pub fn expanded(&self, state: &State) -> Vec<SecurityRule> {
        let mut rules = Vec::new();
        for rule in self
            .rules
            .iter()
            .filter(|rule| !matches!(rule.only, Some(Only::Icmpv4(..))))
        {
            let Peer::List(id) = rule.peer else {
                rules.push(rule.clone());
                continue;
            };
            let ranges = state
                .prefix_lists
                .get(&id)
                .into_iter()
                .flat_map(|list| list.entries.keys());
            rules.extend(ranges.map(|range| SecurityRule {
                peer: Peer::Range(*range),
                ..rule.clone()
            }));
        }
        rules
    }

    pub fn is_network_default(&self) -> bool {
        self.network == Some(NetworkId(self.id.0))
    }
}

/// The default group is deleted with its project.
fn takes(group: &SecurityGroup) -> Option<ProjectUse> {
    (group.id != default_id(group.project)).then(ProjectUse::default)
}

pub fn default_id(project: ProjectId) -> SecurityGroupId {
    SecurityGroupId(project.0)
}

/// Returns the ids of an instance's groups. An empty list stands for the project's default group.
pub fn ids_of(instance: &Instance) -> impl Iterator<Item = SecurityGroupId> + '_ {
    let has_no_groups = instance.security_groups.is_empty();
    let default = has_no_groups.then(|| default_id(instance.project));
    default
        .into_iter()
        .chain(instance.security_groups.iter().copied())
}

fn any_range(text: &str) -> Peer {
    Peer::Range(text.parse().expect("a range of all addresses"))
}

/// Returns rules that allow all IPv4 and IPv6 egress.
fn all_out(ids: [SecurityRuleId; 2]) -> [SecurityRule; 2] {
    let egress_rule = |id, peer| SecurityRule {
        id,
        direction: Direction::Egress,
        protocol: Protocol::Any,
        port_min: 0,
        port_max: 0,
        peer,
        only: None,
        description: None,
    };
    let [v4, v6] = ids;
    [
        egress_rule(v4, any_range("0.0.0.0/0")),
        egress_rule(v6, any_range("::/0")),
    ]
}

/// Returns an unchanged default group, which allows all egress, and ingress from its own members.
fn built_in(project: ProjectId, id: SecurityGroupId, created_at: TimestampMs) -> SecurityGroup {
    let rule = |number: u64| SecurityRuleId(id.0.wrapping_add(number));
    let mut rules = all_out([rule(1), rule(2)]).to_vec();
    rules.push(SecurityRule {
        id: rule(3),
        direction: Direction::Ingress,
        protocol: Protocol::Any,
        port_min: 0,
        port_max: 0,
        peer: Peer::Group(id),
        only: None,
        description: None,
    });
    SecurityGroup {
        id,
        project,
        name: Name::new(network::DEFAULT).expect("a host name"),
        rules,
        created_at,
        revision: 0,
        network: None,
        description: None,
    }
}

/// Returns the group. Another project's group is not found.
pub fn find(state: &State, project: ProjectId, id: SecurityGroupId) -> Option<SecurityGroup> {
    if let Some(group) = state.security_groups.get(&id) {
        return (group.project == project).then(|| group.clone());
    }
    let owner = state.projects.get(&project)?;
    (id == default_id(project)).then(|| built_in(project, id, owner.created_at))
}

/// Returns a project's groups: the default one, then the others in id order.
pub fn of_project(state: &State, project: ProjectId) -> Vec<SecurityGroup> {
    let default = default_id(project);
    let keys = (project, SecurityGroupId(0))..=(project, SecurityGroupId(u64::MAX));
    let ids = state.derived.network.groups.range(keys);
    let others = ids.map(|(_, id)| *id).filter(|id| *id != default);
    let others = others.filter_map(|id| state.security_groups.get(&id).cloned());
    find(state, project, default)
        .into_iter()
        .chain(others)
        .collect()
}

/// Returns the project's group that has this rule.
pub(crate) fn with_rule(
    state: &State,
    project: ProjectId,
    id: SecurityRuleId,
) -> Result<SecurityGroup, Refusal> {
    let has_rule = |group: &SecurityGroup| group.rules.iter().any(|rule| rule.id == id);
    let keys = (project, SecurityGroupId(0))..=(project, SecurityGroupId(u64::MAX));
    let ids = state.derived.network.groups.range(keys);
    let mut recorded = ids.filter_map(|(_, id)| state.security_groups.get(id));
    let default = || find(state, project, default_id(project)).filter(has_rule);
    let group = recorded
        .find(|group| has_rule(group))
        .cloned()
        .or_else(default);
    group.ok_or_else(|| Refusal::not_found(Kind::SecurityRule, id))
}

/// Returns the groups of an instance's port.
pub fn of_instance(state: &State, instance: &Instance) -> Vec<SecurityGroup> {
    ids_of(instance)
        .filter_map(|id| find(state, instance.project, id))
        .collect()
}

/// Returns the number of instance ports that have this group.
pub fn instance_count(state: &State, id: SecurityGroupId) -> u64 {
    let keys = (id, NetworkId(0))..=(id, NetworkId(u64::MAX));
    let ports = state.derived.network.group_ports.range(keys);
    ports.map(|(_, count)| u64::from(*count)).sum()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_default_group_lets_all_out_and_in_only_from_itself() {
        let group = built_in(
            ProjectId(u64::MAX),
            SecurityGroupId(u64::MAX),
            TimestampMs(7),
        );
        let ids: Vec<_> = group.rules.iter().map(|rule| rule.id.0).collect();
        assert_eq!(ids, [0, 1, 2]);
        let inward: Vec<_> = group
            .rules
            .iter()
            .filter(|rule| rule.direction == Direction::Ingress)
            .map(|rule| rule.peer)
            .collect();
        assert_eq!(inward, [Peer::Group(group.id)]);
    }
}
