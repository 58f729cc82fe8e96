//! Where the usual tasks are done, and whom to ask.

use nube_client::error::Result;

use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Page, Part, Table, Value};
use crate::visit::Visit;

/// A task, the page at which it starts, and its steps.
const TASKS: [(&str, &str, &str); 9] = [
    (
        "Put a website online",
        "/instances",
        "Launch a server that is reachable on port 80. Its page shows the link.",
    ),
    (
        "Log in to a server",
        "/instances",
        "Open the server, and then its Terminal tab. SSH needs a key, and port 22.",
    ),
    (
        "Bring back lost data",
        "/instances",
        "Open the server, and restore a backup under its Backups tab.",
    ),
    (
        "Pay less for an idle server",
        "/instances",
        "Open the server, and set under Sleep settings when it sleeps.",
    ),
    (
        "Limit the costs",
        "/bill/budget",
        "Set a budget that warns you, or stops the servers.",
    ),
    (
        "Get an invoice",
        "/bill/invoices",
        "Each month's invoice is issued after the month's end.",
    ),
    (
        "Work with others",
        "/members",
        "Invite them by e-mail, and choose what each may do.",
    ),
    (
        "Use cloudctl or AWS tools",
        "/access-keys",
        "Create an access key, and paste its example into a shell.",
    ),
    (
        "Close the account",
        "/members",
        "An admin of the project does that below the list of members.",
    ),
];

/// A child project leaves these tasks to its parent.
const PARENT_TASKS: [&str; 2] = ["Get an invoice", "Close the account"];

pub fn routes() -> Vec<Route> {
    vec![Route::page("/help", show).menu(Menu::Help, 10, "Help")]
}

async fn show(visit: Visit) -> Result<Page> {
    let rows = TASKS
        .into_iter()
        .filter(|(task, ..)| !visit.is_in_child() || !PARENT_TASKS.contains(task))
        .map(|(task, path, steps)| vec![Value::link(task, path), steps.into()]);
    let site = visit.who.site.clone().unwrap_or_default();
    let contact = match site.support.as_str() {
        "" => Part::text("Ask the person who runs this cloud."),
        contact => Part::code("Contact", contact),
    };
    Ok(Page::new("Help")
        .summary("Most forms also show their `cloudctl` command.")
        .card(Card::new("Usual tasks").with(Table::new("Tasks", &["Task", "How"]).rows(rows)))
        .card(Card::new("Support").with(contact)))
}
