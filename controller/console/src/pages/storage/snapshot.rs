//! Snapshots: list, restore and delete. They are taken on an instance's page.

use nube_client::error::Result;
use nube_present::text::time;
use nube_proto::v1::start_copy_request::Work;
use nube_proto::v1::{
    DeleteSnapshotRequest, GetSnapshotRequest, ListSnapshotsRequest, RestoreSnapshotRequest,
    Snapshot,
};

use crate::action::Done;
use crate::pages::cluster::operation;
use crate::pages::compute::launch;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::segment;
use crate::view::{Button, Card, Command, Control, Field, Form, Page, Table};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/snapshots", list)
            .menu(Menu::Backups, 30, "Snapshots")
            .shows("snapshot"),
        Route::action("/snapshots/{id}/restore", restore_form, restore),
        Route::action("/snapshots/{id}/delete", delete_form, delete),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListSnapshotsRequest::default();
    let mut list = visit.list("list snapshots", request).await?;
    list.snapshots
        .sort_by_key(|snapshot| std::cmp::Reverse(snapshot.created_at_ms));
    let currency = launch::prices(&visit).await?.currency;
    let next = "Open a server and take a snapshot, such as before an upgrade.";
    let instances = Button::new("Show servers", "/instances").primary();
    let table = Table::with_actions("Snapshots", &list.snapshots, |snapshot| {
        actions(&visit, snapshot)
    })
    .paged_in_order(&visit, &list.next_page_token)
    .or_empty("No snapshots yet", next, Some(instances));
    Ok(Page::new("Snapshots")
        .summary(format!(
            "Copies of disks to restore or to launch from. Prices are in {currency}."
        ))
        .card(Card::untitled().with(table))
        .command(Command::new("snapshot list"))
        .watch(&["snapshot", "instance"]))
}

pub fn actions(visit: &Visit, snapshot: &Snapshot) -> [Button; 4] {
    let action = |label, verb| {
        visit.button(
            Role::Member,
            label,
            format!("/snapshots/{}/{verb}", segment(&snapshot.id)),
        )
    };
    let is_orphan = snapshot.instance_name.is_empty();
    [
        action("Restore", "restore").disabled_if(is_orphan, "Its server was deleted"),
        launch::button(visit, "New server", &snapshot.image_id),
        label::button(visit, "snapshot", &snapshot.id),
        action("Delete", "delete"),
    ]
}

async fn get(visit: &Visit) -> Result<Snapshot> {
    let request = GetSnapshotRequest {
        snapshot: visit.parameter("id"),
    };
    visit.client.call("show snapshot", request).await
}

fn form(name: &str, label: &str, subcommand: &'static str, warning: &str) -> Form {
    Form::new(
        format!("{label} snapshot {name}"),
        label,
        Command::new(subcommand).argument(name),
    )
    .parent("Snapshots", "/snapshots")
    .warning(warning)
    .danger()
}

/// Returns the snapshot's name, or that of the lab's snapshot if it is a part of one. Such parts are
/// restored and deleted together.
fn whole_name(snapshot: &Snapshot) -> &str {
    match snapshot.lab_snapshot.as_str() {
        "" => &snapshot.name,
        name => name,
    }
}

fn lab_field(snapshot: &Snapshot) -> Field {
    Field::new(Control::Hidden, "lab_snapshot", "").initially(&snapshot.lab_snapshot)
}

/// Returns the snapshot that the form names, without a lookup, so that a deletion can be repeated.
fn reference(visit: &Visit) -> String {
    match visit.get("lab_snapshot") {
        name if name.is_empty() => visit.parameter("id"),
        name => name,
    }
}

async fn restore_form(visit: Visit) -> Result<Form> {
    let snapshot = get(&visit).await?;
    let disks = match snapshot.lab_snapshot.as_str() {
        "" => format!("the disk of `{}`", snapshot.instance_name),
        _ => "the disks of the lab's servers".to_owned(),
    };
    let then = match snapshot.memory {
        Some(_) => "continues with the saved programs",
        None => "boots again",
    };
    let warning = format!(
        "Everything written to {disks} since {} is lost. A running server is powered off and {then}.",
        time(snapshot.created_at_ms)
    );
    let form = form(
        whole_name(&snapshot),
        "Restore",
        "snapshot restore",
        &warning,
    )
    .field(lab_field(&snapshot));
    let boot = Field::checkbox("boot", "Boot the disk, without the saved memory").flag("--boot");
    Ok(match snapshot.memory {
        Some(_) => form.field(boot),
        None => form,
    })
}

async fn restore(visit: Visit) -> Result<Done> {
    let request = RestoreSnapshotRequest {
        request_id: visit.request_id(),
        snapshot: reference(&visit),
        boot: visit.is_checked("boot"),
    };
    operation::copy(&visit, Work::Restore(request)).await
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let snapshot = get(&visit).await?;
    let warning = "The snapshot is lost. A server that was restored from it keeps its disk.";
    let form = form(whole_name(&snapshot), "Delete", "snapshot delete", warning);
    Ok(form.field(lab_field(&snapshot)))
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteSnapshotRequest {
        request_id: visit.request_id(),
        snapshot: reference(&visit),
    };
    visit.client.call("delete snapshot", request).await?;
    Ok(Done::go("/snapshots", "Deleted the snapshot."))
}
