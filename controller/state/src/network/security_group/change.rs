//! Creates and deletes security groups, and gives them to instances.

use std::collections::BTreeSet;

use nube_types::limits::{
    DESCRIPTION_CHARS_MAX, SECURITY_GROUPS_PER_INSTANCE_MAX, SECURITY_GROUPS_PER_PROJECT_MAX,
};
use nube_types::{InstanceId, Name, NetworkId, ProjectId, SecurityGroupId};

use super::{SecurityGroup, all_out, built_in, default_id, find};
use crate::command::CreateSecurityGroup;
use crate::compute::instance;
use crate::identity::project;
use crate::network::network;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reference::{self, Deleted};
use crate::state::State;
use crate::{Network, label, resource};

fn invalid(field: &str, rule: impl Into<String>) -> Refusal {
    Refusal::Invalid {
        field: field.to_owned(),
        rule: rule.into(),
    }
}

pub(super) fn check_description(text: Option<&str>) -> Result<(), Refusal> {
    let text = text.unwrap_or_default();
    if text.chars().nth(DESCRIPTION_CHARS_MAX).is_some() || text.contains(char::is_control) {
        let rule = format!("at most {DESCRIPTION_CHARS_MAX} characters, on one line");
        return Err(invalid("description", rule));
    }
    Ok(())
}

pub(super) fn find_or_refuse(
    state: &State,
    project: ProjectId,
    id: SecurityGroupId,
) -> Result<SecurityGroup, Refusal> {
    find(state, project, id).ok_or_else(|| resource::absent::<SecurityGroup>(&id))
}

/// Normalises a list of groups for the instance record: sorted, without duplicates, and empty if it
/// is only the project's default group. An empty request gets the network's default group, if any.
pub(crate) fn chosen(
    state: &State,
    project: ProjectId,
    network: Option<NetworkId>,
    requested: &[SecurityGroupId],
) -> Result<Vec<SecurityGroupId>, Refusal> {
    if requested.len() > SECURITY_GROUPS_PER_INSTANCE_MAX {
        let rule = format!("at most {SECURITY_GROUPS_PER_INSTANCE_MAX}");
        return Err(invalid("security_groups", rule));
    }
    for id in requested {
        let group = find_or_refuse(state, project, *id)?;
        if group.network.is_some() && group.network != network {
            let rule = format!("`{}` belongs to another network", group.name);
            return Err(invalid("security_groups", rule));
        }
    }
    let mut groups: BTreeSet<_> = requested.iter().copied().collect();
    if groups.is_empty() {
        let with_network_id =
            network.and_then(|id| state.security_groups.get(&SecurityGroupId(id.0)));
        groups.extend(
            with_network_id
                .filter(|group| group.is_network_default())
                .map(|group| group.id),
        );
    }
    if groups.iter().eq([&default_id(project)]) {
        return Ok(Vec::new());
    }
    Ok(groups.into_iter().collect())
}

/// Stores a group and notifies the networks in which it is used.
pub(crate) fn store(state: &mut State, mut group: SecurityGroup) {
    group.revision = state.index;
    if let Some(before) = state.security_groups.get(&group.id) {
        state.derived.network.forget_group(before);
    }
    state.derived.network.note_group(&group);
    network::touch_group(state, group.id);
    state.security_groups.put(group);
}

fn forget(state: &mut State, group: &SecurityGroup) {
    state.derived.network.forget_group(group);
    state.security_groups.remove(&group.id);
    label::forget(state, Kind::SecurityGroup, group.id.0);
    for rule in &group.rules {
        label::forget(state, Kind::SecurityRule, rule.id.0);
    }
}

/// Returns whether a group has these digits. A project shares its digits with its default group.
pub(crate) fn has_digits(state: &State, digits: u64) -> bool {
    state
        .security_groups
        .get(&SecurityGroupId(digits))
        .is_some()
        || state.projects.get(&ProjectId(digits)).is_some()
}

pub(crate) fn create_for_network(state: &mut State, network: &Network) {
    let name = format!("default.{}", network.id.hex());
    let group = SecurityGroup {
        name: Name::general(&name).expect("a name"),
        network: Some(network.id),
        ..built_in(network.project, SecurityGroupId(network.id.0), state.time)
    };
    store(state, group);
}

fn of_network(state: &State, network: &Network) -> Vec<SecurityGroup> {
    let mut groups = super::of_project(state, network.project);
    groups.retain(|group| group.network == Some(network.id));
    groups
}

pub(crate) fn forget_network(state: &mut State, network: &Network) {
    for group in of_network(state, network) {
        forget(state, &group);
    }
}

pub(crate) fn forget_default(state: &mut State, project: ProjectId) {
    if let Some(group) = state.security_groups.get(&default_id(project)).cloned() {
        forget(state, &group);
    }
}

pub(crate) fn create(state: &mut State, command: &CreateSecurityGroup) -> Result<Outcome, Refusal> {
    project::find(state, command.project)?;
    let groups = super::of_project(state, command.project);
    resource::check_name(groups.iter(), &command.name)?;
    check_description(command.description.as_deref())?;
    let network = command
        .network
        .map(|id| network::find(state, command.project, id));
    network.transpose()?;
    let is_network_id = command.network.is_some_and(|id| id.0 == command.id.0);
    let taken = has_digits(state, command.id.0) || is_network_id;
    let (ipv4_rule, ipv6_rule) = command.rules;
    if taken || ipv4_rule == ipv6_rule {
        return Err(Refusal::IdTaken(command.id.to_string()));
    }
    // Default groups do not count: the filter drops those of networks, and the 1 is the project's.
    let count = groups
        .iter()
        .filter(|group| !group.is_network_default())
        .count()
        .saturating_sub(1);
    resource::check_room("security groups", count, SECURITY_GROUPS_PER_PROJECT_MAX)?;
    let group = SecurityGroup {
        id: command.id,
        project: command.project,
        name: command.name.clone(),
        rules: all_out([ipv4_rule, ipv6_rule]).to_vec(),
        created_at: state.time,
        revision: state.index,
        network: command.network,
        description: command.description.clone(),
    };
    store(state, group);
    Ok(Outcome::SecurityGroup(command.id))
}

pub(crate) fn set_of_instance(
    state: &mut State,
    project: ProjectId,
    id: InstanceId,
    requested: Vec<SecurityGroupId>,
    if_revision: Option<u64>,
) -> Result<Outcome, Refusal> {
    let mut instance = instance::living(state, project, id)?.clone();
    resource::check_revision(Kind::Instance, instance.revision, if_revision)?;
    instance.security_groups = chosen(state, project, Some(instance.network), &requested)?;
    instance::store(state, instance);
    Ok(Outcome::Instances(vec![id]))
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: SecurityGroupId,
) -> Result<Outcome, Refusal> {
    let group = find_or_refuse(state, project, id)?;
    if id == default_id(project) {
        let rule = "the default group stays as long as its project";
        return Err(invalid("security_group", rule));
    }
    if group.is_network_default() {
        let rule = "a network's default group stays as long as that network";
        return Err(invalid("security_group", rule));
    }
    reference::check_unused(
        state,
        Deleted::new(Kind::SecurityGroup, id.0, project, &group.name),
    )?;
    forget(state, &group);
    Ok(Outcome::Done)
}
