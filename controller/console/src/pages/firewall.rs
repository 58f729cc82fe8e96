//! The firewall: the list of security groups, and one group with its rules and instances.

mod action;

use nube_client::error::Result;
use nube_present::security_group::{is_default, ports, protocol};
use nube_proto::v1::{
    Instance, ListSecurityGroupsRequest, SecurityGroup, SecurityRule, TrafficDirection,
};

use super::{choice, instance, label};
use crate::route::Route;
use crate::values::with_query;
use crate::view::{Button, Card, Command, Page, Part, Table, Value};
use crate::visit::{PAGE_SIZE, Role, Visit};

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/firewall", list),
        Route::page("/firewall/{id}", show),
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

fn rules_of(
    group: &SecurityGroup,
    direction: TrafficDirection,
) -> impl Iterator<Item = &SecurityRule> {
    group
        .rules
        .iter()
        .filter(move |it| it.direction() == direction)
}

/// Rules refer to groups by id, so their names come from this list.
async fn first_groups(visit: &Visit) -> Result<Vec<SecurityGroup>> {
    let request = ListSecurityGroupsRequest {
        page_size: choice::CHOICES_MAX,
        ..Default::default()
    };
    let list = visit.client.call("list security groups", request).await?;
    Ok(list.security_groups)
}

fn peer(rule: &SecurityRule, groups: &[SecurityGroup]) -> Value {
    match rule.cidr.as_str() {
        "" => {
            let found = groups.iter().find(|it| it.id == rule.group);
            let name = found.map_or(&rule.group, |it| &it.name);
            Value::from(name).detail("instances with this security group")
        }
        range @ "0.0.0.0/0" => Value::code(range).detail("any IPv4 address"),
        range @ "::/0" => Value::code(range).detail("any IPv6 address"),
        range => Value::code(range),
    }
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListSecurityGroupsRequest {
        page_size: PAGE_SIZE,
        page_token: visit.get("page"),
        ..Default::default()
    };
    let list = visit.client.call("list security groups", request).await?;
    let row = |group: &SecurityGroup| {
        let role = if is_default(group) {
            "for instances without another group"
        } else {
            ""
        };
        vec![
            Value::link(&group.name, path(group)).detail(role),
            rules_of(group, TrafficDirection::Ingress).count().into(),
            rules_of(group, TrafficDirection::Egress).count().into(),
            group.instances.into(),
            Value::buttons([button(&visit, group, "Add a rule", "rules/add")]),
        ]
    };
    let create = visit
        .button(Role::Member, "Create a group", "/firewall/create")
        .primary();
    let next = "Create a group, add rules, and apply it to instances.";
    let table = Table::new(
        "Security groups",
        &[
            "Security group",
            ">Inbound rules",
            ">Outbound rules",
            ">Instances",
            "Actions",
        ],
    )
    .rows(list.security_groups.iter().map(row))
    .paged(&visit, &list.next_page_token)
    .or(Part::empty(
        "No security groups",
        next,
        Some(create.clone()),
    ));
    Ok(Page::new("Firewall")
        .summary(
            "Security groups allow traffic to and from instances. All other traffic is dropped.",
        )
        .button(create)
        .card(Card::untitled().with(table))
        .command(Command::new("security-group list"))
        .watch(&["security_group", "instance"]))
}

async fn show(visit: Visit) -> Result<Page> {
    let group = get(&visit).await?;
    let groups = first_groups(&visit).await?;
    let delete = button(&visit, &group, "Delete", "delete")
        .disabled_if(is_default(&group), "The default group cannot be deleted")
        .disabled_if(group.instances > 0, "Remove it from its instances first");
    let network = match group.network_id.as_str() {
        "" => Value::from("any"),
        id => Value::link(id, format!("/networks/{id}")),
    };
    let details = Card::new("Details")
        .button(label::button(&visit, "security_group", &group.id))
        .with(Part::facts([
            ("Description", group.description.as_str().into()),
            ("Network", network),
            ("Labels", Value::labels(&group.labels)),
            ("Created", Value::time(group.created_at_ms)),
            ("Id", Value::code(&group.id)),
        ]));
    Ok(Page::new(&group.name)
        .summary("Replies to allowed traffic pass. Changes reach running instances at once.")
        .parent("Firewall", "/firewall")
        .button(delete.danger())
        .card(rules(&visit, &group, &groups, TrafficDirection::Ingress))
        .card(rules(&visit, &group, &groups, TrafficDirection::Egress))
        .card(instances(&visit, &group).await?)
        .card(details)
        .command(Command::new("security-group show").argument(&group.name))
        .watch(&["security_group", "instance"]))
}

fn rules(
    visit: &Visit,
    group: &SecurityGroup,
    groups: &[SecurityGroup],
    direction: TrafficDirection,
) -> Card {
    let (title, other_end, word) = match direction {
        TrafficDirection::Egress => ("Outbound rules", "To", "outbound"),
        _ => ("Inbound rules", "From", "inbound"),
    };
    let row = |rule: &SecurityRule| {
        let remove = button(visit, group, "Remove", &format!("rules/{}/remove", rule.id));
        vec![
            Value::from(protocol(rule)).detail(&rule.description),
            ports(rule).into(),
            peer(rule, groups),
            Value::buttons([remove]),
        ]
    };
    let next = format!("This group allows no {word} traffic. Add a rule to allow some.");
    let table = Table::new(title, &["Protocol", "Ports", other_end, "Actions"])
        .rows(rules_of(group, direction).map(row))
        .or(Part::empty(format!("No {word} rules"), next, None));
    let add = button(
        visit,
        group,
        &format!("Add an {word} rule"),
        &format!("rules/add?direction={word}"),
    );
    Card::new(title).button(add).with(table)
}

/// The API has no filter by group, so this looks only at the project's first instances.
async fn instances(visit: &Visit, group: &SecurityGroup) -> Result<Card> {
    let mut found = choice::first_instances(visit).await?.instances;
    found.retain(|it| it.security_groups.contains(&group.name));
    let row = |it: &Instance| {
        let remove = with_query("remove", [("instance", it.name.as_str())]);
        let is_last = is_default(group) && it.security_groups.len() == 1;
        let remove = button(visit, group, "Remove", &remove)
            .disabled_if(is_last, "Apply another group to it first");
        vec![
            Value::link(&it.name, format!("/instances/{}", it.id)),
            instance::state(it),
            Value::code(&it.private_ip),
            Value::buttons([remove]),
        ]
    };
    let table = Table::new("Instances", &["Name", "State", "Address", "Actions"])
        .rows(found.iter().map(row));
    let card = Card::new("Instances").button(button(visit, group, "Apply to an instance", "apply"));
    if found.len() < group.instances as usize {
        let text = format!(
            "{} of its {} instances are shown.",
            found.len(),
            group.instances
        );
        let remove = button(visit, group, "Remove from an instance", "remove");
        return Ok(card.button(remove).with(Part::text(text)).with(table));
    }
    let next = "Apply the group to an instance, so that its rules take effect.";
    Ok(card.with(table.or(Part::empty("No instance has this group", next, None))))
}
