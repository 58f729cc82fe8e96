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
use crate::view::{Button, Card, Command, Form, Page, Table};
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

async fn form(
    visit: &Visit,
    label: &str,
    subcommand: &'static str,
    warning: fn(&Snapshot) -> String,
) -> Result<Form> {
    let request = GetSnapshotRequest {
        snapshot: visit.parameter("id"),
    };
    let snapshot = visit.client.call("show snapshot", request).await?;
    let command = Command::new(subcommand).argument(&snapshot.name);
    Ok(Form::new(
        format!("{label} snapshot {}", snapshot.name),
        label,
        command,
    )
    .parent("Snapshots", "/snapshots")
    .warning(warning(&snapshot))
    .danger())
}

async fn restore_form(visit: Visit) -> Result<Form> {
    let warning = |snapshot: &Snapshot| {
        format!(
            "Everything written to the disk of `{}` since {} is lost. If it runs, it is \
             powered off and boots again.",
            snapshot.instance_name,
            time(snapshot.created_at_ms)
        )
    };
    form(&visit, "Restore", "snapshot restore", warning).await
}

async fn restore(visit: Visit) -> Result<Done> {
    let request = RestoreSnapshotRequest {
        request_id: visit.request_id(),
        snapshot: visit.parameter("id"),
    };
    operation::copy(&visit, Work::Restore(request)).await
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let warning = |_: &Snapshot| {
        "The snapshot is lost. A server that was restored from it keeps its disk.".to_owned()
    };
    form(&visit, "Delete", "snapshot delete", warning).await
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteSnapshotRequest {
        request_id: visit.request_id(),
        snapshot: visit.parameter("id"),
    };
    visit.client.call("delete snapshot", request).await?;
    Ok(Done::go("/snapshots", "Deleted the snapshot."))
}
