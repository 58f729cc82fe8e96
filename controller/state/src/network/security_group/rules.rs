//! Changes to rules. They are validated again here, whatever their source, as hosts rely on it.

use nube_types::limits::RULES_PER_SECURITY_GROUP_MAX;
use nube_types::{ProjectId, SecurityGroupId, SecurityRuleId};

use super::change::{check_description, find_or_refuse};
use super::command::rule_text;
use super::{Only, Peer, Protocol, SecurityGroup, SecurityRule, store};
use crate::command::{AddSecurityRule, ChangeSecurityRules, SetLabels};
use crate::{Kind, Outcome, Refusal, State, label, resource};

fn check_ports(rule: &SecurityRule) -> Result<(), Refusal> {
    let min = rule.port_min;
    let max = rule.port_max;
    let is_all_ports = (min, max) == (0, 0);
    match rule.protocol {
        Protocol::Any | Protocol::Icmp if is_all_ports => Ok(()),
        Protocol::Any | Protocol::Icmp => {
            Err(Refusal::invalid("port_min", "only tcp and udp have ports"))
        }
        Protocol::Tcp | Protocol::Udp if is_all_ports => Ok(()),
        Protocol::Tcp | Protocol::Udp if min == 0 => Err(Refusal::invalid(
            "port_min",
            "1 to 65535, or 0 together with port_max for all ports",
        )),
        Protocol::Tcp | Protocol::Udp if min > max => {
            let rule = format!("{max} is below port_min {min}: the range is reversed");
            Err(Refusal::invalid("port_max", rule))
        }
        Protocol::Tcp | Protocol::Udp => Ok(()),
    }
}

fn check(state: &State, group: &SecurityGroup, rule: &SecurityRule) -> Result<(), Refusal> {
    check_ports(rule)?;
    check_description(rule.description.as_deref())?;
    match (rule.only, rule.protocol) {
        (None, _) | (Some(Only::Number(_)), Protocol::Any) => {}
        (Some(Only::IcmpType(..) | Only::Icmpv4(..)), Protocol::Icmp) => {}
        _ => return Err(Refusal::invalid("icmp_type", "only icmp has types")),
    }
    if let Peer::List(id) = rule.peer {
        resource::owned::<crate::network::prefix_list::PrefixList>(state, group.project, &id)?;
    }
    if let Peer::Group(named) = rule.peer {
        let named = find_or_refuse(state, group.project, named)?;
        // Otherwise the reference would keep that network from being deleted, and allow nothing.
        if named.network.is_some() && named.network != group.network {
            let rule = format!("`{}` belongs to another network", named.name);
            return Err(Refusal::invalid("group", rule));
        }
    }
    Ok(())
}

fn push(group: &mut SecurityGroup, rule: &SecurityRule) -> Result<(), Refusal> {
    if group.rules.iter().any(|existing| existing.id == rule.id) {
        return Err(Refusal::IdTaken(rule.id.to_string()));
    }
    resource::check_room(
        "rules of a security group",
        group.rules.len(),
        RULES_PER_SECURITY_GROUP_MAX,
    )?;
    group.rules.push(rule.clone());
    Ok(())
}

pub(crate) fn check_size(state: &State, group: &SecurityGroup) -> Result<(), Refusal> {
    let limit_name = "rules of a security group, with the entries of its prefix lists";
    // `check_room` makes room for one more, but the group has its new rules already.
    resource::check_room(
        limit_name,
        group.expanded(state).len().saturating_sub(1),
        RULES_PER_SECURITY_GROUP_MAX,
    )
}

fn position(group: &SecurityGroup, id: SecurityRuleId) -> Result<usize, Refusal> {
    let index = group.rules.iter().position(|rule| rule.id == id);
    index.ok_or_else(|| Refusal::not_found(Kind::SecurityRule, id))
}

pub(crate) fn add_rule(state: &mut State, command: &AddSecurityRule) -> Result<Outcome, Refusal> {
    let mut group = find_or_refuse(state, command.project, command.group)?;
    check(state, &group, &command.rule)?;
    if !group
        .rules
        .iter()
        .any(|existing| existing.is_like(&command.rule))
    {
        push(&mut group, &command.rule)?;
        check_size(state, &group)?;
        store(state, group);
    }
    Ok(Outcome::SecurityGroup(command.group))
}

pub(crate) fn remove_rule(
    state: &mut State,
    project: ProjectId,
    id: SecurityGroupId,
    rule: SecurityRuleId,
) -> Result<Outcome, Refusal> {
    let mut group = find_or_refuse(state, project, id)?;
    group.rules.remove(position(&group, rule)?);
    label::forget(state, Kind::SecurityRule, rule.0);
    store(state, group);
    Ok(Outcome::SecurityGroup(id))
}

pub(crate) fn change_rules(
    state: &mut State,
    command: &ChangeSecurityRules,
) -> Result<Outcome, Refusal> {
    let mut group = find_or_refuse(state, command.project, command.group)?;
    for id in &command.remove {
        group.rules.remove(position(&group, *id)?);
    }
    for rule in &command.replace {
        let index = position(&group, rule.id)?;
        group.rules[index] = rule.clone();
    }
    for (rule, _) in &command.add {
        push(&mut group, rule)?;
    }
    for rule in command.rules() {
        check(state, &group, rule)?;
        if group
            .rules
            .iter()
            .any(|other| other.id != rule.id && other.is_like(rule))
        {
            return Err(Refusal::DuplicateRule(rule_text(rule)));
        }
    }
    check_size(state, &group)?;
    state.atomically(|state| {
        for id in &command.remove {
            label::forget(state, Kind::SecurityRule, id.0);
        }
        store(state, group);
        for (rule, labels) in command.add.iter().filter(|(_, labels)| !labels.is_empty()) {
            let set = SetLabels::adding(command.project, Kind::SecurityRule, rule.id.0, labels);
            label::set(state, &set)?;
        }
        Ok(Outcome::SecurityGroup(command.group))
    })
}
