//! Scaling groups: the list, and one group with its members.

mod action;
pub(crate) mod setting;

use nube_client::error::Result;
use nube_present::resource::compute::scaling_group as words;
use nube_proto::v1::{
    GetScalingGroupRequest, ListScalingGroupMembersRequest, ListScalingGroupsRequest, ScalingGroup,
    ScalingGroupState,
};

use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Card, Command, Page, Part, Table, Tone, Value};
use crate::visit::{Role, Visit};

/// The page is also refreshed at this interval, because the watch may miss a change of health.
const HEALTH_SECONDS: u32 = 5;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/groups", list).menu(Menu::Servers, 20, "Scaling groups"),
        Route::page("/groups/{id}", show).shows("scaling_group"),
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

fn range(group: &ScalingGroup) -> String {
    let policy = group.policy.unwrap_or_default();
    format!("{} to {}", policy.min.unwrap_or(0), policy.max.unwrap_or(0))
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListScalingGroupsRequest::default();
    let list = visit.list("list scaling groups", request).await?;
    let scale = |group: &ScalingGroup| [button(&visit, group, "Scale", "scale")];
    let create = visit.button(Role::Member, "Create a group", "/groups/create");
    let next = "Create a group to keep a number of identical servers running.";
    let table = Table::with_actions("Scaling groups", &list.scaling_groups, scale)
        .paged(&visit, &list.next_page_token);
    Ok(Page::new("Scaling groups")
        .summary("Identical servers whose number and health the cluster maintains.")
        .list(table, create, "No scaling groups yet", next)
        .command(Command::new("scaling-group list"))
        .watch(&["scaling_group", "instance"])
        .every(HEALTH_SECONDS))
}

async fn show(visit: Visit) -> Result<Page> {
    let group = get(&visit).await?;
    Ok(Page::new(&group.name)
        .parent("Scaling groups", "/groups")
        .status(Value::from_view(words::state(&group)))
        .button(button(&visit, &group, "Scale", "scale").primary())
        .button(button(&visit, &group, "Change", "change"))
        .button(button(&visit, &group, "Delete", "delete").danger())
        .card(members(&visit, &group).await?)
        .card(label::details(&visit, "scaling_group", &group.id, &group))
        .command(Command::new("scaling-group show").argument(&group.name))
        .watch(&["scaling_group", "instance"])
        .every(HEALTH_SECONDS))
}

async fn members(visit: &Visit, group: &ScalingGroup) -> Result<Card> {
    let request = ListScalingGroupMembersRequest {
        scaling_group: group.id.clone(),
        ..Default::default()
    };
    let list = visit.list("list members", request).await?;
    let mut card = Card::new("Members");
    if group.state() == ScalingGroupState::GaveUp {
        let text = format!(
            "The group has given up: {}. Fix the cause; any change lets it try again.",
            group.problem
        );
        card = card.note(Tone::Bad, text);
    } else if !group.problem.is_empty() {
        card = card.note(Tone::Warning, &group.problem);
    }
    let next = match group.desired {
        0 => "Scale the group to launch some.",
        _ => "They are listed as soon as the group has launched them.",
    };
    let table = Table::from_views("Members", &list.members)
        .paged(visit, &list.next_page_token)
        .or_empty("No members", next, None);
    if group.desired > 0 || !list.members.is_empty() {
        card = card.with(Part::text(format!("{}.", words::summary(group))));
    }
    Ok(card.with(table))
}
