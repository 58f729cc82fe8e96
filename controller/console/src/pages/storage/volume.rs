//! Volumes: the list and the page of one volume.

mod action;
pub mod backup;
mod boot;
pub mod files;
pub mod schedule;

use nube_client::error::Result;
use nube_present::resource::storage::volume as words;
use nube_present::view::View;
use nube_proto::v1::{GetVolumeRequest, ListVolumesRequest, Volume, VolumeState};

use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Card, Command, Field, Page, Part, Problem, Table, Tone, Value};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/volumes", list).menu(Menu::Volumes, 10, "Volumes"),
        Route::page("/volumes/{id}", show).shows("volume"),
    ];
    routes.extend(action::routes());
    routes.extend(backup::routes());
    routes.extend(boot::routes());
    routes
}

async fn get(visit: &Visit) -> Result<Volume> {
    let request = GetVolumeRequest {
        volume: visit.parameter("id"),
    };
    visit.client.call("show volume", request).await
}

fn path(volume: &Volume) -> String {
    format!("/volumes/{}", volume.id)
}

fn button(visit: &Visit, volume: &Volume, label: &str, verb: &str) -> Button {
    let is_lost = volume.state() == VolumeState::Lost;
    visit
        .button(Role::Member, label, format!("{}/{verb}", path(volume)))
        .disabled_if(
            is_lost && verb != "delete",
            "The volume was lost with its host",
        )
}

fn attach_or_detach(visit: &Visit, volume: &Volume) -> Button {
    match volume.instance_id.is_empty() {
        true => button(visit, volume, "Attach", "attach"),
        false => button(visit, volume, "Detach", "detach")
            .disabled_if(volume.is_root, "Its server boots from it"),
    }
}

async fn list(visit: Visit) -> Result<Page> {
    let create = visit
        .button(Role::Member, "Create a volume", "/volumes/create")
        .primary();
    let filter = Part::filter(&visit, [Field::text("label", "Label").example("app=shop")]);
    let card = Card::untitled().with(filter);
    let page = Page::new("Volumes")
        .summary("Disks that are attached to one server at a time, and outlive it.")
        .button(create.clone())
        .command(Command::new("volume list").option("--label", visit.get("label")))
        .watch(&["volume"]);
    let labels = match visit.parse("label", nube_types::label::parse) {
        Ok(labels) => labels.unwrap_or_default(),
        Err(error) => return Ok(page.card(card.with(Part::Problem(Problem::from_error(&error))))),
    };
    let empty = match labels.is_empty() {
        true => Part::empty(
            "No volumes yet",
            "Create a volume for data that must outlive a server.",
            Some(create),
        ),
        false => Part::empty(
            "No volume has this label",
            "Change or clear the filter.",
            None,
        ),
    };
    let request = ListVolumesRequest {
        labels,
        ..Default::default()
    };
    let list = visit.list("list volumes", request).await?;
    let table = Table::with_actions("Volumes", &list.volumes, |volume| {
        [attach_or_detach(&visit, volume)]
    })
    .paged(&visit, &list.next_page_token);
    Ok(page.card(card.with(table.or(empty))))
}

async fn show(visit: Visit) -> Result<Page> {
    let volume = get(&visit).await?;
    let mut details = Card::new("Details").button(label::button(&visit, "volume", &volume.id));
    if !volume.problem.is_empty() {
        details = details.note(Tone::Warning, &volume.problem);
    }
    let delete = button(&visit, &volume, "Delete", "delete")
        .disabled_if(!volume.instance_id.is_empty(), "Detach it first");
    let mut page = Page::new(&volume.name);
    if !volume.image_id.is_empty() && volume.instance_id.is_empty() {
        page = page.button(button(&visit, &volume, "Launch a server", "launch"));
    }
    Ok(page
        .parent("Volumes", "/volumes")
        .status(Value::from_view(words::state(&volume)))
        .button(attach_or_detach(&visit, &volume))
        .button(button(&visit, &volume, "Resize", "resize"))
        .button(button(&visit, &volume, "Edit", "edit"))
        .button(delete.danger())
        .card(details.with(volume.details()))
        .card(backup::card(&visit, &volume).await?)
        .command(Command::new("volume show").argument(&volume.name))
        .watch(&["volume", "backup", "operation"]))
}
