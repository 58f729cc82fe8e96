//! The security group service.

use nube_proto::v1;
use nube_proto::v1::security_group_service_server::SecurityGroupService;
use nube_state::command::{AddSecurityRule, ChangeSecurityRules, CreateSecurityGroup};
use nube_state::network::prefix_list::PrefixList;
use nube_state::network::security_group;
use nube_state::network::security_group::{Direction, Only, Peer, Protocol};
use nube_state::{Command, Kind, Outcome, SecurityRule, State, label};
use nube_types::limits::{RULES_PER_SECURITY_GROUP_MAX, SECURITY_GROUPS_PER_INSTANCE_MAX};
use nube_types::{ProjectId, SecurityGroupId, SecurityRuleId};
use tonic::{Request, Response, Status};

use crate::api::compute::instance;
use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Parses an API protocol name.
pub fn protocol(field: &str, word: &str) -> Result<Protocol, Status> {
    match word {
        "any" => Ok(Protocol::Any),
        "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        "icmp" => Ok(Protocol::Icmp),
        _ => Err(status::invalid(field, "tcp, udp, icmp or any")),
    }
}

/// Resolves groups to sorted, unique ids.
pub fn groups(
    state: &State,
    project: ProjectId,
    references: &[String],
) -> Result<Vec<SecurityGroupId>, Status> {
    const FIELD: &str = "security_groups";
    field::at_most(FIELD, references.len(), SECURITY_GROUPS_PER_INSTANCE_MAX)?;
    let resolved = references.iter().map(|reference| {
        resolve::security_group(state, project, FIELD, reference).map(|group| group.id)
    });
    let mut ids: Vec<SecurityGroupId> = resolved.collect::<Result<_, _>>()?;
    ids.sort();
    ids.dedup();
    Ok(ids)
}

/// Validates a rule's port range. `(0, 0)` means all ports.
fn ports(protocol: Protocol, min: u32, max: u32) -> Result<(u16, u16), Status> {
    const MAX: &str = "rule.port_max";
    if (min, max) == (0, 0) {
        return Ok((0, 0));
    }
    if !matches!(protocol, Protocol::Tcp | Protocol::Udp) {
        let word = convert::protocol_word(protocol);
        let rule = format!("`{word}` has no ports; only tcp and udp have");
        return Err(status::invalid("rule.port_min", rule));
    }
    let first = field::port("rule.port_min", min)?;
    let last = field::port(MAX, max)?;
    if first > last {
        let rule = format!("{max} is below port_min {min}: the ports are reversed");
        return Err(status::invalid(MAX, rule));
    }
    Ok((first, last))
}

/// Parses a rule's protocol, which may also be a number or have an ICMP type.
fn parse_protocol(rule: &v1::SecurityRule) -> Result<(Protocol, Option<Only>), Status> {
    let byte = |field, value: Option<u32>| {
        let wrong = |value| status::invalid(field, format!("{value} is not 0 to 255"));
        value
            .map(|number| u8::try_from(number).map_err(|_| wrong(number)))
            .transpose()
    };
    // 1, 6 and 17 are the IP protocol numbers of ICMP, TCP and UDP.
    let (protocol, only) = match rule.protocol.parse::<u8>() {
        Ok(1) => (Protocol::Icmp, None),
        Ok(6) => (Protocol::Tcp, None),
        Ok(17) => (Protocol::Udp, None),
        Ok(number) => (Protocol::Any, Some(Only::Number(number))),
        Err(_) if rule.protocol == "icmpv4" => (Protocol::Icmp, None),
        Err(_) => (protocol("rule.protocol", &rule.protocol)?, None),
    };
    let code = byte("rule.icmp_code", rule.icmp_code)?;
    match (protocol, byte("rule.icmp_type", rule.icmp_type)?, code) {
        (_, None, None) => Ok((protocol, only)),
        (Protocol::Icmp, Some(kind), _) => Ok((Protocol::Icmp, Some(Only::IcmpType(kind, code)))),
        (Protocol::Icmp, None, _) => Err(status::invalid("rule.icmp_type", "required with a code")),
        _ => Err(status::invalid("rule.icmp_type", "only icmp has types")),
    }
}

fn rule_id(field: &str, text: &str) -> Result<SecurityRuleId, Status> {
    text.parse()
        .map_err(|_| status::invalid(field, "an id as sgr-0123456789abcdef"))
}

fn change_rules(
    state: &State,
    project: ProjectId,
    request: &v1::ChangeSecurityRulesRequest,
) -> Result<Command, Status> {
    let lists = [
        ("remove", request.remove.len()),
        ("replace", request.replace.len()),
        ("add", request.add.len()),
    ];
    if let Some((field, _)) = lists
        .iter()
        .find(|(_, count)| *count > RULES_PER_SECURITY_GROUP_MAX)
    {
        return Err(status::invalid(
            field,
            format!("at most {RULES_PER_SECURITY_GROUP_MAX} rules"),
        ));
    }
    let remove = request.remove.iter().map(|id| rule_id("remove", id));
    let replace = request.replace.iter().map(|message| {
        let id = rule_id("replace.id", &message.id)?;
        Ok(SecurityRule {
            id,
            ..rule(state, project, message)?
        })
    });
    let add = request.add.iter().map(|message| {
        Ok((
            rule(state, project, message)?,
            field::labels("add.labels", &message.labels)?,
        ))
    });
    Ok(Command::ChangeSecurityRules(ChangeSecurityRules {
        project,
        remove: remove.collect::<Result<_, _>>()?,
        replace: replace.collect::<Result<_, Status>>()?,
        add: add.collect::<Result<_, Status>>()?,
        group: group(state, project, &request.security_group)?,
    }))
}

/// Validates a rule and resolves the group that it refers to.
fn rule(
    state: &State,
    project: ProjectId,
    message: &v1::SecurityRule,
) -> Result<SecurityRule, Status> {
    let direction = match message.direction() {
        v1::TrafficDirection::Ingress => Direction::Ingress,
        v1::TrafficDirection::Egress => Direction::Egress,
        v1::TrafficDirection::Unspecified => {
            return Err(status::invalid("rule.direction", "ingress or egress"));
        }
    };
    let (protocol, mut only) = parse_protocol(message)?;
    let list = (!message.prefix_list.is_empty())
        .then(|| resolve::owned::<PrefixList>(state, project, &message.prefix_list))
        .transpose()?;
    // With an IPv6 peer, `Protocol::Icmp` would mean ICMPv6, so `icmpv4` must be recorded as such.
    if message.protocol == "icmpv4" && list.map_or(message.cidr.contains(':'), |list| list.is_ipv6)
    {
        only = Some(match only {
            Some(Only::IcmpType(kind, code)) => Only::Icmpv4(Some(kind), code),
            _ => Only::Icmpv4(None, None),
        });
    }
    let (port_min, port_max) = ports(protocol, message.port_min, message.port_max)?;
    let peer = match (message.cidr.as_str(), message.group.as_str()) {
        ("", "") if let Some(list) = list => Peer::List(list.id),
        _ if list.is_some() => {
            return Err(status::invalid(
                "rule.prefix_list",
                "not together with a range or a group",
            ));
        }
        ("", "") => return Err(status::invalid("rule.cidr", "required: a range or a group")),
        (cidr, "") => Peer::Range(field::prefix("rule.cidr", cidr)?),
        ("", group) => {
            Peer::Group(resolve::security_group(state, project, "rule.group", group)?.id)
        }
        _ => {
            return Err(status::invalid(
                "rule.group",
                "a range or a group, not both",
            ));
        }
    };
    Ok(SecurityRule {
        id: SecurityRuleId(rand::random()),
        direction,
        protocol,
        port_min,
        port_max,
        peer,
        only,
        description: field::description("rule.description", &message.description)?,
    })
}

fn group(state: &State, project: ProjectId, reference: &str) -> Result<SecurityGroupId, Status> {
    let group = resolve::security_group(state, project, "security_group", reference)?;
    Ok(group.id)
}

fn changed_group(project: ProjectId, done: &Done) -> Reply<v1::SecurityGroup> {
    let Outcome::SecurityGroup(id) = done.outcome else {
        return Err(done.unexpected("changing a security group"));
    };
    let group = security_group::find(&done.state, project, id)
        .ok_or_else(|| status::not_found("security group", &id.to_string()))?;
    Ok(Response::new(convert::security_group(&done.state, &group)))
}

#[tonic::async_trait]
impl SecurityGroupService for Service {
    async fn create_security_group(
        &self,
        request: Request<v1::CreateSecurityGroupRequest>,
    ) -> Reply<v1::SecurityGroup> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let description = field::description("description", &change.description)?;
        let create = |state: &State| {
            let network = (!change.network.is_empty())
                .then(|| resolve::network(state, permit.project, &change.network));
            Ok(Command::CreateSecurityGroup(CreateSecurityGroup {
                project: permit.project,
                id: SecurityGroupId(rand::random()),
                name: name.clone(),
                network: network.transpose()?.map(|network| network.id),
                description: description.clone(),
                rules: (
                    SecurityRuleId(rand::random()),
                    SecurityRuleId(rand::random()),
                ),
            }))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        changed_group(permit.project, &done)
    }

    async fn get_security_group(
        &self,
        request: Request<v1::GetSecurityGroupRequest>,
    ) -> Reply<v1::SecurityGroup> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let reference = &message.security_group;
        let group = resolve::security_group(&state, caller.project, "security_group", reference)?;
        Ok(Response::new(convert::security_group(&state, &group)))
    }

    async fn list_security_groups(
        &self,
        request: Request<v1::ListSecurityGroupsRequest>,
    ) -> Reply<v1::ListSecurityGroupsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let mut groups = security_group::of_project(&state, caller.project);
        groups.sort_by_key(|group| group.id);
        let listed = groups.iter();
        let listed = listed.filter(|group| {
            label::selects(&state, Kind::SecurityGroup, group.id.0, &message.labels)
        });
        let show = |group: &_| convert::security_group(&state, group);
        page::list(&message, &state, listed, |group| group.id, show)
    }

    async fn add_security_rule(
        &self,
        request: Request<v1::AddSecurityRuleRequest>,
    ) -> Reply<v1::SecurityGroup> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let wanted = change.rule.as_ref();
        let wanted = wanted.ok_or_else(|| status::invalid("rule", "required"))?;
        let labels = field::labels("rule.labels", &wanted.labels)?;
        let add = |state: &State| {
            let rule = rule(state, project, wanted)?;
            let group = group(state, project, &change.security_group)?;
            Ok(match labels.is_empty() {
                true => Command::AddSecurityRule(AddSecurityRule {
                    project,
                    rule,
                    group,
                }),
                false => Command::ChangeSecurityRules(ChangeSecurityRules {
                    project,
                    group,
                    remove: Vec::new(),
                    replace: Vec::new(),
                    add: vec![(rule, labels.clone())],
                }),
            })
        };
        let done = mutate(&self.context, &change, &permit, add).await?;
        changed_group(project, &done)
    }

    async fn remove_security_rule(
        &self,
        request: Request<v1::RemoveSecurityRuleRequest>,
    ) -> Reply<v1::SecurityGroup> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let rule = rule_id("rule_id", &change.rule_id)?;
        let remove = |state: &State| {
            let group = group(state, project, &change.security_group)?;
            Ok(Command::RemoveSecurityRule(project, group, rule))
        };
        let done = mutate(&self.context, &change, &permit, remove).await?;
        changed_group(project, &done)
    }

    async fn change_security_rules(
        &self,
        request: Request<v1::ChangeSecurityRulesRequest>,
    ) -> Reply<v1::SecurityGroup> {
        let (permit, change) = mutate::take(request)?;
        let command = |state: &State| change_rules(state, permit.project, &change);
        let done = mutate(&self.context, &change, &permit, command).await?;
        changed_group(permit.project, &done)
    }

    async fn set_instance_security_groups(
        &self,
        request: Request<v1::SetInstanceSecurityGroupsRequest>,
    ) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        let if_revision = (change.if_revision != 0).then_some(change.if_revision);
        let set = |state: &State| {
            let id = resolve::instance(state, project, &change.instance)?.id;
            let groups = groups(state, project, &change.security_groups)?;
            Ok(Command::SetInstanceSecurityGroups(
                project,
                id,
                groups,
                if_revision,
            ))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        instance::changed(&done, &permit)
    }

    async fn delete_security_group(
        &self,
        request: Request<v1::DeleteSecurityGroupRequest>,
    ) -> Reply<v1::DeleteSecurityGroupResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let group = group(state, permit.project, &change.security_group)?;
            Ok(Command::DeleteSecurityGroup(permit.project, group))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteSecurityGroupResponse {}))
    }
}

#[cfg(test)]
mod test;
