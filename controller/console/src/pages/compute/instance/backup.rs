//! The tab with an instance's backups and snapshots, and the forms that take and restore a backup.

use std::cmp::Reverse;

use nube_client::error::Result;
use nube_present::resource::storage::backup::interval;
use nube_present::resource::storage::restore::disk_name;
use nube_present::text::time;
use nube_proto::v1::DesiredState;
use nube_proto::v1::{
    BackupSource, CreateBackupRequest, GetBackupRequest, Instance, ListBackupSchedulesRequest,
    ListBackupsRequest, ListSnapshotsRequest, PreviewRestoreRequest, RestoreInstanceRequest,
};
use nube_proto::v1::{DiskFill, RestoredDisk};

use super::disk;
use super::{action, command, frame, get, path, titled_form};
use crate::action::Done;
use crate::pages::cluster::operation;
use crate::pages::identity::project::{NO_IMAGES, allows_no_images};
use crate::pages::storage::snapshot;
use crate::pages::storage::volume::{backup, schedule};
use crate::route::Route;
use crate::values::with_query;
use crate::view::Value;
use crate::view::{Card, Command, Field, Form, Page, Part, Problem, Table, Tone};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/instances/{id}/backups", show),
        Route::action("/instances/{id}/back-up", create_form, create),
        Route::action(
            "/instances/{id}/backups/{backup}/restore",
            restore_form,
            restore,
        ),
    ]
}

async fn show(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    let root_id = &root_disk_id(&visit, &instance).await?;
    let (backups, schedule, snapshots) = tokio::try_join!(
        backups(&visit, &instance, root_id),
        schedule(&visit, &instance, root_id),
        snapshots(&visit, &instance),
    )?;
    Ok(frame(&visit, &instance)
        .card(backups)
        .card(schedule)
        .card(snapshots)
        .command(Command::new("backup list"))
        .watch(&["backup", "snapshot", "operation"]))
}

/// Returns the source of the instance's backups: its boot volume, or else the instance itself.
async fn root_disk_id(visit: &Visit, instance: &Instance) -> Result<String> {
    let volumes = disk::volumes_of(visit, instance).await?;
    let root = volumes.into_iter().find(|volume| volume.is_root);
    Ok(root.map_or_else(|| instance.id.clone(), |volume| volume.id))
}

async fn backups(visit: &Visit, instance: &Instance, root_id: &str) -> Result<Card> {
    let mut backups = visit
        .client
        .all("list backups", ListBackupsRequest::default())
        .await?
        .backups;
    backups.retain(|backup| backup.source_id == root_id);
    backups.sort_by_key(|backup| Reverse(backup.created_at_ms));
    let back_up = action(visit, instance, "Back up now", "/back-up").primary();
    let card = backup::with_last_attempt(visit, back_up, root_id).await?;
    let table = backup::table(visit, &backups, |_| {
        (instance.desired_state() != DesiredState::Deleted).then(|| instance.id.clone())
    });
    let next = "A backup brings this server back after a mistake or the loss of its host.";
    Ok(card.with(
        table
            .without(&["Disk", "Size", "Made by"])
            .paged_in_order(visit, "")
            .or_empty("No backups yet", next, None),
    ))
}

async fn schedule(visit: &Visit, instance: &Instance, root_id: &str) -> Result<Card> {
    let list = visit
        .client
        .all("list schedules", ListBackupSchedulesRequest::default())
        .await?;
    let set = with_query(
        &format!("{}/set", schedule::PATH),
        [("source", instance.id.as_str())],
    );
    let card = Card::new("Automatic backups");
    let Some(schedule) = list
        .schedules
        .iter()
        .find(|schedule| schedule.source_id == root_id)
    else {
        let is_deleted = instance.desired_state() == DesiredState::Deleted;
        return Ok(card
            .button(
                visit
                    .button(Role::Member, "Turn on", set)
                    .disabled_if(is_deleted, "It was deleted"),
            )
            .with(Part::text("They are off.")));
    };
    let remove = format!("{}/{root_id}/delete", schedule::PATH);
    Ok(card
        .button(visit.button(Role::Member, "Change", set))
        .button(visit.button(Role::Member, "Turn off", remove))
        .with(Part::facts([
            ("Every", interval(schedule.every_seconds).into()),
            ("Backups kept", schedule.keep.into()),
            ("Next", time(schedule.next_at_ms).into()),
            ("Problem", schedule.problem.as_str().into()),
        ])))
}

async fn snapshots(visit: &Visit, instance: &Instance) -> Result<Card> {
    let lacks_quota = allows_no_images(visit).await?;
    let mut snapshots = visit
        .client
        .all("list snapshots", ListSnapshotsRequest::default())
        .await?
        .snapshots;
    snapshots.retain(|snapshot| snapshot.instance_id == instance.id);
    snapshots.sort_by_key(|snapshot| Reverse(snapshot.created_at_ms));
    let table = Table::with_actions("Snapshots", &snapshots, |taken| {
        snapshot::actions(visit, taken)
    });
    let purpose = "A snapshot copies only the system disk, as a template for more servers.";
    let none = Part::text("There is none.");
    let take = action(visit, instance, "Take a snapshot", "/snapshot");
    Ok(Card::new("Snapshots")
        .button(take.disabled_if(lacks_quota, NO_IMAGES))
        .with(Part::text(purpose))
        .with(table.without(&["Server", "Labels"]).or(none)))
}

async fn create_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let command = command("backup create", &instance).switch("--all-disks", true);
    let name = Field::text("name", "Name")
        .help("Leave it empty for the server's name and the time.")
        .flag("--name");
    Ok(titled_form(&instance, "Back up", "Back up", command)
        .summary("It keeps running. The backup has all of its disks, and only new data is stored and billed.")
        .parent(&instance.name, path(&instance, "/backups"))
        .field(name))
}

async fn create(visit: Visit) -> Result<Done> {
    let instance = get(&visit).await?;
    let request = CreateBackupRequest {
        request_id: visit.request_id(),
        source: Some(BackupSource {
            instance: instance.id.clone(),
            ..Default::default()
        }),
        name: visit.get("name"),
        all_disks: true,
        ..Default::default()
    };
    visit.client.call("back up", request).await?;
    Ok(Done::go(path(&instance, "/backups"), "Started the backup."))
}

async fn restore_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let backup = visit
        .client
        .call(
            "show backup",
            GetBackupRequest {
                backup: visit.parameter("backup"),
            },
        )
        .await?;
    let command = command("restore", &instance).option("--backup", &backup.name);
    let request = PreviewRestoreRequest {
        instance: instance.id.clone(),
        backup: backup.id,
        from_image: false,
    };
    let plan = match visit.client.call("restore", request).await {
        Ok(plan) => Part::facts(plan.disks.iter().map(|disk| ("Disk", disk_plan(disk)))),
        Err(error) => Part::note(Tone::Warning, Problem::from_error(&error).lines.join("; ")),
    };
    Ok(titled_form(&instance, "Restore", "Restore", command)
        .summary("It stays the same server, with its addresses, ports and keys. If it runs, it boots again.")
        .parent(&instance.name, path(&instance, "/backups"))
        .warning(format!("Everything that `{}` has written since {} is lost.", instance.name, time(backup.created_at_ms)))
        .preview(plan)
        .danger())
}

fn disk_plan(disk: &RestoredDisk) -> Value {
    let data = match disk.fill() {
        DiskFill::Backup => format!("gets the data of {}", disk.backup_name),
        DiskFill::Image => "is made again from its image".to_owned(),
        DiskFill::Lost => "has no backup, and is lost".to_owned(),
        DiskFill::OlderCopy => "has an older copy of its data".to_owned(),
        DiskFill::Unchanged | DiskFill::Unspecified => "stays as it is".to_owned(),
    };
    Value::from(disk_name(disk)).detail(data)
}

async fn restore(visit: Visit) -> Result<Done> {
    let request = RestoreInstanceRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        backup: visit.parameter("backup"),
        from_image: false,
    };
    Ok(operation::started(
        &visit.client.call("restore", request).await?,
    ))
}
