//! Backup schedules of instances and volumes.

use nube_client::error::{Error, Exit, Result};
use nube_present::resource::storage::backup::parse_interval;
use nube_proto::v1::{
    BackupSource, DeleteBackupScheduleRequest, ListBackupSchedulesRequest, ListInstancesRequest,
    ListVolumesRequest, SetBackupScheduleRequest,
};
use nube_types::VolumeId;

use crate::action::Done;
use crate::view::{Card, Choice, Command, Field, Form, Page, Table};
use crate::visit::{Role, Visit};

pub const PATH: &str = "/volumes/schedules";

/// Returns the source that the id of a volume or of an instance names.
fn source(id: String) -> BackupSource {
    match id.starts_with(VolumeId::PREFIX) {
        true => BackupSource {
            volume: id,
            ..Default::default()
        },
        false => BackupSource {
            instance: id,
            ..Default::default()
        },
    }
}

fn command(subcommand: &'static str, id: &str) -> Command {
    Command::new(subcommand)
        .switch("--volume", id.starts_with(VolumeId::PREFIX))
        .argument(id)
}

pub async fn list(visit: Visit) -> Result<Page> {
    let request = ListBackupSchedulesRequest::default();
    let list = visit.list("list schedules", request).await?;
    let table = Table::with_actions("Schedules", &list.schedules, |schedule| {
        [visit.button(
            Role::Member,
            "Remove",
            format!("{PATH}/{}/delete", schedule.source_id),
        )]
    });
    let table = table.paged(&visit, &list.next_page_token).or_empty(
        "No schedules yet",
        "A schedule backs up a server or a volume by itself.",
        None,
    );
    Ok(super::tabbed(Page::new("Backup schedules"))
        .button(
            visit
                .button(Role::Member, "Schedule backups", format!("{PATH}/set"))
                .primary(),
        )
        .card(Card::untitled().with(table))
        .command(Command::new("backup schedules"))
        .every(30))
}

pub async fn set_form(visit: Visit) -> Result<Form> {
    let request = ListInstancesRequest::default();
    let instances = visit.client.all("list", request).await?.instances;
    let request = ListVolumesRequest::default();
    let volumes = visit.client.all("list volumes", request).await?.volumes;
    let disks = Field::select(
        "source",
        "What to back up",
        instances
            .iter()
            .map(|instance| Choice::new(&instance.id, &instance.name).detail("with its volumes")),
    )
    .choices(
        volumes
            .iter()
            .map(|volume| Choice::new(&volume.id, &volume.name).detail("volume")),
    )
    .required()
    .filled(&visit);
    let chosen = Some(disks.value())
        .filter(|id| !id.is_empty())
        .unwrap_or("INSTANCE");
    let command = command("backup schedule", chosen)
        .switch("--all-disks", !chosen.starts_with(VolumeId::PREFIX));
    Ok(Form::new("Schedule backups", "Save", command)
        .summary(
            "It replaces an earlier schedule. Only data that has changed is stored and billed.",
        )
        .parent("Backup schedules", PATH)
        .field(disks)
        .field(
            Field::text("every_seconds", "Every")
                .required()
                .help("Such as `6h` or `1d`.")
                .initially("1d")
                .flag("--every"),
        )
        .field(
            Field::text("keep", "Backups to keep")
                .required()
                .initially(7)
                .flag("--keep"),
        )
        .field(Field::text("keep_hourly", "Hourly backups to keep as well").flag("--keep-hourly"))
        .field(Field::text("keep_daily", "Daily backups to keep as well").flag("--keep-daily"))
        .field(Field::text("keep_weekly", "Weekly backups to keep as well").flag("--keep-weekly")))
}

pub async fn set(visit: Visit) -> Result<Done> {
    let source = source(visit.get("source"));
    let request = SetBackupScheduleRequest {
        request_id: visit.request_id(),
        all_disks: source.volume.is_empty(),
        source: Some(source),
        every_seconds: visit.parse("every_seconds", parse_interval)?.unwrap_or(0),
        keep: visit.number("keep")?.unwrap_or(0),
        keep_hourly: visit.number("keep_hourly")?.unwrap_or(0),
        keep_daily: visit.number("keep_daily")?.unwrap_or(0),
        keep_weekly: visit.number("keep_weekly")?.unwrap_or(0),
    };
    visit.client.call("schedule backups", request).await?;
    Ok(Done::go(PATH, "Saved."))
}

pub async fn delete_form(visit: Visit) -> Result<Form> {
    let id = visit.parameter("id");
    let request = ListBackupSchedulesRequest::default();
    let list = visit.client.all("list schedules", request).await?;
    if list
        .schedules
        .iter()
        .all(|schedule| schedule.source_id != id)
    {
        return Err(Error::new(Exit::NotFound, "This schedule does not exist."));
    }
    Ok(Form::new(
        "Remove the schedule",
        "Remove",
        command("backup unschedule", &visit.parameter("id")),
    )
    .summary("Its backups stay.")
    .parent("Backup schedules", PATH)
    .danger())
}

pub async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteBackupScheduleRequest {
        request_id: visit.request_id(),
        source: Some(source(visit.parameter("id"))),
    };
    visit.client.call("remove schedule", request).await?;
    Ok(Done::go(PATH, "Removed the schedule."))
}
