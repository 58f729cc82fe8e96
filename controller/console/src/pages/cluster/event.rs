//! The audit log, newest first.

use nube_client::error::Result;
use nube_proto::v1::ListEventsRequest;

use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::with_query;
use crate::view::{Card, Choice, Command, Field, Page, Part, Table};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    vec![Route::page("/audit", list).menu(Menu::Access, 50, "Audit")]
}

/// Returns the path of the events of a resource that belongs to the cluster.
pub fn cluster_path(resource: &str) -> String {
    with_query("/audit", [("resource", resource), ("all", "1")])
}

async fn list(visit: Visit) -> Result<Page> {
    let resource = visit.get("resource");
    let all_projects = visit.is_checked("all");
    let mut actor = visit.get("actor");
    // The list shows a user's name without its kind.
    if !actor.is_empty() && !actor.contains(['/', '@']) {
        actor.insert_str(0, "user/");
    }
    let mut command = Command::new("events")
        .option("--actor", &actor)
        .switch("--all-projects", all_projects);
    if !resource.is_empty() {
        command = command.argument(&resource);
    }
    let request = ListEventsRequest {
        resource,
        actor,
        all_projects,
        ..Default::default()
    };
    let list = visit.page_of("list events", request).await?;
    let scopes = [
        Choice::new("", "This project"),
        Choice::new("1", "All projects and the cluster"),
    ];
    let scope = visit
        .has(Role::Operator)
        .then(|| Field::select("all", "Scope", scopes));
    let filters = [
        Field::text("resource", "Resource").example("Name or id"),
        Field::text("actor", "Actor").example("E-mail address or name"),
    ];
    let table = Table::from_views("Events", &list.events).continued(&visit, &list.next_page_token);
    let mut card = Card::untitled().with(Part::filter(&visit, filters.into_iter().chain(scope)));
    // A page of archived events may be empty although more follow.
    card = match list.next_page_token.is_empty() {
        true => {
            let next = "Every change is recorded here. Filters must match exactly.";
            card.with(table.or_empty("No events", next, None))
        }
        false => card.with(table),
    };
    if list.oldest_revision > 0 && list.next_page_token.is_empty() {
        card = card.with(Part::text("Older events are no longer retained."));
    }
    let page = Page::new("Audit")
        .summary("Who changed what, and when.")
        .card(card)
        .command(command);
    Ok(match all_projects {
        true => page.watch_cluster(&["event"]),
        false => page.watch(&["event"]),
    })
}
