//! The firewall: the list of security groups, and one group with its rules and instances.

mod action;
pub mod public;

use nube_client::error::Result;
use nube_present::resource::network::security_group::is_default;
use nube_proto::v1::{DesiredState, Instance};
use nube_proto::v1::{ListSecurityGroupsRequest, SecurityGroup, SecurityRule, TrafficDirection};

use crate::pages::{choice, label};
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::with_query;
use crate::view::{Button, Card, Choice, Command, Control, Field, Page, Part, Table};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/firewall", list).menu(Menu::Networking, 10, "Firewall"),
        Route::page("/firewall/{id}", show).shows("security_group"),
    ];
    routes.extend(action::routes());
    routes
}

async fn get(visit: &Visit) -> Result<SecurityGroup> {
    nube_client::security_group::get(&visit.client, visit.parameter("id")).await
}

fn path(group: &SecurityGroup) -> String {
    format!("/firewall/{}", group.id)
}

fn button(visit: &Visit, group: &SecurityGroup, label: &str, verb: &str) -> Button {
    visit.button(Role::Member, label, format!("{}/{verb}", path(group)))
}

/// Returns the first page of the project's groups, from which rules get the names of their peers.
pub async fn first_groups(visit: &Visit) -> Result<Vec<SecurityGroup>> {
    let request = ListSecurityGroupsRequest {
        page_size: choice::CHOICES_MAX,
        ..Default::default()
    };
    let list = visit.client.call("list security groups", request).await?;
    Ok(list.security_groups)
}

/// Returns the instance's security groups with their rules. A deleted instance has none.
pub async fn of_instance(visit: &Visit, instance: &Instance) -> Result<Vec<SecurityGroup>> {
    // The groups of a deleted instance may be gone.
    let names = instance
        .security_groups
        .iter()
        .filter(|_| instance.desired_state() != DesiredState::Deleted);
    let groups = names.map(|name| nube_client::security_group::get(&visit.client, name.clone()));
    futures::future::try_join_all(Vec::from_iter(groups)).await
}

/// Returns the choice of groups for a form that launches instances.
pub fn field(groups: &[SecurityGroup]) -> Field {
    Field::new(Control::Checkboxes, "security_groups", "Security groups")
        .choices(groups.iter().map(|group| Choice::plain(&group.name)))
        .flag("--security-group")
}

/// Returns the group's rules, with the names of groups instead of their ids.
pub fn named_rules(group: &SecurityGroup, groups: &[SecurityGroup]) -> Vec<SecurityRule> {
    let mut rules = group.rules.clone();
    for rule in &mut rules {
        if let Some(peer) = groups.iter().find(|other| other.id == rule.group) {
            rule.group.clone_from(&peer.name);
        }
    }
    rules
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListSecurityGroupsRequest::default();
    let list = visit.list("list security groups", request).await?;
    let add = |group: &SecurityGroup| [button(&visit, group, "Add a rule", "rules/add")];
    let create = visit.button(Role::Member, "Create a group", "/firewall/create");
    let next = "Create a group, add rules, and apply it to servers.";
    let table = Table::with_actions("Security groups", &list.security_groups, add)
        .paged(&visit, &list.next_page_token);
    Ok(Page::new("Firewall")
        .summary("Security groups allow traffic to and from servers. All other traffic is dropped.")
        .list(table, create, "No security groups", next)
        .command(Command::new("security-group list"))
        .watch(&["security_group", "instance"]))
}

async fn show(visit: Visit) -> Result<Page> {
    let group = get(&visit).await?;
    let groups = first_groups(&visit).await?;
    let delete = button(&visit, &group, "Delete", "delete")
        .disabled_if(is_default(&group), "The default group cannot be deleted")
        .disabled_if(group.instances > 0, "Remove it from its servers first");
    Ok(Page::new(&group.name)
        .summary("Replies to allowed traffic pass. Changes reach running servers at once.")
        .parent("Firewall", "/firewall")
        .button(delete.danger())
        .card(rules(&visit, &group, &groups, TrafficDirection::Ingress))
        .card(rules(&visit, &group, &groups, TrafficDirection::Egress))
        .card(instances(&visit, &group).await?)
        .card(label::details(&visit, "security_group", &group.id, &group))
        .command(Command::new("security-group show").argument(&group.name))
        .watch(&["security_group", "instance"]))
}

fn rules(
    visit: &Visit,
    group: &SecurityGroup,
    groups: &[SecurityGroup],
    direction: TrafficDirection,
) -> Card {
    let (title, direction_name) = match direction {
        TrafficDirection::Egress => ("Outbound rules", "outbound"),
        _ => ("Inbound rules", "inbound"),
    };
    let mut rules = named_rules(group, groups);
    rules.retain(|rule| rule.direction() == direction);
    let remove = |rule: &SecurityRule| {
        [button(
            visit,
            group,
            "Remove",
            &format!("rules/{}/remove", rule.id),
        )]
    };
    let next = format!("This group allows no {direction_name} traffic. Add a rule to allow some.");
    let table = Table::with_actions(title, &rules, remove).or_empty(
        format!("No {direction_name} rules"),
        next,
        None,
    );
    let add = button(
        visit,
        group,
        &format!("Add an {direction_name} rule"),
        &format!("rules/add?direction={direction_name}"),
    );
    Card::new(title).button(add).with(table)
}

/// Returns the card with the group's instances. The API has no filter by group, so this searches
/// only the project's first instances, and notes if some are missing.
async fn instances(visit: &Visit, group: &SecurityGroup) -> Result<Card> {
    let mut instances = choice::first_instances(visit).await?.instances;
    instances.retain(|instance| instance.security_groups.contains(&group.name));
    instances.sort_by(|left, right| left.name.cmp(&right.name));
    let table = Table::with_actions("Servers", &instances, |instance| {
        let remove = with_query("remove", [("instance", instance.name.as_str())]);
        let is_last = is_default(group) && instance.security_groups.len() == 1;
        [button(visit, group, "Remove", &remove)
            .disabled_if(is_last, "Apply another group to it first")]
    })
    .without(&["Type", "Price per hour"]);
    let card = Card::new("Servers").button(button(visit, group, "Apply to a server", "apply"));
    if instances.len() < group.instances as usize {
        let text = format!(
            "{} of its {} servers are shown.",
            instances.len(),
            group.instances
        );
        let remove = button(visit, group, "Remove from a server", "remove");
        return Ok(card.button(remove).with(Part::text(text)).with(table));
    }
    let next = "Apply the group to a server, so that its rules take effect.";
    Ok(card.with(table.or_empty("No server has this group", next, None)))
}
