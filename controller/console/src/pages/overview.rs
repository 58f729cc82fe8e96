//! The first page of a project: spending, quota, instances and recent events.

mod student;

use std::cmp::Reverse;

use nube_client::error::Result;
use nube_client::event::newest;
use nube_proto::v1::{ListEventsRequest, ListInstancesRequest, Quota};

use super::billing::{budget, customer, party};
use super::identity::class::child;
use super::identity::project;
use super::site::site;
use super::storage::image;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Card, Command, Page, Part, Table, Tone, Value};
use crate::visit::{Role, Visit};

/// The number of recent events and of instances on the page.
const ROWS: usize = 6;

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/", show)
            .menu(Menu::Overview, 10, "Overview")
            .shows_project("project"),
    ]
}

async fn show(visit: Visit) -> Result<Page> {
    if visit.only_assists() {
        return match visit.is_in_child() {
            true => student::show_to_assistant(&visit).await,
            false => super::identity::class::list(visit).await,
        };
    }
    let project = project::get(&visit, String::new()).await?;
    if visit.is_in_child() && !visit.has(Role::Admin) {
        return student::show(&visit, &project).await;
    }
    let (budget, events) = tokio::try_join!(
        budget::get(&visit),
        newest(&visit.client, ListEventsRequest::default(), ROWS),
    )?;
    let launch = visit.button(Role::Member, "Launch a server", "/instances/launch");
    let mut page = Page::new("Overview")
        .summary("The costs, servers and recent activity of this project.")
        .button(launch.primary());
    if visit.has(Role::ClusterAdmin) && project.name == "default" {
        page.cards = match owner_cards(&visit).await {
            // `cloudctl web` may talk to an earlier release.
            Err(error) if error.is_unimplemented() => Vec::new(),
            cards => cards?,
        };
    }
    if visit.has(Role::Operator) {
        page.cards.splice(..0, problems(&visit).await?);
    }
    let used = project.used.unwrap_or_default();
    let mut page = match used.instances {
        0 => page
            .card(first_steps(&visit, used))
            .card(budget::spending(&visit, &budget)),
        _ => page
            .card(instances(&visit).await?)
            .card(budget::spending(&visit, &budget)),
    };
    page.cards.extend(child::limits_card(&project));
    let activity = Card::new("Recent activity")
        .button(Button::new("All events", "/audit"))
        .with(
            Table::from_views("Events", &events.events).or(Part::text("Nothing has happened yet.")),
        );
    Ok(page
        .card(budget::card(&visit, &budget).half())
        .card(Card::new("Quota").half().with(project::meters(&project)))
        .card(activity)
        .command(Command::new("status"))
        .watch(&["instance", "event"])
        .every(30))
}

/// Returns a card with the cluster's problems, if it has any.
async fn problems(visit: &Visit) -> Result<Option<Card>> {
    let problems = nube_report::survey::problems(&visit.client).await?;
    let card = Card::new("Problems")
        .button(Button::new("All checks", "/health"))
        .with(Table::from_views("Problems", &problems));
    Ok((!problems.is_empty()).then_some(card))
}

/// Returns the owner's checklist until it is done, and what customers owe.
async fn owner_cards(visit: &Visit) -> Result<Vec<Card>> {
    let (site, details, images, accounts) = tokio::try_join!(
        site::get(visit),
        party::get(visit),
        image::launchable(visit),
        customer::accounts(visit, "")
    )?;
    let steps = [
        (
            "Name the service",
            "Its name, logo, address and certificate.",
            !site.url.is_empty(),
            "/site/profile",
        ),
        (
            "Set a mail server",
            "For invitations, invoices and warnings.",
            site.mail.is_some(),
            "/site/mail",
        ),
        (
            "Enter the seller",
            "Your address, VAT and bank account.",
            details.seller.is_some(),
            "/site/seller",
        ),
        (
            "Offer an image",
            "Add one, and publish it to all customers.",
            images.iter().any(|image| image.public),
            "/images",
        ),
        (
            "Invite a customer",
            "Check the page Prices first.",
            // The owner's own project has an account too.
            accounts.accounts.len() > 1,
            "/customers/invite",
        ),
    ];
    let rows = steps
        .map(|(title, why, is_done, path)| step(title, why, is_done, Button::new("Open", path)));
    let checklist = steps.iter().any(|(_, _, is_done, _)| !is_done).then(|| {
        Card::new("Set up renting")
            .with(Table::new("Setup", &["Step", "State", "Actions"]).rows(rows))
    });
    let mut money = Card::new("Customers")
        .button(Button::new("All customers", "/customers"))
        .with(customer::totals(&accounts));
    if site.failing_mail > 0 || !site.certificate_problem.is_empty() {
        money = money.note(
            Tone::Warning,
            "Mail or the certificate fails. The page Site and mail has the cause.",
        );
    }
    Ok(checklist.into_iter().chain([money]).collect())
}

fn step(title: &str, why: &str, is_done: bool, button: Button) -> Vec<Value> {
    let state = match is_done {
        true => Value::badge("done", Tone::Good),
        false => Value::badge("to do", Tone::Neutral),
    };
    vec![
        Value::from(title).detail(why),
        state,
        Value::buttons([button]),
    ]
}

fn first_steps(visit: &Visit, used: Quota) -> Card {
    let add = visit.button(Role::Member, "Add a key", "/ssh-keys/add");
    let launch = visit.button(Role::Member, "Launch", "/instances/launch");
    let steps = Table::new("First steps", &["Step", "State", "Actions"]).rows([
        step(
            "Launch a server",
            "You see its price before it starts.",
            false,
            launch,
        ),
        step(
            "Add an SSH key, if you use SSH",
            "The terminal in the browser needs none.",
            used.ssh_keys > 0,
            add,
        ),
    ]);
    Card::new("First steps").with(steps)
}

/// Returns the newest instances of the list's first page. The API lists by id, so the title calls
/// them recent only if that page is the whole list.
async fn instances(visit: &Visit) -> Result<Card> {
    let request = ListInstancesRequest::default();
    let mut list = visit.client.call("list", request).await?;
    list.instances
        .sort_by_key(|instance| Reverse(instance.created_at_ms));
    let title = match list.next_page_token.is_empty() {
        true => "Recent servers",
        false => "Servers",
    };
    list.instances.truncate(ROWS);
    let table = Table::from_views(title, &list.instances);
    Ok(Card::new(title)
        .button(Button::new("All servers", "/instances"))
        .with(table))
}
