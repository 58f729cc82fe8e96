//! Scaling groups: the list, and one group with its members.

mod action;
mod setting;

use nube_client::error::Result;
use nube_present::scaling_group as words;
use nube_proto::v1::{
    GetScalingGroupRequest, ListScalingGroupMembersRequest, ListScalingGroupsRequest, ScalingGroup,
    ScalingGroupMember, ScalingGroupState, ScalingMemberState,
};

use super::{label, load_balancer, network};
use crate::route::Route;
use crate::view::{Button, Card, Command, Page, Part, Table, Tone, Value};
use crate::visit::{PAGE_SIZE, Role, Visit};

/// A change of a member's health need not change a watched record.
const HEALTH_SECONDS: u32 = 5;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/groups", list),
        Route::page("/groups/{id}", show),
    ];
    routes.extend(action::routes());
    routes
}

async fn get(visit: &Visit) -> Result<ScalingGroup> {
    let request = GetScalingGroupRequest {
        scaling_group: visit.parameter("id"),
    };
    visit.client.call("show scaling group", request).await
}

fn path(group: &ScalingGroup) -> String {
    format!("/groups/{}", group.id)
}

fn button(visit: &Visit, group: &ScalingGroup, label: &str, verb: &str) -> Button {
    visit.button(Role::Member, label, format!("{}/{verb}", path(group)))
}

fn state(group: &ScalingGroup) -> Value {
    let tone = match group.state() {
        ScalingGroupState::Steady => Tone::Good,
        ScalingGroupState::Changing => Tone::Busy,
        ScalingGroupState::Blocked => Tone::Warning,
        ScalingGroupState::GaveUp => Tone::Bad,
        ScalingGroupState::Unspecified => Tone::Neutral,
    };
    Value::badge(words::state(group).replace('_', " "), tone)
}

fn range(group: &ScalingGroup) -> String {
    let policy = group.policy.unwrap_or_default();
    format!("{} to {}", policy.min.unwrap_or(0), policy.max.unwrap_or(0))
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListScalingGroupsRequest {
        page_size: PAGE_SIZE,
        page_token: visit.get("page"),
        ..Default::default()
    };
    let list = visit.client.call("list scaling groups", request).await?;
    let row = |group: &ScalingGroup| {
        let template = group.template.clone().unwrap_or_default();
        vec![
            Value::link(&group.name, path(group)),
            state(group).detail(&group.problem),
            words::summary(group).into(),
            range(group).into(),
            Value::from(template.image_name).detail(template.instance_type),
            Value::buttons([button(&visit, group, "Scale", "scale")]),
        ]
    };
    let create = visit
        .button(Role::Member, "Create a group", "/groups/create")
        .primary();
    let next = "Create a group to keep a number of identical instances running.";
    let table = Table::new(
        "Scaling groups",
        &["Name", "State", "Members", "Range", "Image", "Actions"],
    )
    .rows(list.scaling_groups.iter().map(row))
    .paged(&visit, &list.next_page_token)
    .or(Part::empty(
        "No scaling groups yet",
        next,
        Some(create.clone()),
    ));
    Ok(Page::new("Scaling groups")
        .summary("Identical instances whose number and health the cluster maintains.")
        .button(create)
        .card(Card::untitled().with(table))
        .command(Command::new("scaling-group list"))
        .watch(&["scaling_group", "instance"])
        .every(HEALTH_SECONDS))
}

async fn show(visit: Visit) -> Result<Page> {
    let group = get(&visit).await?;
    Ok(Page::new(&group.name)
        .parent("Scaling groups", "/groups")
        .status(state(&group))
        .button(button(&visit, &group, "Scale", "scale").primary())
        .button(button(&visit, &group, "Change", "change"))
        .button(button(&visit, &group, "Delete", "delete").danger())
        .card(members(&visit, &group).await?)
        .card(details(&visit, &group).await)
        .command(Command::new("scaling-group show").argument(&group.name))
        .watch(&["scaling_group", "instance"])
        .every(HEALTH_SECONDS))
}

async fn members(visit: &Visit, group: &ScalingGroup) -> Result<Card> {
    let request = ListScalingGroupMembersRequest {
        scaling_group: group.id.clone(),
        page_size: PAGE_SIZE,
        page_token: visit.get("page"),
    };
    let list = visit.client.call("list members", request).await?;
    let mut card = Card::new("Members");
    if group.state() == ScalingGroupState::GaveUp {
        let text = format!(
            "The group has given up: {}. Fix the cause; any change lets it try again.",
            group.problem
        );
        card = card.with(Part::note(Tone::Bad, text));
    } else if !group.problem.is_empty() {
        card = card.with(Part::note(Tone::Warning, &group.problem));
    }
    let next = match group.desired {
        0 => "Scale the group to launch some.",
        _ => "They are listed as soon as the group has launched them.",
    };
    let table = Table::new(
        "Members",
        &["Instance", "State", "Since", "Template", "Zone"],
    )
    .rows(list.members.iter().map(member_row))
    .paged(visit, &list.next_page_token)
    .or(Part::empty("No members", next, None));
    if group.desired > 0 || !list.members.is_empty() {
        card = card.with(Part::text(format!("{}.", words::summary(group))));
    }
    Ok(card.with(table))
}

fn member_row(member: &ScalingGroupMember) -> Vec<Value> {
    let tone = match member.state() {
        ScalingMemberState::Healthy => Tone::Good,
        ScalingMemberState::Starting | ScalingMemberState::Warming => Tone::Busy,
        ScalingMemberState::Unhealthy => Tone::Bad,
        ScalingMemberState::Leaving | ScalingMemberState::Unspecified => Tone::Neutral,
    };
    vec![
        Value::link(
            &member.instance_name,
            format!("/instances/{}", member.instance_id),
        ),
        Value::badge(words::member_state(member), tone).detail(&member.reason),
        Value::time(member.since_ms),
        Value::from(if member.outdated {
            "outdated"
        } else {
            "current"
        }),
        Value::from(&member.zone),
    ]
}

async fn details(visit: &Visit, group: &ScalingGroup) -> Card {
    let policy = group.policy.unwrap_or_default();
    let template = group.template.clone().unwrap_or_default();
    // The page is still of use without a name, so a failed lookup shows the id.
    let network = match template.network_id.as_str() {
        "" => Value::default(),
        id => {
            let found = network::find(visit, id.to_owned()).await;
            let name = found.map_or_else(|_| id.to_owned(), |it| it.name);
            Value::link(name, format!("/networks/{id}"))
        }
    };
    let balancer = match group.load_balancer_id.as_str() {
        "" => Value::default(),
        id => {
            let found = load_balancer::find(visit, id.to_owned()).await;
            let name = found.map_or_else(|_| id.to_owned(), |it| it.name);
            Value::link(name, format!("/load-balancers/{id}"))
        }
    };
    let facts = Part::facts([
        ("Range", range(group).into()),
        ("CPU target", words::cpu_target(&policy).into()),
        ("Timing", words::timing(&policy).into()),
        ("Image", template.image_name.into()),
        ("Type", template.instance_type.into()),
        ("Zone", template.zone.into()),
        ("Network", network),
        ("Load balancer", balancer),
        ("Member labels", Value::labels(&template.labels)),
        ("Labels", Value::labels(&group.labels)),
        ("Last scaled", Value::time(group.scaled_at_ms)),
        ("Created", Value::time(group.created_at_ms)),
        ("Id", Value::code(&group.id)),
    ]);
    Card::new("Details")
        .button(label::button(visit, "scaling_group", &group.id))
        .with(facts)
}
