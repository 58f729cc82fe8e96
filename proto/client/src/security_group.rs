//! Reads security groups and changes their rules.

use nube_proto::v1::{
    AddSecurityRuleRequest, ChangeSecurityRulesRequest, GetSecurityGroupRequest,
    RemoveSecurityRuleRequest, SecurityGroup, SecurityRule,
};

use crate::Client;
use crate::error::Result;

pub async fn get(client: &Client, security_group: String) -> Result<SecurityGroup> {
    let request = GetSecurityGroupRequest { security_group };
    client.call("show security group", request).await
}

/// Adds those of the rules that the group lacks, or none if one is refused. `request_id` gets a
/// different name for each mutation.
pub async fn add_rules(
    client: &Client,
    group: &str,
    rules: &[SecurityRule],
    request_id: impl Fn(&str) -> String,
) -> Result<SecurityGroup> {
    if let [rule] = rules {
        return add_rule(client, request_id("add 0"), group, rule).await;
    }
    let request = ChangeSecurityRulesRequest {
        request_id: request_id("add all"),
        security_group: group.to_owned(),
        add: rules.to_vec(),
        ..Default::default()
    };
    match client.call("add rule", request).await {
        Err(error) if error.reason() == "DUPLICATE_RULE" => {}
        result => return result,
    }
    // The rules are valid and have room by now. Added by itself, one that exists changes nothing.
    for (index, rule) in rules.iter().enumerate() {
        add_rule(client, request_id(&format!("add {index}")), group, rule).await?;
    }
    get(client, group.to_owned()).await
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
