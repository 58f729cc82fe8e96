//! Instances: the list, and what the tabs and forms of one instance share.

mod activity;
mod backup;
mod change;
mod copy;
mod details;
mod disk;
mod media;
pub mod network;
mod power;
mod screen;
mod selection;
mod sleep;

use nube_client::error::Result;
use nube_client::instance::PowerAction::{Delete, Reboot, Start, Stop};
use nube_present::resource::compute::instance::{state, word};
use nube_proto::v1::ListInstancesResponse;
use nube_proto::v1::{
    DesiredState, GetInstanceRequest, Instance, InstanceKind, InstanceState, ListInstancesRequest,
};

use super::launch;
use crate::action::Done;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::segment;
use crate::view::Problem;
use crate::view::{Button, Card, Choice, Command, Field, Form, Page, Part, Value};
use crate::visit::{Role, Visit};

const PROTECTED: &str = "It is protected; edit it first";
/// The value of the state filter for sleeping instances. The API counts them as running, so the console
/// selects them itself.
const ASLEEP: &str = "asleep";
const STATES: [InstanceState; 8] = [
    InstanceState::Running,
    InstanceState::Stopped,
    InstanceState::Failed,
    InstanceState::Pending,
    InstanceState::Starting,
    InstanceState::Stopping,
    InstanceState::Deleting,
    InstanceState::Deleted,
];

pub fn routes() -> Vec<Route> {
    use power::{form, submit};
    let routes = vec![
        Route::page("/instances", list).menu(Menu::Servers, 10, "Servers"),
        Route::page("/instances/{id}", show).shows("instance"),
        Route::page("/instances/{id}/usage", activity::usage),
        Route::page("/instances/{id}/timeline", activity::timeline),
        Route::page("/instances/{id}/log", activity::log),
        Route::page("/instances/{id}/terminal", activity::terminal),
        Route::variant("/instances/{id}/start", Start, (form, submit)),
        Route::variant("/instances/{id}/stop", Stop, (form, submit)),
        Route::variant("/instances/{id}/reboot", Reboot, (form, submit)),
        Route::variant("/instances/{id}/delete", Delete, (form, submit)),
        Route::action(
            "/instances/{id}/resize",
            change::resize_form,
            change::resize,
        ),
        Route::action(
            "/instances/{id}/rebuild",
            change::rebuild_form,
            change::rebuild,
        ),
        Route::action("/instances/{id}/edit", change::edit_form, change::edit),
        Route::action("/instances/{id}/keys", change::attach_form, change::attach),
        Route::action(
            "/instances/{id}/keys/{key}/remove",
            change::detach_form,
            change::detach,
        ),
        Route::action("/instances/{id}/clone", copy::clone_form, copy::clone),
        Route::action(
            "/instances/{id}/snapshot",
            copy::snapshot_form,
            copy::snapshot,
        ),
        Route::action(
            "/instances/{id}/template",
            copy::template_form,
            copy::template,
        ),
        Route::action("/instances/{id}/move", copy::move_form, copy::begin_move),
        Route::action(
            "/instances/{id}/move/{operation}/cancel",
            copy::cancel_form,
            copy::cancel,
        ),
    ];
    [
        routes,
        backup::routes(),
        disk::routes(),
        media::routes(),
        network::routes(),
        screen::routes(),
        selection::routes(),
        sleep::routes(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

async fn show(visit: Visit) -> Result<Page> {
    match visit.only_assists() {
        true => activity::terminal(visit).await,
        false => details::show(visit).await,
    }
}

pub fn is_container(instance: &Instance) -> bool {
    matches!(
        instance.kind(),
        InstanceKind::Container | InstanceKind::Application
    )
}

/// Redirects to the instance's page, with a notice that ends in the instance's name.
pub fn done(instance: &Instance, notice: &str) -> Done {
    Done::go(path(instance, ""), format!("{notice} `{}`.", instance.name))
}

pub fn path(instance: &Instance, rest: &str) -> String {
    format!("/instances/{}{rest}", segment(&instance.id))
}

fn command(verb: &'static str, instance: &Instance) -> Command {
    // Another instance may have the name of a deleted one.
    Command::new(verb).argument(match instance.desired_state() {
        DesiredState::Deleted => &instance.id,
        _ => &instance.name,
    })
}

async fn get(visit: &Visit) -> Result<Instance> {
    fetch(visit, visit.parameter("id")).await
}

async fn fetch(visit: &Visit, instance: String) -> Result<Instance> {
    let request = GetInstanceRequest {
        instance,
        with_user_data_state: false,
        with_boot_state: false,
        with_sleep_state: false,
    };
    visit.client.call("show server", request).await
}

fn form(instance: &Instance, label: &str, command: Command) -> Form {
    titled_form(instance, &format!("{label} server"), label, command)
}

/// Returns a form about an instance, whose name is appended to the title.
fn titled_form(instance: &Instance, title: &str, submit: &str, command: Command) -> Form {
    Form::new(format!("{title} {}", instance.name), submit, command)
        .parent(&instance.name, path(instance, ""))
}

/// Returns a button for one of the instance's forms. It is disabled once the instance is deleted.
fn action(visit: &Visit, instance: &Instance, label: &str, rest: &str) -> Button {
    let is_deleted = instance.desired_state() == DesiredState::Deleted;
    let button = visit.button(Role::Member, label, path(instance, rest));
    button.disabled_if(is_deleted, "It was deleted")
}

/// Returns the heading, buttons and tabs of an instance's pages.
fn frame(visit: &Visit, instance: &Instance) -> Page {
    if visit.only_assists() {
        return frame_for_assistant(instance);
    }
    let offer = |label, rest| action(visit, instance, label, rest);
    let is_off = instance.desired_state() != DesiredState::Running
        || matches!(
            instance.state(),
            InstanceState::Stopped | InstanceState::Failed
        );
    let power = match is_off {
        true => offer("Start", "/start").primary(),
        false => offer("Stop", "/stop"),
    };
    let is_running = instance.state() == InstanceState::Running;
    let delete = offer("Delete", "/delete").disabled_if(instance.delete_protection, PROTECTED);
    let sleep = match instance.is_asleep() {
        true => offer("Wake", "/wake"),
        false => offer("Sleep", "/sleep").disabled_if(!is_running, "It is not running"),
    };
    let page = Page::new(&instance.name)
        .parent("Servers", "/instances")
        .status(Value::from_view(state(instance)))
        .button(power)
        .button(sleep)
        .button(offer("Reboot", "/reboot").disabled_if(!is_running, "It is not running"))
        .button(delete.danger())
        .tab("Overview", path(instance, ""))
        .tab("Graphs", path(instance, "/usage"))
        .tab("Backups", path(instance, "/backups"))
        .tab("Network", path(instance, "/network"))
        .tab("Disks", path(instance, "/disks"))
        .tab("History", path(instance, "/timeline"))
        .tab("Log", path(instance, "/log"))
        .tab("Terminal", path(instance, "/terminal"))
        .watch(&["instance"]);
    match is_container(instance) {
        true => page,
        false => page.tab("Screen", path(instance, "/screen")),
    }
}

/// Returns a frame with only what an assistant may do.
fn frame_for_assistant(instance: &Instance) -> Page {
    let mut page = Page::new(&instance.name)
        .status(Value::from_view(state(instance)))
        .tab("Terminal", path(instance, "/terminal"));
    if instance.desired_state() == DesiredState::Stopped {
        page = page.button(Button::new("Start", path(instance, "/start")).primary());
    }
    match is_container(instance) {
        true => page,
        false => page.tab("Screen", path(instance, "/screen")),
    }
}

/// Fetches the instances that the URL's filters select.
async fn filtered(visit: &Visit) -> Result<ListInstancesResponse> {
    let chosen = visit.values.get("state");
    let state = STATES.into_iter().find(|state| word(*state) == chosen);
    let request = ListInstancesRequest {
        search: visit.get("search"),
        labels: visit
            .parse("label", nube_types::label::parse)?
            .unwrap_or_default(),
        state: state.unwrap_or_default().into(),
        include_deleted: state == Some(InstanceState::Deleted),
        ..Default::default()
    };
    if chosen != ASLEEP {
        return visit.list("list servers", request).await;
    }
    let mut list = visit.client.all("list servers", request).await?;
    list.instances.retain(Instance::is_asleep);
    Ok(list)
}

fn filter(visit: &Visit) -> Part {
    let words = STATES.map(word).into_iter().chain([ASLEEP.to_owned()]);
    Part::filter(
        visit,
        [
            Field::text("search", "Search").example("Name, id or address"),
            Field::select("state", "State", [Choice::new("", "any")])
                .choices(words.map(Choice::plain)),
            Field::text("label", "Label").example("app=shop"),
        ],
    )
}

async fn list(visit: Visit) -> Result<Page> {
    let mut card = Card::untitled();
    let list = match filtered(&visit).await {
        Err(error) if !error.field().is_empty() => {
            card = card.with(Part::Problem(Problem::from_error(&error)));
            ListInstancesResponse::default()
        }
        list => list?,
    };
    let is_filtered = ["search", "state", "label", "page"]
        .iter()
        .any(|name| visit.is_checked(name));

    let launch = launch::button(&visit, "Launch a server", "").primary();
    let empty = match is_filtered {
        true => {
            let show_all = Button::new("Show all servers", "/instances");
            Part::empty(
                "No server matches",
                "Change or clear the filters.",
                Some(show_all),
            )
        }
        false => {
            let next = "Launch a VM or a container. You see its price before it starts.";
            Part::empty("No servers yet", next, Some(launch.clone()))
        }
    };
    if is_filtered || !list.instances.is_empty() {
        card = card.with(filter(&visit));
    }
    let table = selection::offer(&visit, &list.instances)
        .paged(&visit, &list.next_page_token)
        .or(empty);
    Ok(Page::new("Servers")
        .summary("The VMs and containers of this project.")
        .button(launch)
        .card(card.with(table))
        .command(Command::new("list").switch("--all", visit.get("state") == "deleted"))
        .watch(&["instance"]))
}
