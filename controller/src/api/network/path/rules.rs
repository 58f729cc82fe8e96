//! Matches a packet against security group rules, and reports the rule that allows it or why each
//! rule does not.

use std::net::IpAddr;

use nube_state::network::security_group;
use nube_state::network::security_group::{Direction, Only, Peer, Protocol};
use nube_state::{Instance, SecurityGroup, SecurityRule, State};
use nube_types::SecurityGroupId;

use super::Packet;

/// Mismatches listed individually. The rest are only counted.
const LISTED_MAX: usize = 8;
const ICMPV4_ECHO_REQUEST: u8 = 8;
const ICMPV6_ECHO_REQUEST: u8 = 128;

/// The peer that a rule is matched against.
pub(super) struct Other {
    /// `None` means any internet address.
    pub address: Option<IpAddr>,
    /// The address of the host as which a guest has left. Tenants are not shown it.
    pub host: Option<IpAddr>,
    pub is_ipv6: bool,
    /// The peer's security groups, if it is in the same network.
    pub groups: Vec<SecurityGroupId>,
}

impl Other {
    pub(super) fn internet(address: Option<IpAddr>) -> Self {
        Self {
            address,
            host: None,
            is_ipv6: address.is_some_and(|address| address.is_ipv6()),
            groups: Vec::new(),
        }
    }

    /// A guest of the same network.
    pub(super) fn port(state: &State, instance: &Instance, address: IpAddr) -> Self {
        let groups = security_group::of_instance(state, instance);
        Self {
            address: Some(address),
            host: None,
            is_ipv6: address.is_ipv6(),
            groups: groups.iter().map(|group| group.id).collect(),
        }
    }

    fn describe(&self) -> String {
        match self.address {
            Some(address) => address.to_string(),
            None if self.host.is_some() => "the sender's host".to_owned(),
            None => "any address".to_owned(),
        }
    }
}

pub(super) struct Verdict {
    pub passes: bool,
    /// Whether a rule for the packet's protocol and port lets some addresses through.
    pub is_open_to_some: bool,
    pub detail: String,
}

/// Evaluates the rules of one direction.
pub(super) fn check(
    groups: &[SecurityGroup],
    direction: Direction,
    packet: Packet,
    other: &Other,
) -> Verdict {
    let mut refusals = Vec::new();
    let names: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
    for group in groups {
        for rule in group
            .rules
            .iter()
            .filter(|rule| rule.direction == direction)
        {
            let id = rule.id;
            let description = describe_rule(rule, groups);
            match mismatch(rule, packet, other) {
                None => {
                    let detail = format!("{id} of group {} allows {description}", group.name);
                    return Verdict {
                        passes: true,
                        is_open_to_some: true,
                        detail,
                    };
                }
                Some(reason) => refusals.push(format!("{id} ({description}): {reason}")),
            }
        }
    }
    let towards = towards(direction);
    let names = names.join(", ");
    let mut detail = format!(
        "no rule of group {names} allows {} {towards} {}",
        packet.describe(),
        other.describe()
    );
    let unlisted = refusals.len().saturating_sub(LISTED_MAX);
    for refusal in refusals.iter().take(LISTED_MAX) {
        detail.push_str(&format!("; {refusal}"));
    }
    if unlisted > 0 {
        detail.push_str(&format!("; and {unlisted} more do not match"));
    }
    Verdict {
        passes: false,
        is_open_to_some: groups.iter().flat_map(|group| &group.rules).any(|rule| {
            (rule.direction, rule.protocol) == (direction, packet.protocol)
                && matches!(rule.peer, Peer::Range(_))
                && (rule.port_min..=rule.port_max).contains(&packet.port)
        }),
        detail,
    }
}

fn towards(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "from",
        Direction::Egress => "to",
    }
}

fn describe_rule(rule: &SecurityRule, groups: &[SecurityGroup]) -> String {
    let ports = match (rule.port_min, rule.port_max) {
        (0, 0) => String::new(),
        (min, max) if min == max => format!(" {min}"),
        (min, max) => format!(" {min}-{max}"),
    };
    let peer = match rule.peer {
        Peer::Range(range) => range.to_string(),
        Peer::List(id) => id.to_string(),
        Peer::Group(id) => match groups.iter().find(|group| group.id == id) {
            Some(group) => format!("group {}", group.name),
            None => format!("group {id}"),
        },
    };
    let protocol = rule.protocol_text();
    format!("{protocol}{ports} {} {peer}", towards(rule.direction))
}

/// Why the rule does not match the packet, or `None` if it does.
fn mismatch(rule: &SecurityRule, packet: Packet, other: &Other) -> Option<&'static str> {
    if rule.protocol != Protocol::Any && rule.protocol != packet.protocol {
        return Some("another protocol");
    }
    // An ICMP packet stands for an echo request.
    let echo = if other.is_ipv6 {
        ICMPV6_ECHO_REQUEST
    } else {
        ICMPV4_ECHO_REQUEST
    };
    match rule.only {
        None => {}
        Some(Only::IcmpType(kind, None | Some(0))) if kind == echo => {}
        Some(Only::IcmpType(..)) => return Some("another ICMP type"),
        Some(Only::Number(_) | Only::Icmpv4(..)) => return Some("another protocol"),
    }
    let has_all_ports = (rule.port_min, rule.port_max) == (0, 0);
    if !has_all_ports && !(rule.port_min..=rule.port_max).contains(&packet.port) {
        return Some("another port");
    }
    match (rule.peer, other.address.or(other.host)) {
        (Peer::Range(range), Some(address)) if range.has(address) => None,
        // Only a /0 matches every internet address.
        (Peer::Range(range), None)
            if range.length() == 0 && range.address().is_ipv6() == other.is_ipv6 =>
        {
            None
        }
        (Peer::Range(range), Some(address)) if range.address().is_ipv4() != address.is_ipv4() => {
            Some("another family")
        }
        (Peer::Range(_), Some(_)) | (Peer::List(_), _) => Some("another range"),
        (Peer::Range(_), None) => Some("not all of the internet"),
        (Peer::Group(group), _) if other.groups.contains(&group) => None,
        (Peer::Group(_), _) => Some("the other side does not carry the group"),
    }
}
