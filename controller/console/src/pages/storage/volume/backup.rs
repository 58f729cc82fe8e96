//! Backups: list, create, restore and delete. They outlive their disk, so they have their own list.

use std::cmp::Reverse;

use nube_client::error::Result;
use nube_present::resource::cluster::operation;
use nube_proto::v1::{
    Backup, BackupSource, CreateBackupRequest, DeleteBackupRequest, GetBackupRequest,
    ListBackupsRequest, OperationKind, OperationState, Volume,
};

use super::{action, button, path, schedule, tabbed};
use crate::action::Done;
use crate::route::Route;
use crate::view::{Button, Card, Command, Field, Form, Page, Table, Tone};
use crate::visit::{PAGE_SIZE, Role, Visit};

const LIST: &str = "/volumes/backups";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list),
        Route::page(schedule::PATH, schedule::list),
        Route::action("/volumes/schedules/set", schedule::set_form, schedule::set),
        Route::action(
            "/volumes/schedules/{id}/delete",
            schedule::delete_form,
            schedule::delete,
        ),
        Route::action("/volumes/{id}/back-up", create_form, create),
        Route::action("/volumes/backups/{id}/restore", restore_form, restore),
        Route::action("/volumes/backups/{id}/delete", delete_form, delete),
    ]
}

async fn get(visit: &Visit) -> Result<Backup> {
    let request = GetBackupRequest {
        backup: visit.parameter("id"),
    };
    visit.client.call("show backup", request).await
}

fn table(visit: &Visit, backups: &[Backup]) -> Table {
    Table::with_actions("Backups", backups, |backup| {
        let button =
            |label, verb| visit.button(Role::Member, label, format!("{LIST}/{}/{verb}", backup.id));
        [button("Restore", "restore"), button("Delete", "delete")]
    })
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListBackupsRequest::default();
    let list = visit.list("list backups", request).await?;
    let volumes = Button::new("Show volumes", "/volumes");
    let table = table(&visit, &list.backups)
        .paged(&visit, &list.next_page_token)
        .or_empty(
            "No backups yet",
            "Open a volume, and back it up.",
            Some(volumes),
        );
    Ok(tabbed(Page::new("Backups"))
        .summary("Copies of disks. They stay when their disk is deleted.")
        .card(Card::untitled().with(table))
        .command(Command::new("backup list"))
        .watch(&["backup"]))
}

/// Returns the volume's newest backups, and its last attempt if that is running or has failed.
pub async fn card(visit: &Visit, volume: &Volume) -> Result<Card> {
    let operations = crate::pages::cluster::operation::all(visit, false).await?;
    let last = operations
        .into_iter()
        .filter(|operation| {
            operation.kind() == OperationKind::Backup && operation.resource_id == volume.id
        })
        .max_by_key(|operation| operation.created_at_ms)
        .unwrap_or_default();
    let is_running = operation::is_running(&last);
    let back_up =
        button(visit, volume, "Back up", "back-up").disabled_if(is_running, "A backup is running");
    let mut card = Card::new("Backups").button(back_up);
    if is_running {
        card = card.note(
            Tone::Busy,
            format!("A backup is running: {}.", operation::summary(&last)),
        );
    } else if last.state() == OperationState::Failed {
        card = card.note(
            Tone::Bad,
            format!("The last backup failed: {}", last.problem),
        );
    }

    let request = ListBackupsRequest::default();
    let mut backups = visit.client.all("list backups", request).await?.backups;
    backups.retain(|backup| backup.source_id == volume.id);
    backups.sort_by_key(|backup| Reverse(backup.created_at_ms));
    if backups.len() > PAGE_SIZE as usize {
        backups.truncate(PAGE_SIZE as usize);
        card = card.button(Button::new("All backups", LIST));
    }
    let next = "Back up the volume to keep a copy of its data in the object store.";
    Ok(card.with(table(visit, &backups).or_empty("No backups yet", next, None)))
}

async fn create_form(visit: Visit) -> Result<Form> {
    let volume = super::get(&visit).await?;
    let command = Command::new("backup create").option("--volume", &volume.name);
    let name = Field::text("name", "Name")
        .help("Leave it empty for the volume's name and the time.")
        .flag("--name");
    Ok(Form::new(
        format!("Back up volume {}", volume.name),
        "Back up volume",
        command,
    )
    .summary("Only data that the last backup does not have is stored and billed.")
    .parent(&volume.name, path(&volume))
    .field(name))
}

async fn create(visit: Visit) -> Result<Done> {
    let source = BackupSource {
        volume: visit.parameter("id"),
        ..Default::default()
    };
    let request = CreateBackupRequest {
        request_id: visit.request_id(),
        source: Some(source),
        name: visit.get("name"),
        all_disks: false,
        ..Default::default()
    };
    let started = visit.client.call("back up", request).await?;
    Ok(Done::go(
        format!("/volumes/{}", started.resource_id),
        "Started the backup.",
    ))
}

async fn restore_form(visit: Visit) -> Result<Form> {
    let backup = get(&visit).await?;
    let request = action::create_request(&visit, backup.id.clone());
    let quote = crate::pages::billing::price::quote(&visit, request, "disk").await?;
    let command = Command::new("backup restore").argument(&backup.name);
    let form = Form::new(
        format!("Restore backup {}", backup.name),
        "Create volume",
        command,
    )
    .summary("The backup is restored to a new volume. Its original disk does not change.")
    .parent("Backups", LIST)
    .preview(quote);
    Ok(action::with_settings(form, Some("backup")))
}

async fn restore(visit: Visit) -> Result<Done> {
    let backup = visit.parameter("id");
    action::create(visit, backup).await
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let backup = get(&visit).await?;
    let command = Command::new("backup delete").argument(&backup.name);
    let warning =
        "This state of the disk can no longer be restored. Its other backups stay complete.";
    Ok(Form::new(
        format!("Delete backup {}", backup.name),
        "Delete backup",
        command,
    )
    .parent("Backups", LIST)
    .warning(warning)
    .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteBackupRequest {
        request_id: visit.request_id(),
        backup: visit.parameter("id"),
    };
    visit.client.call("delete backup", request).await?;
    Ok(Done::go(LIST, "Deleted the backup."))
}
