//! Reads security groups, changes their rules, and gives them to instances.

use std::collections::BTreeSet;

use nube_proto::v1::{
    AddSecurityRuleRequest, ChangeSecurityRulesRequest, GetInstanceRequest,
    GetSecurityGroupRequest, Instance, RemoveSecurityRuleRequest, SecurityGroup, SecurityRule,
    SetInstanceSecurityGroupsRequest,
};

use crate::Client;
use crate::error::{Error, Exit, Result};

/// An instance changes a few times while it starts, and once for each client that is ahead.
const ATTEMPTS_MAX: usize = 20;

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

/// Lets `edit` change the names of an instance's groups. The API replaces the whole list, so the edit
/// is repeated on the new list if the instance changes meanwhile.
pub async fn edit_groups_of(
    client: &Client,
    request_id: String,
    instance: &str,
    edit: impl Fn(&mut BTreeSet<String>) -> Result<()>,
) -> Result<Instance> {
    for _ in 0..ATTEMPTS_MAX {
        let request = GetInstanceRequest {
            instance: instance.to_owned(),
            ..Default::default()
        };
        let current = client.call("show", request).await?;
        let attached = BTreeSet::from_iter(current.security_groups.iter().cloned());
        let mut wanted = attached.clone();
        edit(&mut wanted)?;
        let is_done = wanted == attached;
        let request = SetInstanceSecurityGroupsRequest {
            request_id: request_id.clone(),
            instance: current.id.clone(),
            security_groups: Vec::from_iter(wanted),
            if_revision: current.revision,
        };
        match set_groups(client, request).await {
            Err(error) if error.reason() == "RESOURCE_CHANGED" => {}
            // A repeated request differs from the first in its revision.
            Err(error) if error.reason() == "REQUEST_ID_REUSED" && is_done => return Ok(current),
            result => return result,
        }
    }
    let text = "set security groups: the instance keeps changing";
    Err(Error::new(Exit::Conflict, text).hint("try again"))
}

/// Leaves the request's condition out in a cluster that is too old for it.
async fn set_groups(
    client: &Client,
    mut request: SetInstanceSecurityGroupsRequest,
) -> Result<Instance> {
    match client.call("set security groups", request.clone()).await {
        Err(error) if error.reason() == "UPGRADE_PENDING" => request.if_revision = 0,
        result => return result,
    }
    client.call("set security groups", request).await
}
