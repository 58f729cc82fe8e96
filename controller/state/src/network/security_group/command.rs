//! Commands about security groups, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{InstanceId, Labels, Name, NetworkId, ProjectId, SecurityGroupId, SecurityRuleId};

use crate::cluster::event::Note;
use crate::network::security_group::{Direction, Peer};
use crate::{Kind, SecurityGroup, SecurityRule, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateSecurityGroup {
    #[n(0)]
    pub project: ProjectId,
    /// The proposer generates the id.
    #[n(1)]
    pub id: SecurityGroupId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
    /// The ids of the IPv4 and IPv6 egress rules. The proposer generates them.
    #[n(3)]
    pub rules: (SecurityRuleId, SecurityRuleId),
    #[n(4)]
    pub network: Option<NetworkId>,
    #[n(5)]
    pub description: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AddSecurityRule {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub group: SecurityGroupId,
    #[n(2)]
    pub rule: SecurityRule,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangeSecurityRules {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub group: SecurityGroupId,
    #[n(2)]
    pub remove: Vec<SecurityRuleId>,
    /// Each takes the place of the rule with its id.
    #[n(3)]
    pub replace: Vec<SecurityRule>,
    #[n(4)]
    pub add: Vec<(SecurityRule, Labels)>,
}

impl ChangeSecurityRules {
    pub(crate) fn rules(&self) -> impl Iterator<Item = &SecurityRule> {
        self.replace
            .iter()
            .chain(self.add.iter().map(|(rule, _)| rule))
    }
}

pub(crate) fn note_change_rules(state: &State, command: &ChangeSecurityRules) -> Note {
    let removed = command.remove.iter().map(|id| format!("removed {id}"));
    let replaced = command
        .replace
        .iter()
        .map(|rule| format!("{} is {}", rule.id, rule_text(rule)));
    let added = command
        .add
        .iter()
        .map(|(rule, _)| format!("added {}", rule_text(rule)));
    let parts: Vec<_> = removed.chain(replaced).chain(added).collect();
    note_rule(state, command.project, command.group).detail(parts.join(", "))
}

pub(crate) fn note_create(_: &State, command: &CreateSecurityGroup) -> Note {
    Note::new(
        "security_group.create",
        Kind::SecurityGroup,
        command.id,
        &command.name,
    )
    .in_project(command.project)
}

pub(crate) fn note_add_rule(state: &State, command: &AddSecurityRule) -> Note {
    note_rule(state, command.project, command.group)
        .detail(format!("added {}", rule_text(&command.rule)))
}

pub(crate) fn note_remove_rule(
    state: &State,
    project: ProjectId,
    id: SecurityGroupId,
    rule: SecurityRuleId,
) -> Note {
    note_rule(state, project, id).detail(format!("removed {rule}"))
}

fn note_rule(state: &State, project: ProjectId, id: SecurityGroupId) -> Note {
    let name = super::find(state, project, id).map(|group| group.name.to_string());
    Note::new(
        "security_group.rule",
        Kind::SecurityGroup,
        id,
        name.unwrap_or_default(),
    )
    .in_project(project)
}

/// Returns a rule as text, such as `ingress tcp 22 from 0.0.0.0/0`.
pub(super) fn rule_text(rule: &SecurityRule) -> String {
    let (direction, preposition) = match rule.direction {
        Direction::Ingress => ("ingress", "from"),
        Direction::Egress => ("egress", "to"),
    };
    let protocol = rule.protocol_text();
    let ports = match (rule.port_min, rule.port_max) {
        (0, 0) => String::new(),
        (min, max) if min == max => format!(" {min}"),
        (min, max) => format!(" {min}-{max}"),
    };
    let peer = match rule.peer {
        Peer::Range(range) => range.to_string(),
        Peer::Group(group) => group.to_string(),
        Peer::List(list) => list.to_string(),
    };
    format!("{direction} {protocol}{ports} {preposition} {peer}")
}

pub(crate) fn note_of_instance(
    state: &State,
    project: ProjectId,
    id: InstanceId,
    groups: Vec<SecurityGroupId>,
    _: Option<u64>,
) -> Note {
    let texts: Vec<String> = groups.iter().map(SecurityGroupId::to_string).collect();
    let detail = match texts.is_empty() {
        true => "default".to_owned(),
        false => texts.join(" "),
    };
    Note::of_instance("instance.security_groups", state, project, id).detail(detail)
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: SecurityGroupId) -> Note {
    Note::about::<SecurityGroup>("security_group.delete", state, &id).in_project(project)
}
