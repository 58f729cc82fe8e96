//! Volumes: the list and the page of one volume.

mod action;
mod backup;

use nube_client::error::Result;
use nube_present::text::{amount, mib};
use nube_present::volume as words;
use nube_proto::v1::{GetVolumeRequest, ListVolumesRequest, Volume, VolumeState};

use super::label;
use crate::route::Route;
use crate::view::{Button, Card, Command, Field, Page, Part, Problem, Table, Tone, Value};
use crate::visit::{PAGE_SIZE, Role, Visit};

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page("/volumes", list),
        Route::page("/volumes/{id}", show),
    ];
    routes.extend(action::routes());
    routes.extend(backup::routes());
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

pub fn state(volume: &Volume) -> Value {
    let tone = match volume.state() {
        VolumeState::Lost => Tone::Bad,
        _ if !volume.problem.is_empty() => Tone::Warning,
        VolumeState::Attaching | VolumeState::Detaching => Tone::Busy,
        VolumeState::Attached => Tone::Good,
        VolumeState::Available | VolumeState::Unspecified => Tone::Neutral,
    };
    Value::badge(words::state(volume), tone)
}

fn instance(volume: &Volume) -> Value {
    if volume.instance_id.is_empty() {
        return Value::default();
    }
    let place = if volume.is_root {
        "root disk"
    } else {
        &volume.path
    };
    Value::link(
        &volume.instance_name,
        format!("/instances/{}", volume.instance_id),
    )
    .detail(place)
}

fn monthly(nanos: i64, currency: &str) -> Value {
    format!("{} {currency}", amount(nanos)).into()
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
            .disabled_if(volume.is_root, "Its instance boots from it"),
    }
}

fn tabbed(page: Page) -> Page {
    page.tab("Volumes", "/volumes")
        .tab("Backups", "/volumes/backups")
}

async fn list(visit: Visit) -> Result<Page> {
    let create = visit
        .button(Role::Member, "Create a volume", "/volumes/create")
        .primary();
    let filter = Part::filter(&visit, [Field::text("label", "Label").example("app=shop")]);
    let card = Card::untitled().with(filter);
    let page = tabbed(Page::new("Volumes"))
        .summary("Disks that are attached to one instance at a time, and outlive it.")
        .button(create.clone())
        .command(Command::new("volume list").option("--label", visit.get("label")))
        .watch(&["volume"]);
    let labels = match visit.parse("label", nube_types::label::parse) {
        Ok(labels) => labels.unwrap_or_default(),
        Err(error) => return Ok(page.card(card.with(Part::Problem(Problem::of(&error))))),
    };
    let empty = match labels.is_empty() {
        true => Part::empty(
            "No volumes yet",
            "Create a volume for data that must outlive an instance.",
            Some(create),
        ),
        false => Part::empty(
            "No volume has this label",
            "Change or clear the filter.",
            None,
        ),
    };
    let request = ListVolumesRequest {
        page_size: PAGE_SIZE,
        page_token: visit.get("page"),
        labels,
        ..Default::default()
    };
    let list = visit.client.call("list volumes", request).await?;
    let row = |volume: &Volume| {
        vec![
            Value::link(&volume.name, path(volume)).detail(words::backend(volume)),
            state(volume),
            instance(volume),
            mib(volume.size_mib).into(),
            monthly(volume.price_nanos_per_month, &volume.currency),
            Value::buttons([attach_or_detach(&visit, volume)]),
        ]
    };
    let table = Table::new(
        "Volumes",
        &[
            "Name",
            "State",
            "Instance",
            ">Size",
            ">Per month",
            "Actions",
        ],
    )
    .rows(list.volumes.iter().map(row))
    .paged(&visit, &list.next_page_token);
    Ok(page.card(card.with(table.or(empty))))
}

async fn show(visit: Visit) -> Result<Page> {
    let volume = get(&visit).await?;
    let mut details = Card::new("Details").button(label::button(&visit, "volume", &volume.id));
    if !volume.problem.is_empty() {
        details = details.with(Part::note(Tone::Warning, &volume.problem));
    }
    let bootable = if volume.image_id.is_empty() {
        ""
    } else {
        "yes"
    };
    let details = details.with(Part::facts([
        ("Size", mib(volume.size_mib).into()),
        ("Instance", instance(&volume)),
        (
            "Per month",
            monthly(volume.price_nanos_per_month, &volume.currency),
        ),
        ("Backend", words::backend(&volume).into()),
        ("Content", words::content(&volume).into()),
        ("Bootable", bootable.into()),
        ("Limits", words::limits(&volume).into()),
        ("Zone", Value::from(&volume.zone)),
        ("Host", Value::from(&volume.node_name)),
        ("Labels", Value::labels(&volume.labels)),
        ("Created", Value::time(volume.created_at_ms)),
        ("Id", Value::code(&volume.id)),
    ]));
    let delete = button(&visit, &volume, "Delete", "delete")
        .disabled_if(!volume.instance_id.is_empty(), "Detach it first");
    Ok(Page::new(&volume.name)
        .parent("Volumes", "/volumes")
        .status(state(&volume))
        .button(attach_or_detach(&visit, &volume))
        .button(button(&visit, &volume, "Resize", "resize"))
        .button(delete.danger())
        .card(details)
        .card(backup::card(&visit, &volume).await?)
        .command(Command::new("volume show").argument(&volume.name))
        .watch(&["volume", "backup", "operation"]))
}
