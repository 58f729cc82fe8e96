//! The `security-group` commands.

pub mod args;

use std::collections::BTreeSet;

use nube_client::Client;
use nube_client::error::Result;
use nube_client::security_group::{add_rules, edit_groups_of, get, remove_rule};
use nube_present::resource::network::security_group::rules;
use nube_proto::v1::{
    CreateSecurityGroupRequest, DeleteSecurityGroupRequest, ListSecurityGroupsRequest,
    SecurityGroup, TrafficDirection,
};

use self::args::{AddRule, Members, SecurityGroup as Verb};
use crate::commands::App;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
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
            let response = client.all("list security groups", request).await?;
            return app.output.list(&response, &response.security_groups);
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
            let text = format!("deleted security group {group}");
            return app.output.line(&done, &text);
        }
    };
    app.output.details(&group)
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

/// Attaches or detaches groups. Each is resolved to its name, by which the instance lists it.
async fn change(app: &App, client: &Client, members: Members, attach: bool) -> Result<()> {
    let mut names = Vec::new();
    for named in members.groups {
        names.push(get(client, named).await?.name);
    }
    let edit = |groups: &mut BTreeSet<String>| {
        match attach {
            true => groups.extend(names.iter().cloned()),
            false => groups.retain(|name| !names.contains(name)),
        }
        Ok(())
    };
    let updated = edit_groups_of(client, client.request_id(), &members.instance, edit).await?;
    let text = format!(
        "{} has {}",
        updated.name,
        updated.security_groups.join(", ")
    );
    app.output.line(&updated, &text)
}

#[cfg(test)]
mod test {
    use nube_proto::v1::SecurityRule;

    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};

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
        let text = list(Style::default(), std::slice::from_ref(&group)) + "\n";
        crate::golden::check_narrow("security_group", &(text + &details(&group)));
    }
}
