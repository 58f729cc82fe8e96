//! Snapshots: list, restore and delete. They are taken on an instance's page.

use nube_client::error::Result;
use nube_client::instance::COPY_ATTEMPT_MAX;
use nube_present::image::{consistency, file_mib};
use nube_present::text::{amount, amount_mib, time};
use nube_proto::v1::{
    DeleteSnapshotRequest, GetSnapshotRequest, ListSnapshotsRequest, RestoreSnapshotRequest,
    Snapshot,
};

use super::{instance, label, launch};
use crate::action::Done;
use crate::route::Route;
use crate::values::segment;
use crate::view::{Button, Card, Command, Form, Page, Part, Table, Tone, Value};
use crate::visit::{PAGE_SIZE, Role, Visit};

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/snapshots", list),
        Route::action("/snapshots/{id}/restore", restore_form, restore),
        Route::action("/snapshots/{id}/delete", delete_form, delete),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListSnapshotsRequest {
        page_size: PAGE_SIZE,
        page_token: visit.get("page"),
        ..Default::default()
    };
    let mut list = visit.client.call("list snapshots", request).await?;
    list.snapshots
        .sort_by_key(|it| std::cmp::Reverse(it.created_at_ms));
    let currency = launch::prices(&visit).await?.currency;
    let next = "Open an instance and take a snapshot, such as before an upgrade.";
    let instances = Button::new("Show instances", "/instances").primary();
    let headings = ["Name", "Instance", "Taken", ">Stored", "Labels", "Actions"];
    let table = Table::new("Snapshots", &headings)
        .rows(list.snapshots.iter().map(|it| row(&visit, it, &currency)))
        .paged(&visit, &list.next_page_token)
        .or(Part::empty("No snapshots yet", next, Some(instances)));
    Ok(Page::new("Snapshots")
        .summary("Copies of instance disks that you can restore, or launch as new instances.")
        .card(Card::untitled().with(table))
        .command(Command::new("snapshot list"))
        .watch(&["snapshot", "instance"]))
}

fn row(visit: &Visit, it: &Snapshot, currency: &str) -> Vec<Value> {
    let action = |label, verb| {
        visit.button(
            Role::Member,
            label,
            format!("/snapshots/{}/{verb}", segment(&it.id)),
        )
    };
    let is_orphan = it.instance_name.is_empty();
    let source = match is_orphan {
        true => Value::from("deleted"),
        false => Value::link(
            &it.instance_name,
            format!("/instances/{}", segment(&it.instance_id)),
        ),
    };
    let price = format!("{} {currency} per month", amount(it.price_nanos_per_month));
    vec![
        Value::from(&it.name),
        source,
        Value::time(it.created_at_ms).detail(consistency(it.disk_use())),
        Value::from(amount_mib(file_mib(it))).detail(price),
        Value::labels(&it.labels),
        Value::buttons([
            action("Restore", "restore").disabled_if(is_orphan, "Its instance was deleted"),
            launch::button(visit, "Launch", &it.image_id),
            label::button(visit, "snapshot", &it.id),
            action("Delete", "delete"),
        ]),
    ]
}

async fn form(
    visit: &Visit,
    label: &str,
    words: &'static str,
    lost: fn(&Snapshot) -> String,
) -> Result<Form> {
    let request = GetSnapshotRequest {
        snapshot: visit.parameter("id"),
    };
    let snapshot = visit.client.call("show snapshot", request).await?;
    let command = Command::new(words).argument(&snapshot.name);
    Ok(Form::new(
        format!("{label} snapshot {}", snapshot.name),
        label,
        command,
    )
    .parent("Snapshots", "/snapshots")
    .note(Part::note(Tone::Warning, lost(&snapshot)))
    .danger())
}

async fn restore_form(visit: Visit) -> Result<Form> {
    let lost = |it: &Snapshot| {
        format!(
            "Everything written to the disk of `{}` since {} is lost. If it runs, it is \
             powered off and boots again.",
            it.instance_name,
            time(it.created_at_ms)
        )
    };
    form(&visit, "Restore", "snapshot restore", lost).await
}

async fn restore(visit: Visit) -> Result<Done> {
    let request = RestoreSnapshotRequest {
        request_id: visit.request_id(),
        snapshot: visit.parameter("id"),
    };
    let now = visit
        .client
        .without_deadline()
        .slow(COPY_ATTEMPT_MAX)
        .call("restore snapshot", request)
        .await?;
    Ok(instance::done(&now, "Restored the disk of"))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let lost = |_: &Snapshot| {
        "The snapshot is lost. An instance that was restored from it keeps its disk.".to_owned()
    };
    form(&visit, "Delete", "snapshot delete", lost).await
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteSnapshotRequest {
        request_id: visit.request_id(),
        snapshot: visit.parameter("id"),
    };
    visit.client.call("delete snapshot", request).await?;
    Ok(Done::go("/snapshots", "Deleted the snapshot."))
}
