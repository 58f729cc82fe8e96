//! The `security-group` commands.

pub mod args;

use std::ops::RangeInclusive;

use nube_client::Client;
use nube_client::error::Result;
use nube_present::text::{enum_word, escape, time};
use nube_proto::v1::security_group_service_client::SecurityGroupServiceClient;
use nube_proto::v1::{
    AddSecurityRuleRequest, CreateSecurityGroupRequest, DeleteSecurityGroupRequest,
    GetSecurityGroupRequest, ListSecurityGroupsRequest, RemoveSecurityRuleRequest, SecurityGroup,
    SecurityRule, SetInstanceSecurityGroupsRequest, TrafficDirection,
};

use self::args::{AddRule, Members, SecurityGroup as Verb};
use super::{App, instance};
use crate::output::table::{Fields, Style, Table};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    let group = match verb {
        Verb::Create { name } => {
            let request = CreateSecurityGroupRequest {
                request_id: client.request_id(),
                name,
            };
            call!(
                client,
                "create security group",
                SecurityGroupServiceClient.create_security_group(request)
            )?
        }
        Verb::List(filter) => {
            let request = ListSecurityGroupsRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let all = pages!(client, "list security groups", SecurityGroupServiceClient.list_security_groups(request) -> security_groups);
            let groups = &all.security_groups;
            return app.output.message(&all, |style| table(style, groups));
        }
        Verb::Show { group } => get(&client, group).await?,
        Verb::AddRule(args) => add(&client, args).await?,
        Verb::RemoveRule { group, rule } => remove(&client, group, rule).await?,
        Verb::Attach(members) => return change(app, &client, members, true).await,
        Verb::Detach(members) => return change(app, &client, members, false).await,
        Verb::Delete { group } => {
            let request = DeleteSecurityGroupRequest {
                request_id: client.request_id(),
                security_group: group.clone(),
            };
            let done = call!(
                client,
                "delete security group",
                SecurityGroupServiceClient.delete_security_group(request)
            )?;
            let say = |_| format!("deleted security group {}\n", escape(&group));
            return app.output.message(&done, say);
        }
    };
    app.output.message(&group, |style| details(style, &group))
}

async fn get(client: &Client, security_group: String) -> Result<SecurityGroup> {
    let request = GetSecurityGroupRequest { security_group };
    call!(
        client,
        "show security group",
        SecurityGroupServiceClient.get_security_group(request)
    )
}

/// Treats anything that looks like an address as one, so that a typo gives an address error. A
/// group with such a name must be given by id.
fn is_range(peer: &str) -> bool {
    let is_dotted = peer.contains('.') || peer.bytes().all(|byte| byte.is_ascii_digit());
    peer.contains(['/', ':']) || (is_dotted && peer.starts_with(|c: char| c.is_ascii_digit()))
}

fn rule(args: &AddRule, ports: &RangeInclusive<u16>) -> SecurityRule {
    let (direction, peer) = match (&args.from, &args.to) {
        (Some(from), _) => (TrafficDirection::Ingress, from.clone()),
        (None, to) => (TrafficDirection::Egress, to.clone().unwrap_or_default()),
    };
    let (cidr, group) = match is_range(&peer) {
        true => (peer, String::new()),
        false => (String::new(), peer),
    };
    SecurityRule {
        direction: direction.into(),
        protocol: args.protocol.word().to_owned(),
        port_min: (*ports.start()).into(),
        port_max: (*ports.end()).into(),
        cidr,
        group,
        ..SecurityRule::default()
    }
}

/// Adds a rule for each port range, all or none.
async fn add(client: &Client, args: AddRule) -> Result<SecurityGroup> {
    let ranges = args.port.clone().map_or(vec![0..=0], |ports| ports.0);
    client.allow_mutations(ranges.len())?;
    let add_one = async |ports| {
        let request = AddSecurityRuleRequest {
            request_id: client.request_id(),
            rule: Some(rule(&args, ports)),
            security_group: args.group.clone(),
        };
        call!(
            client,
            "add rule",
            SecurityGroupServiceClient.add_security_rule(request)
        )
    };
    if let [ports] = &ranges[..] {
        return add_one(ports).await;
    }
    let before = get(client, args.group.clone()).await?;
    let mut now = before.clone();
    for ports in &ranges {
        let error = match add_one(ports).await {
            Ok(group) => {
                now = group;
                continue;
            }
            Err(error) => error,
        };
        let is_ours = |it: &&SecurityRule| {
            let mut ranges = ranges.iter().map(|ports| rule(&args, ports));
            let has_ports =
                ranges.any(|ours| (ours.port_min, ours.port_max) == (it.port_min, it.port_max));
            has_ports && !before.rules.contains(it)
        };
        for added in now.rules.iter().filter(is_ours) {
            remove(client, now.id.clone(), added.id.clone()).await?;
        }
        return Err(error);
    }
    Ok(now)
}

async fn remove(client: &Client, security_group: String, rule_id: String) -> Result<SecurityGroup> {
    let request = RemoveSecurityRuleRequest {
        request_id: client.request_id(),
        security_group,
        rule_id,
    };
    call!(
        client,
        "remove rule",
        SecurityGroupServiceClient.remove_security_rule(request)
    )
}

/// Resolves each group to its name first, because the instance lists its groups by name.
async fn change(app: &App, client: &Client, members: Members, attach: bool) -> Result<()> {
    let now = instance::get(client, &members.instance).await?;
    let mut groups = now.security_groups;
    for named in members.groups {
        let name = get(client, named).await?.name;
        groups.retain(|known| *known != name);
        if attach {
            groups.push(name);
        }
    }
    let request = SetInstanceSecurityGroupsRequest {
        request_id: client.request_id(),
        instance: now.id,
        security_groups: groups,
    };
    let now = call!(
        client,
        "set security groups",
        SecurityGroupServiceClient.set_instance_security_groups(request)
    )?;
    let say = |_| {
        let line = format!("{} has {}", now.name, now.security_groups.join(", "));
        format!("{}\n", escape(&line))
    };
    app.output.message(&now, say)
}

fn table(style: Style, groups: &[SecurityGroup]) -> String {
    let header = ["NAME", ">RULES", ">INSTANCES", "ID", "+CREATED"];
    let mut table = Table::new(style, &header);
    for group in groups {
        table.row([
            group.name.as_str().into(),
            group.rules.len().to_string().into(),
            group.instances.to_string().into(),
            group.id.as_str().into(),
            time(group.created_at_ms).into(),
        ]);
    }
    table.render_or("no security groups")
}

fn ports(rule: &SecurityRule) -> String {
    match (rule.port_min, rule.port_max) {
        (0, 0) => "all".to_owned(),
        (min, max) if min == max => min.to_string(),
        (min, max) => format!("{min}-{max}"),
    }
}

fn details(style: Style, group: &SecurityGroup) -> String {
    let mut fields = Fields::default();
    fields.add("name", &group.name);
    fields.add("id", &group.id);
    fields.add("instances", group.instances.to_string());
    fields.add("labels", super::label::text(&group.labels));
    fields.add("created", time(group.created_at_ms));
    let header = ["RULE", "DIRECTION", "PROTOCOL", "PORTS", "PEER"];
    let mut table = Table::new(style, &header);
    for rule in &group.rules {
        let direction = rule.direction().as_str_name();
        let peer = [rule.cidr.as_str(), rule.group.as_str()].concat();
        table.row([
            rule.id.as_str().into(),
            enum_word(direction, "TRAFFIC_DIRECTION").into(),
            rule.protocol.as_str().into(),
            ports(rule).into(),
            peer.into(),
        ]);
    }
    let rules = table.render_or("no rules: nothing passes");
    format!("{}\n{rules}", fields.render())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn groups_are_golden() {
        let rule = |direction: TrafficDirection, port: u32, cidr: &str, group: &str| SecurityRule {
            id: "sgr-0000000000000001".into(),
            direction: direction.into(),
            protocol: "tcp".into(),
            port_min: port,
            port_max: port,
            cidr: cidr.into(),
            group: group.into(),
        };
        let group = SecurityGroup {
            id: "sg-0000000000000007".into(),
            name: "web".into(),
            rules: vec![
                rule(TrafficDirection::Egress, 0, "0.0.0.0/0", ""),
                rule(TrafficDirection::Ingress, 80, "", "sg-0000000000000001"),
            ],
            instances: 2,
            created_at_ms: 1_790_000_000_000,
            ..SecurityGroup::default()
        };
        let text = table(Style::default(), std::slice::from_ref(&group)) + "\n";
        crate::golden::check_narrow(
            "security_group",
            &(text + &details(Style::default(), &group)),
        );
    }

    #[test]
    fn ranges_and_groups_are_told_apart() {
        for range in ["0.0.0.0/0", "::/0", "192.0.2.7", "300.1.1.1", "fd00::1"] {
            assert!(is_range(range), "{range}");
        }
        for group in ["web", "default", "sg-0000000000000001"] {
            assert!(!is_range(group), "{group}");
        }
    }
}
