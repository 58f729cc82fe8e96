//! Reads security groups and changes their rules.

use nube_proto::v1::{
    AddSecurityRuleRequest, GetSecurityGroupRequest, RemoveSecurityRuleRequest, SecurityGroup,
    SecurityRule,
};

use crate::Client;
use crate::error::Result;

pub async fn get(client: &Client, security_group: String) -> Result<SecurityGroup> {
    let request = GetSecurityGroupRequest { security_group };
    client.call("show security group", request).await
}

/// Adds all rules or none. `request_id` gets a different name for each mutation.
pub async fn add_rules(
    client: &Client,
    group: &str,
    rules: &[SecurityRule],
    request_id: impl Fn(&str) -> String,
) -> Result<SecurityGroup> {
    if let [rule] = rules {
        return add_rule(client, request_id("add 0"), group, rule).await;
    }
    let before = get(client, group.to_owned()).await?;
    let mut current = before.clone();
    for (index, rule) in rules.iter().enumerate() {
        let error = match add_rule(client, request_id(&format!("add {index}")), group, rule).await {
            Ok(group) => {
                current = group;
                continue;
            }
            Err(error) => error,
        };
        // Roll back: remove each rule that is new and has the ports of a requested one.
        for added in current.rules {
            let ports = (added.port_min, added.port_max);
            let has_ports = rules
                .iter()
                .any(|rule| (rule.port_min, rule.port_max) == ports);
            if has_ports && before.rules.iter().all(|rule| rule.id != added.id) {
                remove_rule(client, request_id(&added.id), current.id.clone(), added.id).await?;
            }
        }
        return Err(error);
    }
    Ok(current)
}

async fn add_rule(
    client: &Client,
    request_id: String,
    group: &str,
    rule: &SecurityRule,
) -> Result<SecurityGroup> {
    let request = AddSecurityRuleRequest {
        request_id,
        rule: Some(rule.clone()),
        security_group: group.to_owned(),
    };
    client.call("add rule", request).await
}

pub async fn remove_rule(
    client: &Client,
    request_id: String,
    security_group: String,
    rule_id: String,
) -> Result<SecurityGroup> {
    let request = RemoveSecurityRuleRequest {
        request_id,
        security_group,
        rule_id,
    };
    client.call("remove rule", request).await
}
