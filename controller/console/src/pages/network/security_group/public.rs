//! Opens ports to the internet. Each set of ports has one group, such as `open-80-443`, which a server
//! gets beside its other groups. It has no outbound rule, so it allows nothing else.

use std::collections::BTreeSet;

use nube_client::error::{Error, Exit, Result};
use nube_client::security_group as calls;
use nube_present::resource::network::security_group::default_name;
use nube_proto::v1::{
    ChangeSecurityRulesRequest, CreateSecurityGroupRequest, DeleteSecurityGroupRequest, Instance,
    SecurityGroup, SecurityRule, TrafficDirection,
};
use nube_types::limits::EXPOSED_PORTS_PER_LAUNCH_MAX;

use crate::pages::network::network;
use crate::visit::Visit;

/// Marks the groups that this module has made.
const DESCRIPTION: &str = "Opens ports to the internet";
const EVERYWHERE: [&str; 2] = ["0.0.0.0/0", "::/0"];
/// The most names that are tried for one set of ports. With a suffix of one digit, the longest name
/// still fits the limit for names.
const NAMES_MAX: u8 = 9;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    pub number: u16,
    pub protocol: &'static str,
}

impl std::fmt::Display for Port {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}/{}", self.number, self.protocol)
    }
}

/// Parses a list such as `80, 443 53/udp`, and returns it sorted.
pub fn parse(text: &str) -> Result<Vec<Port>, String> {
    let text = text.to_lowercase();
    let mut ports = Vec::new();
    for word in text.split([',', ';', ' ']).filter(|word| !word.is_empty()) {
        let (number, protocol) = match word.split_once(['/', ':']) {
            Some((number, "udp") | ("udp", number)) => (number, "udp"),
            Some((number, "tcp") | ("tcp", number)) => (number, "tcp"),
            _ => (word, "tcp"),
        };
        let number =
            nube_types::port::parse(number).map_err(|rule| rule + "; write 80, 443 or 53/udp")?;
        ports.push(Port { number, protocol });
    }
    ports.sort();
    ports.dedup();
    match ports.len() {
        ..=EXPOSED_PORTS_PER_LAUNCH_MAX => Ok(ports),
        _ => Err(format!("at most {EXPOSED_PORTS_PER_LAUNCH_MAX} ports")),
    }
}

/// Returns the name of the group for these sorted ports, such as `open-u53-80` for 53/udp and 80/tcp.
pub fn group_name(ports: &[Port]) -> String {
    let word = |port: &Port| match port.protocol {
        "udp" => format!("-u{}", port.number),
        _ => format!("-{}", port.number),
    };
    format!("open{}", String::from_iter(ports.iter().map(word)))
}

fn rules(ports: &[Port]) -> Vec<SecurityRule> {
    let rule = |port: &Port, cidr: &str| SecurityRule {
        direction: TrafficDirection::Ingress.into(),
        protocol: port.protocol.to_owned(),
        port_min: port.number.into(),
        port_max: port.number.into(),
        cidr: cidr.to_owned(),
        ..Default::default()
    };
    ports
        .iter()
        .flat_map(|port| EVERYWHERE.map(|cidr| rule(port, cidr)))
        .collect()
}

/// Returns the rule's port, if the rule opens exactly one port to everybody.
pub fn opened_by(rule: &SecurityRule) -> Option<Port> {
    let protocol = ["tcp", "udp"]
        .into_iter()
        .find(|name| *name == rule.protocol)?;
    let is_public =
        rule.direction() == TrafficDirection::Ingress && EVERYWHERE.contains(&rule.cidr.as_str());
    let number = rule
        .port_min
        .try_into()
        .ok()
        .filter(|_| is_public && rule.port_min == rule.port_max)?;
    Some(Port { number, protocol })
}

/// Returns the ports of a group that this module has made, unless somebody has changed its rules.
fn unchanged_ports(group: &SecurityGroup) -> Option<Vec<Port>> {
    let mut ports = group
        .rules
        .iter()
        .map(opened_by)
        .collect::<Option<Vec<_>>>()?;
    ports.sort();
    ports.dedup();
    let is_whole = group.rules.len() == rules(&ports).len();
    let name = group.name.split('.').next().unwrap_or_default();
    (group.description == DESCRIPTION && is_whole && name == group_name(&ports)).then_some(ports)
}

/// Returns whether this module has created the group, and has not given it its rules yet.
fn is_unfinished(group: &SecurityGroup) -> bool {
    let is_outbound = |rule: &SecurityRule| rule.direction() == TrafficDirection::Egress;
    group.description == DESCRIPTION && group.instances == 0 && group.rules.iter().all(is_outbound)
}

async fn find_or_create(visit: &Visit, name: String) -> Result<SecurityGroup> {
    match calls::get(&visit.client, name.clone()).await {
        Err(error) if error.exit() == Exit::NotFound => {
            let request = CreateSecurityGroupRequest {
                request_id: visit.request_id_of(&format!("create {name}")),
                name,
                description: DESCRIPTION.to_owned(),
                ..Default::default()
            };
            visit.client.call("create security group", request).await
        }
        group => group,
    }
}

/// Returns the name of a group that opens exactly these ports. A group whose rules its owner has
/// changed is left alone, and the next one is called `open-80.2`.
pub async fn prepare_group(visit: &Visit, ports: &[Port]) -> Result<String> {
    let first = group_name(ports);
    let further = (2..=NAMES_MAX).map(|number| format!("{first}.{number}"));
    for name in Vec::from_iter([first.clone()].into_iter().chain(further)) {
        let mut group = find_or_create(visit, name).await?;
        if is_unfinished(&group) {
            let request = ChangeSecurityRulesRequest {
                request_id: visit.request_id_of(&format!("open {}", group.id)),
                security_group: group.id,
                // A new group allows all outbound traffic.
                remove: group.rules.into_iter().map(|rule| rule.id).collect(),
                add: rules(ports),
                ..Default::default()
            };
            group = visit.client.call("open ports", request).await?;
        }
        if unchanged_ports(&group).is_some() {
            return Ok(group.name);
        }
    }
    let error = Error::failed(format!(
        "The groups `{first}` to `{first}.{NAMES_MAX}` have other rules."
    ));
    Err(error.hint("Open the ports in a group under Networking, then Firewall."))
}

/// Returns the name of the group that a server gets in a network unless it has others.
pub async fn default_group(visit: &Visit, network: &str) -> Result<String> {
    Ok(match network {
        "" => "default".to_owned(),
        named => default_name(&network::find(visit, named.to_owned()).await?),
    })
}

/// Deletes a group of [`prepare_group`] that is no longer needed. The API keeps one that is in use.
pub async fn discard_group(visit: &Visit, name: String) {
    let request = DeleteSecurityGroupRequest {
        request_id: visit.request_id_of(&format!("discard {name}")),
        security_group: name,
    };
    if let Err(error) = visit.client.call("delete security group", request).await {
        tracing::debug!(
            error = error.render(),
            "a security group for open ports stays"
        );
    }
}

/// Opens more ports of a server. A server can have only five groups, so one group for all of its open
/// ports replaces the earlier ones.
pub async fn open(visit: &Visit, instance: &Instance, ports: &[Port]) -> Result<()> {
    let mut ports = BTreeSet::from_iter(ports.iter().copied());
    let mut replaced = Vec::new();
    for group in super::of_instance(visit, instance).await? {
        let joined = unchanged_ports(&group).map(|earlier| &ports | &BTreeSet::from_iter(earlier));
        if let Some(joined) = joined.filter(|joined| joined.len() <= EXPOSED_PORTS_PER_LAUNCH_MAX) {
            ports = joined;
            replaced.push(group.name);
        }
    }
    let group = prepare_group(visit, &Vec::from_iter(ports)).await?;
    if instance.security_groups.contains(&group) {
        return Ok(());
    }
    let edit = |groups: &mut BTreeSet<String>| replace_groups(groups, &replaced, &group);
    let request_id = visit.request_id_of("apply group");
    let applied = calls::edit_groups_of(&visit.client, request_id, &instance.id, edit).await;
    let unused = match &applied {
        Ok(_) => replaced,
        Err(error) if error.exit() == Exit::Unavailable => Vec::new(),
        Err(_) => vec![group],
    };
    for name in unused {
        discard_group(visit, name).await;
    }
    applied.map(drop)
}

/// Refuses if one of the `replaced` groups was detached meanwhile, because `joined` has its ports too.
fn replace_groups(groups: &mut BTreeSet<String>, replaced: &[String], joined: &str) -> Result<()> {
    if !groups.contains(joined) && replaced.iter().any(|name| !groups.contains(name)) {
        let text = "The server's firewall was changed meanwhile.";
        return Err(Error::new(Exit::Conflict, text).hint("Open the ports again."));
    }
    groups.retain(|name| !replaced.contains(name));
    groups.insert(joined.to_owned());
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_ports_of_a_group_that_was_just_detached_stay_closed() {
        let replaced = ["open-22".to_owned()];
        let mut groups = BTreeSet::from(["default".to_owned()]);
        let error = replace_groups(&mut groups, &replaced, "open-22-80").expect_err("detached");
        assert_eq!(error.exit(), Exit::Conflict);

        groups.insert("open-22".to_owned());
        replace_groups(&mut groups, &replaced, "open-22-80").expect("attached");
        assert_eq!(Vec::from_iter(groups), ["default", "open-22-80"]);
    }

    #[test]
    fn equal_sets_of_ports_share_a_group() {
        for text in [
            "80,443,53/udp",
            "443 80; udp:53",
            "80/TCP, 80, 53/UDP, 443,",
        ] {
            assert_eq!(group_name(&parse(text).expect(text)), "open-u53-80-443");
        }
        for text in ["http", "0", "80-90"] {
            let error = parse(text).expect_err(text);
            assert!(error.contains("a port is a number"), "{error}");
        }
        let error = parse("1 2 3 4 5 6 7 8 9").expect_err("too many");
        assert!(error.contains("at most"), "{error}");
    }

    #[test]
    fn a_group_with_other_rules_is_not_shared() {
        let ports = parse("22").expect("a port");
        let made = SecurityGroup {
            name: "open-22.2".to_owned(),
            description: DESCRIPTION.to_owned(),
            rules: rules(&ports),
            ..Default::default()
        };
        assert_eq!(unchanged_ports(&made), Some(ports));
        let edits: [fn(&mut SecurityGroup); 4] = [
            |group| group.rules[0].cidr = "192.0.2.0/24".to_owned(),
            |group| group.rules.truncate(1),
            |group| group.rules.extend(rules(&parse("80").expect("a port"))),
            |group| group.description.clear(),
        ];
        for edit in edits {
            let mut group = made.clone();
            edit(&mut group);
            assert_eq!(unchanged_ports(&group), None, "{group:?}");
        }
    }
}
