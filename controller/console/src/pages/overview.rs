//! The first page of a project: spending, quota, instances and recent events.

use std::cmp::Reverse;

use nube_client::error::Result;
use nube_client::event::newest;
use nube_proto::v1::{ListEventsRequest, ListInstancesRequest, Quota};

use super::{audit, budget, project};
use crate::route::Route;
use crate::view::{Button, Card, Command, Page, Part, Table, Tone, Value};
use crate::visit::{Role, Visit};

const ROWS: usize = 6;

pub fn routes() -> Vec<Route> {
    vec![Route::page("/", show)]
}

async fn show(visit: Visit) -> Result<Page> {
    let (budget, project, events) = tokio::try_join!(
        budget::get(&visit),
        project::get(&visit, String::new()),
        newest(&visit.client, ListEventsRequest::default(), ROWS),
    )?;
    let launch = visit.button(Role::Member, "Launch an instance", "/instances/launch");
    let page = Page::new("Overview")
        .summary("The costs, instances and recent activity of this project.")
        .button(launch.primary());
    let used = project.used.unwrap_or_default();
    let page = match used.instances {
        0 => page
            .card(first_steps(&visit, used))
            .card(budget::spending(&budget)),
        _ => page
            .card(budget::spending(&budget))
            .card(instances(&visit).await?),
    };
    let activity = Card::new("Recent activity")
        .button(Button::new("All events", "/audit"))
        .with(audit::table(&events.events).or(Part::text("Nothing has happened yet.")));
    Ok(page
        .card(budget::card(&visit, &budget).half())
        .card(Card::new("Quota").half().with(project::meters(&project)))
        .card(activity)
        .command(Command::new("status"))
        .watch(&["instance", "event"])
        .every(30))
}

fn first_steps(visit: &Visit, used: Quota) -> Card {
    let step = |title, why, is_done, button| {
        let state = match is_done {
            true => Value::badge("done", Tone::Good),
            false => Value::badge("to do", Tone::Neutral),
        };
        vec![
            Value::from(title).detail(why),
            state,
            Value::buttons([button]),
        ]
    };
    let add = visit.button(Role::Member, "Add a key", "/ssh-keys/add");
    let launch = visit.button(Role::Member, "Launch", "/instances/launch");
    let steps = Table::new("First steps", &["Step", "State", "Actions"]).rows([
        step(
            "1. Add an SSH key",
            "You log in to instances with it.",
            used.ssh_keys > 0,
            add,
        ),
        step(
            "2. Launch an instance",
            "You see its price before it starts.",
            false,
            launch,
        ),
    ]);
    Card::new("First steps").with(steps)
}

/// The API lists by id, so only a project that fits one page is known to show its newest.
async fn instances(visit: &Visit) -> Result<Card> {
    let request = ListInstancesRequest::default();
    let mut list = visit.client.call("list", request).await?;
    list.instances.sort_by_key(|it| Reverse(it.created_at_ms));
    let title = match list.next_page_token.is_empty() {
        true => "Recent instances",
        false => "Instances",
    };
    list.instances.truncate(ROWS);
    let table = Table::of(title, &list.instances);
    Ok(Card::new(title)
        .button(Button::new("All instances", "/instances"))
        .with(table))
}
