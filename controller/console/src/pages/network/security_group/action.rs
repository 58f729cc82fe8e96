//! Forms that create and delete security groups, change their rules, and apply them to instances.

use std::collections::BTreeSet;

use nube_client::error::{Error, Exit, Result};
use nube_client::security_group as calls;
use nube_present::resource::network::security_group::rules;
use nube_present::view::View;
use nube_proto::v1::{
    CreateSecurityGroupRequest, DeleteSecurityGroupRequest, SecurityGroup, TrafficDirection,
};
use nube_types::port::parse_ranges;

use super::{first_groups, get, named_rules, path};
use crate::action::Done;
use crate::pages::choice;
use crate::route::Route;
use crate::view::{Choice, Command, Control, Field, Form};
use crate::visit::Visit;

/// Limits a rule's protocol and peer, which are copied for each port range before the API checks
/// them.
const WORD_BYTES_MAX: usize = 255;

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/firewall/create", create_form, create),
        Route::action("/firewall/{id}/rules/add", add_rule_form, add_rule),
        Route::action(
            "/firewall/{id}/rules/{rule}/remove",
            remove_rule_form,
            remove_rule,
        ),
        Route::action("/firewall/{id}/apply", apply_form, |visit| {
            set_applied(visit, true)
        }),
        Route::action("/firewall/{id}/remove", remove_form, |visit| {
            set_applied(visit, false)
        }),
        Route::action("/firewall/{id}/delete", delete_form, delete),
    ]
}

fn form(group: &SecurityGroup, title: &str, submit: &str, command: Command) -> Form {
    Form::new(title, submit, command).parent(&group.name, path(group))
}

async fn create_form(_: Visit) -> Result<Form> {
    Ok(Form::new(
        "Create a security group",
        "Create group",
        "security-group create",
    )
    .summary("At first it allows all outbound traffic, and no inbound traffic.")
    .parent("Firewall", "/firewall")
    .field(Field::new_name("web")))
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateSecurityGroupRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        ..Default::default()
    };
    let group = visit.client.call("create security group", request).await?;
    Ok(Done::created(path(&group), &group.name))
}

fn direction(visit: &Visit) -> TrafficDirection {
    match visit.values.get("direction") {
        "inbound" | "" => TrafficDirection::Ingress,
        "outbound" => TrafficDirection::Egress,
        _ => TrafficDirection::Unspecified,
    }
}

async fn add_rule_form(visit: Visit) -> Result<Form> {
    let group = get(&visit).await?;
    let command = Command::new("security-group add-rule").argument(&group.name);
    let directions = [
        Choice::new("inbound", "Inbound"),
        Choice::new("outbound", "Outbound"),
    ];
    let protocols = ["tcp", "udp", "icmp", "any"].map(Choice::plain);
    let ports = Field::text("ports", "Ports")
        .example("80,443")
        .help(
            "Such as `22`, `8000-8100` or `80,443`. Leave it empty for all. Only for TCP and UDP.",
        )
        .flag("--port");
    let peer = match direction(&visit) {
        TrafficDirection::Egress => Field::text("peer", "To").flag("--to"),
        _ => Field::text("peer", "From").flag("--from"),
    };
    let help = "An address, a range or a security group. `0.0.0.0/0` is every IPv4 address.";
    Ok(form(&group, "Add a rule", "Add rule", command)
        .summary("The rule allows traffic, also for running servers.")
        .field(Field::select("direction", "Direction", directions))
        .field(Field::select("protocol", "Protocol", protocols).flag("--protocol"))
        .field(ports)
        .field(peer.required().example("192.0.2.0/24").help(help)))
}

async fn add_rule(visit: Visit) -> Result<Done> {
    let ports = visit.parse("ports", parse_ranges)?;
    let limit_length = |text: &str| match text.len() {
        ..=WORD_BYTES_MAX => Ok(text.to_owned()),
        _ => Err(format!("at most {WORD_BYTES_MAX} bytes")),
    };
    let protocol = visit.parse("protocol", limit_length)?.unwrap_or_default();
    let peer = visit.parse("peer", limit_length)?.unwrap_or_default();
    let rules = rules(direction(&visit), &protocol, ports, &peer);
    let request_id = |step: &str| visit.request_id_of(step);
    let group = calls::add_rules(&visit.client, &visit.parameter("id"), &rules, request_id).await?;
    Ok(Done::go(path(&group), "The group allows this traffic now."))
}

async fn remove_rule_form(visit: Visit) -> Result<Form> {
    let group = get(&visit).await?;
    let id = visit.parameter("rule");
    let rules = named_rules(&group, &first_groups(&visit).await?);
    let rule = rules.iter().find(|rule| rule.id == id);
    let rule = rule.ok_or_else(|| Error::new(Exit::NotFound, "The group has no such rule."))?;
    let command = Command::new("security-group remove-rule")
        .argument(&group.name)
        .argument(&rule.id);
    Ok(form(&group, "Remove a rule", "Remove rule", command)
        .note(rule.columns(0).into())
        .warning("Connections that no other rule allows are cut.")
        .danger())
}

async fn remove_rule(visit: Visit) -> Result<Done> {
    let group = visit.parameter("id");
    let rule = visit.parameter("rule");
    let group = calls::remove_rule(&visit.client, visit.request_id(), group, rule).await?;
    Ok(Done::go(path(&group), "Removed the rule."))
}

async fn instance_form(visit: &Visit, verb: &str, command: &'static str) -> Result<Form> {
    let group = get(visit).await?;
    // The command takes the instance before the group, but the arguments of fields come last.
    let group_argument = Field::new(Control::Hidden, "group", "Group")
        .initially(&group.name)
        .argument();
    let title = format!("{verb} {}", group.name);
    let submit = format!("{verb} group");
    Ok(form(&group, &title, &submit, Command::new(command))
        .field(choice::instance(visit).await?)
        .field(group_argument))
}

async fn apply_form(visit: Visit) -> Result<Form> {
    let form = instance_form(&visit, "Apply", "security-group attach").await?;
    Ok(form.summary("The server keeps its other groups. Traffic passes if any of them allows it."))
}

async fn remove_form(visit: Visit) -> Result<Form> {
    let form = instance_form(&visit, "Remove", "security-group detach").await?;
    let warning = "Connections that only this group allows are cut. A server without groups \
        gets the default group.";
    Ok(form.warning(warning).danger())
}

/// Adds the URL's group to the security groups of the form's instance, or removes it from them.
async fn set_applied(visit: Visit, is_applied: bool) -> Result<Done> {
    let group = get(&visit).await?;
    let edit = |groups: &mut BTreeSet<String>| {
        groups.remove(&group.name);
        groups.extend(is_applied.then(|| group.name.clone()));
        Ok(())
    };
    let instance = visit.get("instance");
    let updated = calls::edit_groups_of(&visit.client, visit.request_id(), &instance, edit).await?;
    let groups = updated.security_groups.join("`, `");
    Ok(Done::go(
        path(&group),
        format!("`{}` has `{groups}`.", updated.name),
    ))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let group = get(&visit).await?;
    let command = Command::new("security-group delete").argument(&group.name);
    Ok(form(
        &group,
        &format!("Delete {}", group.name),
        "Delete group",
        command,
    )
    .warning("The group and its rules are deleted.")
    .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteSecurityGroupRequest {
        request_id: visit.request_id(),
        security_group: visit.parameter("id"),
    };
    visit.client.call("delete security group", request).await?;
    Ok(Done::go("/firewall", "Deleted the security group."))
}
