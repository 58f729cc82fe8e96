//! The `security-group` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::Result;
use nube_client::security_group::{add_rules, get, remove_rule};
use nube_present::security_group::{peer, ports, protocol, rules};
use nube_present::text::{enum_word, escape, or_dash, time};
use nube_proto::v1::{
    CreateSecurityGroupRequest, DeleteSecurityGroupRequest, ListSecurityGroupsRequest,
    SecurityGroup, SetInstanceSecurityGroupsRequest, TrafficDirection,
};

use self::args::{AddRule, Members, SecurityGroup as Verb};
use super::{App, instance};
use crate::output::table::{Fields, Style, Table};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    let group = match verb {
        Verb::Create {
            name,
            network,
            description,
        } => {
            let request = CreateSecurityGroupRequest {
                request_id: client.request_id(),
                name,
                network: network.unwrap_or_default(),
                description: description.unwrap_or_default(),
                ..Default::default()
            };
            client.call("create security group", request).await?
        }
        Verb::List(filter) => {
            let request = ListSecurityGroupsRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let all = client.all("list security groups", request).await?;
            let groups = &all.security_groups;
            return app.output.message(&all, |style| table(style, groups));
        }
        Verb::Show { group } => get(&client, group).await?,
        Verb::AddRule(args) => add(&client, args).await?,
        Verb::RemoveRule { group, rule } => {
            remove_rule(&client, client.request_id(), group, rule).await?
        }
        Verb::Attach(members) => return change(app, &client, members, true).await,
        Verb::Detach(members) => return change(app, &client, members, false).await,
        Verb::Delete { group } => {
            let request = DeleteSecurityGroupRequest {
                request_id: client.request_id(),
                security_group: group.clone(),
            };
            let done = client.call("delete security group", request).await?;
            let say = |_| format!("deleted security group {}\n", escape(&group));
            return app.output.message(&done, say);
        }
    };
    app.output.message(&group, |style| details(style, &group))
}

async fn add(client: &Client, args: AddRule) -> Result<SecurityGroup> {
    let (direction, peer) = match args.from {
        Some(from) => (TrafficDirection::Ingress, from),
        None => (TrafficDirection::Egress, args.to.unwrap_or_default()),
    };
    let ranges = args.port.map(|ports| ports.0);
    let mut rules = rules(direction, &args.protocol, ranges, &peer);
    for rule in &mut rules {
        rule.icmp_type = args.icmp_type.map(Into::into);
        rule.icmp_code = args.icmp_code.map(Into::into);
        rule.description = args.description.clone().unwrap_or_default();
    }
    client.allow_mutations(rules.len())?;
    add_rules(client, &args.group, &rules, |_| client.request_id()).await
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
    let now = client.call("set security groups", request).await?;
    let say = |_| {
        let line = format!("{} has {}", now.name, now.security_groups.join(", "));
        format!("{}\n", escape(&line))
    };
    app.output.message(&now, say)
}

fn table(style: Style, groups: &[SecurityGroup]) -> String {
    let header = ["NAME", ">RULES", ">INSTANCES", "ID", "+NETWORK", "+CREATED"];
    let mut table = Table::new(style, &header);
    for group in groups {
        table.row([
            group.name.as_str().into(),
            group.rules.len().to_string().into(),
            group.instances.to_string().into(),
            group.id.as_str().into(),
            or_dash(&group.network_id).into(),
            time(group.created_at_ms).into(),
        ]);
    }
    table.render_or("no security groups")
}

fn details(style: Style, group: &SecurityGroup) -> String {
    let mut fields = Fields::default();
    fields.add("name", &group.name);
    fields.add("id", &group.id);
    fields.add("description", &group.description);
    fields.add("network", &group.network_id);
    fields.add("instances", group.instances.to_string());
    fields.add("labels", super::label::text(&group.labels));
    fields.add("created", time(group.created_at_ms));
    let description = match group.rules.iter().all(|it| it.description.is_empty()) {
        true => "+DESCRIPTION",
        false => "DESCRIPTION",
    };
    let header = [
        "RULE",
        "DIRECTION",
        "PROTOCOL",
        "PORTS",
        "PEER",
        description,
    ];
    let mut table = Table::new(style, &header);
    for rule in &group.rules {
        let direction = rule.direction().as_str_name();
        table.row([
            rule.id.as_str().into(),
            enum_word(direction, "TRAFFIC_DIRECTION").into(),
            protocol(rule).into(),
            ports(rule).into(),
            peer(rule).into(),
            rule.description.as_str().into(),
        ]);
    }
    let rules = table.render_or("no rules: nothing passes");
    format!("{}\n{rules}", fields.render())
}

#[cfg(test)]
mod test {
    use nube_proto::v1::SecurityRule;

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
            ..Default::default()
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
}
