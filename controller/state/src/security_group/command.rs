//! Commands about security groups, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{InstanceId, Name, ProjectId, SecurityGroupId, SecurityRuleId};

use crate::event::Note;
use crate::security_group::{Direction, Peer, Protocol};
use crate::{Kind, SecurityGroup, SecurityRule, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateSecurityGroup {
    /// Owner.
    #[n(0)]
    pub project: ProjectId,
    /// Drawn by the proposer.
    #[n(1)]
    pub id: SecurityGroupId,
    /// Unique in the project.
    #[n(2)]
    pub name: Name,
    /// Drawn by the proposer: for the rules that let all out, one for each family.
    #[n(3)]
    pub rules: (SecurityRuleId, SecurityRuleId),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AddSecurityRule {
    /// Owner.
    #[n(0)]
    pub project: ProjectId,
    /// Where.
    #[n(1)]
    pub group: SecurityGroupId,
    /// What is allowed.
    #[n(2)]
    pub rule: SecurityRule,
}

pub(crate) fn note_create(_: &State, c: &CreateSecurityGroup) -> Note {
    Note::new("security_group.create", Kind::SecurityGroup, c.id, &c.name).of(c.project)
}

pub(crate) fn note_add_rule(state: &State, c: &AddSecurityRule) -> Note {
    note_rule(state, c.project, c.group).saying(format!("added {}", rule_text(&c.rule)))
}

pub(crate) fn note_remove_rule(
    state: &State,
    project: ProjectId,
    id: SecurityGroupId,
    rule: SecurityRuleId,
) -> Note {
    note_rule(state, project, id).saying(format!("removed {rule}"))
}

fn note_rule(state: &State, project: ProjectId, id: SecurityGroupId) -> Note {
    let name = super::find(state, project, id).map(|group| group.name.to_string());
    Note::new(
        "security_group.rule",
        Kind::SecurityGroup,
        id,
        name.unwrap_or_default(),
    )
    .of(project)
}

/// As `ingress tcp 22 from 0.0.0.0/0`.
fn rule_text(rule: &SecurityRule) -> String {
    let (way, side) = match rule.direction {
        Direction::Ingress => ("ingress", "from"),
        Direction::Egress => ("egress", "to"),
    };
    let protocol = match rule.protocol {
        Protocol::Any => "any",
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Icmp => "icmp",
    };
    let ports = match (rule.port_min, rule.port_max) {
        (0, 0) => String::new(),
        (min, max) if min == max => format!(" {min}"),
        (min, max) => format!(" {min}-{max}"),
    };
    let peer = match rule.peer {
        Peer::Range(range) => range.to_string(),
        Peer::Group(group) => group.to_string(),
    };
    format!("{way} {protocol}{ports} {side} {peer}")
}

pub(crate) fn note_of_instance(
    state: &State,
    project: ProjectId,
    id: InstanceId,
    groups: Vec<SecurityGroupId>,
) -> Note {
    let texts: Vec<String> = groups.iter().map(SecurityGroupId::to_string).collect();
    let detail = match texts.is_empty() {
        true => "default".to_owned(),
        false => texts.join(" "),
    };
    Note::of_instance("instance.security_groups", state, project, id).saying(detail)
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: SecurityGroupId) -> Note {
    Note::about::<SecurityGroup>("security_group.delete", state, &id).of(project)
}
