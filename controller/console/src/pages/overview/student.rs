//! The first page of a child project's member. It offers only what they can do.

use nube_client::error::{Exit, Result};
use nube_present::sleep::timetable;
use nube_present::text::minute;
use nube_proto::v1::GetLabRequest;
use nube_proto::v1::{
    ChildState, Class, Collection, DesiredState, Exam, GetOwnClassRequest, Handout, Instance,
    InstanceKind, InstanceState, ListInstancesRequest, Project,
};

use crate::pages::billing::bill::cost;
use crate::pages::billing::budget;
use crate::pages::compute::lab;
use crate::sitemap::place_of;
use crate::view::{Button, Card, Command, Page, Part, Table, Tile, Tone, Value, for_browser};
use crate::visit::{Role, Visit, now_ms};

const DAY_MS: u64 = 86_400_000;

pub async fn show(visit: &Visit, project: &Project) -> Result<Page> {
    let budget = budget::get(visit).await?;
    let list = visit
        .client
        .all("list", ListInstancesRequest::default())
        .await?;
    let obstacle = match project.child_state() {
        _ if !budget.suspension.is_empty() => Some(format!(
            "The operator has suspended this project: {}",
            budget.suspension
        )),
        ChildState::Ended | ChildState::Closing => {
            Some("This project has ended, so its servers are stopped.".to_owned())
        }
        ChildState::AtLimit => {
            Some("The spending limit is reached, so the servers do not run.".to_owned())
        }
        ChildState::Active | ChildState::Unspecified => None,
    };
    let class = match visit.client.call("show class", GetOwnClassRequest {}).await {
        Err(error) if error.exit() == Exit::NotFound || error.is_unimplemented() => {
            Class::default()
        }
        class => class?,
    };
    let pause = pause(&class);
    let may_act = obstacle.is_none() && pause.is_none() && visit.has(Role::Member);

    let mut page = Page::new("Overview");
    if let Some(obstacle) = obstacle {
        let text = format!(
            "{obstacle} Ask the admins of {} for help.",
            project.parent_name
        );
        page = page.card(Card::untitled().note(Tone::Bad, text));
    }
    let notices = pause.into_iter().chain(class.exams.iter().map(exam_notice));
    page.cards
        .extend(notices.map(|text| Card::untitled().note(Tone::Busy, text)));
    let buttons = |server: &Instance| if may_act { buttons(server) } else { Vec::new() };
    let table = Table::with_actions("Your servers", &list.instances, buttons);
    let mut servers = Card::new("Your servers").with(table.or(Part::text("You have no server.")));
    let has_room =
        project.used.unwrap_or_default().instances < project.quota.unwrap_or_default().instances;
    if may_act && has_room {
        servers = servers.button(Button::new("Launch a server", "/instances/launch"));
    }
    page.cards.extend(drawing(visit, &list.instances).await?);
    page = page
        .card(servers)
        .card(Card::untitled().with(Part::Tiles(what_is_left(project, &budget.currency))));
    page.cards.extend(coursework(&class));
    Ok(page
        .command(Command::new("list"))
        .watch(&["instance", "event"])
        .every(10))
}

/// Returns the drawing of the first lab that has one of these servers.
async fn drawing(visit: &Visit, servers: &[Instance]) -> Result<Option<Card>> {
    let living = servers
        .iter()
        .filter(|server| server.desired_state() != DesiredState::Deleted);
    let Some(id) = living
        .map(|server| server.lab_id.clone())
        .find(|id| !id.is_empty())
    else {
        return Ok(None);
    };
    let open = Button::new("Cables and packets", place_of("lab", &id));
    let lab = visit
        .client
        .call("show lab", GetLabRequest { lab: id })
        .await?;
    Ok(lab::drawing(visit, &lab).map(|card| {
        Card {
            title: "Your lab".to_owned(),
            ..card
        }
        .button(open)
    }))
}

pub async fn show_to_assistant(visit: &Visit) -> Result<Page> {
    let list = visit
        .client
        .all("list", ListInstancesRequest::default())
        .await?;
    let table = Table::with_actions("Servers", &list.instances, buttons);
    let servers = Card::new("Servers").with(table.or(Part::text("There is none.")));
    Ok(Page::new("Overview")
        .card(servers)
        .command(Command::new("list"))
        .every(10))
}

/// Returns why the class keeps the servers from running now, if it does.
fn pause(class: &Class) -> Option<String> {
    if let Some(hours) = class
        .hours
        .as_ref()
        .filter(|hours| hours.binding && !hours.open)
    {
        return Some(format!(
            "Your servers run only during lessons. They start again at {}.",
            minute(hours.until_ms)
        ));
    }
    let is_collecting = class
        .collections
        .iter()
        .any(|collection| collection.waiting > 0);
    is_collecting.then(|| "Your server is paused while your work is collected.".to_owned())
}

fn exam_notice(exam: &Exam) -> String {
    let begins = if exam.running {
        "now".to_owned()
    } else {
        minute(exam.begins_at_ms)
    };
    format!(
        "Exam: from {begins} until {}, your servers have no internet. The terminal and the screen work.",
        minute(exam.ends_at_ms)
    )
}

/// Returns cards with the handouts, the deadlines and the hours, for a class that has them.
fn coursework(class: &Class) -> Vec<Card> {
    let handout = |handout: &Handout| {
        let problem = handout
            .problems
            .first()
            .map(|entry| for_browser(&entry.problem));
        let state = match handout.delivered {
            0 => Value::badge("not there yet", Tone::Busy).detail(problem.unwrap_or_default()),
            _ => Value::badge("on your server", Tone::Good),
        };
        vec![
            Value::from(&handout.name),
            Value::code(&handout.folder),
            Value::time(handout.created_at_ms),
            state,
        ]
    };
    let deadline = |collection: &Collection| {
        let state = match (collection.begun, collection.collected, collection.waiting) {
            (false, ..) => Value::badge("open", Tone::Neutral),
            (true, 1.., _) => Value::badge("collected", Tone::Good),
            (true, 0, 1..) => Value::badge("collecting", Tone::Busy),
            (true, 0, 0) => Value::badge("not collected", Tone::Warning),
        };
        vec![
            Value::code(&collection.folder),
            Value::time(collection.deadline_ms),
            state,
        ]
    };
    let mut cards = Vec::new();
    if !class.handouts.is_empty() {
        let table = Table::new("Handouts", &["Name", "Folder", "Handed out", "State"]);
        cards.push(
            Card::new("Handed out").with(table.rows(class.handouts.iter().rev().map(handout))),
        );
    }
    if !class.collections.is_empty() {
        let mut collections = Vec::from_iter(&class.collections);
        collections.sort_by_key(|collection| collection.deadline_ms);
        let table = Table::new("Deadlines", &["Folder", "Deadline", "State"]);
        cards.push(Card::new("Deadlines").with(table.rows(collections.into_iter().map(deadline))));
    }
    cards.extend(
        class
            .hours
            .iter()
            .map(|hours| Card::new("Hours").with(Part::text(timetable(hours) + "."))),
    );
    cards
}

fn buttons(server: &Instance) -> Vec<Button> {
    let button = |label, verb| Button::new(label, format!("/instances/{}/{verb}", server.id));
    match (server.desired_state(), server.state()) {
        (DesiredState::Deleted, _) => Vec::new(),
        (DesiredState::Stopped, _) | (_, InstanceState::Failed) => {
            vec![button("Start", "start").primary()]
        }
        _ if server.kind() == InstanceKind::Machine => {
            vec![
                button("Terminal", "terminal").primary(),
                button("Screen", "screen"),
            ]
        }
        _ => vec![button("Terminal", "terminal").primary()],
    }
}

fn what_is_left(project: &Project, currency: &str) -> Vec<Tile> {
    let limits = project.limits.clone().unwrap_or_default();
    let mut tiles = Vec::new();
    if limits.ends_at_ms() != 0 {
        let left = match limits.ends_at_ms().checked_sub(now_ms()) {
            None => "None".to_owned(),
            Some(ms) if ms < 2 * DAY_MS => nube_present::text::duration(ms / 1000),
            Some(ms) => format!("{} days", ms / DAY_MS),
        };
        let end = format!(
            "Until {}. Copy your work elsewhere before that.",
            minute(limits.ends_at_ms())
        );
        tiles.push(Tile::new("Time left", Value::from(left).detail(end)));
    }
    let spent = cost(project.child_spent_nanos, currency);
    tiles.push(match limits.spending_nanos() {
        0 => Tile::new("Spent", spent),
        limit => {
            let left = cost(
                limit.saturating_sub(project.child_spent_nanos).max(0),
                currency,
            );
            let period = if limits.monthly() { " this month" } else { "" };
            Tile::new(
                "Money left",
                Value::from(left).detail(format!("Of {}{period}", cost(limit, currency))),
            )
        }
    });
    tiles
}
