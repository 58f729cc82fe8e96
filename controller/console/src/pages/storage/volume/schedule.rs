//! Backup schedules of instances and volumes.

use nube_client::error::{Error, Exit, Result};
use nube_present::resource::storage::backup::interval;
use nube_present::resource::storage::backup::parse_interval;
use nube_proto::v1::BackupSchedule;
use nube_proto::v1::{
    BackupSource, DeleteBackupScheduleRequest, ListBackupSchedulesRequest, ListInstancesRequest,
    ListVolumesRequest, SetBackupScheduleRequest,
};
use nube_types::VolumeId;

use crate::action::Done;
use crate::values::{segment, with_query};
use crate::view::{Card, Choice, Command, Field, Form, Page, Table};
use crate::visit::{Role, Visit};

pub const PATH: &str = "/volumes/schedules";
const DAY_SECONDS: u64 = 86_400;
const KEEP_DEFAULT: u32 = 7;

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
        let id = schedule.source_id.as_str();
        let change = with_query(&format!("{PATH}/set"), [("source", id)]);
        [
            visit.button(Role::Member, "Change", change),
            visit.button(Role::Member, "Remove", format!("{PATH}/{id}/delete")),
        ]
    });
    let table = table.paged(&visit, &list.next_page_token).or_empty(
        "No schedules yet",
        "A schedule backs up a server or a volume by itself.",
        None,
    );
    Ok(Page::new("Backup schedules")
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
    let request = ListBackupSchedulesRequest::default();
    let schedules = visit.client.all("list schedules", request).await?.schedules;
    let schedule_of = |id: &str| {
        let root = volumes
            .iter()
            .find(|volume| volume.is_root && volume.instance_id == id);
        let source_id = root.map_or(id, |volume| &volume.id);
        schedules
            .iter()
            .find(|schedule| schedule.source_id == source_id)
    };
    // The fields keep their values when the choice changes, so they must not reach another schedule.
    let is_offered = |id: &str| id == visit.get("source") || schedule_of(id).is_none();
    let disks = Field::select(
        "source",
        "What to back up",
        instances
            .iter()
            .filter(|instance| is_offered(&instance.id))
            .map(|instance| Choice::new(&instance.id, &instance.name).detail("with its volumes")),
    )
    .choices(
        volumes
            .iter()
            .filter(|volume| is_offered(&volume.id))
            .map(|volume| Choice::new(&volume.id, &volume.name).detail("volume")),
    )
    .required()
    .filled(&visit);
    let chosen = Some(disks.value())
        .filter(|id| !id.is_empty())
        .unwrap_or("INSTANCE");
    // Starting from the schedule keeps a change of one value from resetting the others.
    let current = schedule_of(chosen).cloned().unwrap_or(BackupSchedule {
        every_seconds: DAY_SECONDS,
        keep: KEEP_DEFAULT,
        ..Default::default()
    });
    let command = command("backup schedule", chosen)
        .switch("--all-disks", !chosen.starts_with(VolumeId::PREFIX));
    let form = Form::new("Schedule backups", "Save", command)
        .summary(
            "It replaces an earlier schedule. Only data that has changed is stored and billed.",
        )
        .parent("Backup schedules", PATH)
        .field(disks);
    Ok(setting_fields(&current).into_iter().fold(form, Form::field))
}

fn setting_fields(current: &BackupSchedule) -> [Field; 5] {
    let period = |name, kind: &str, flag, count: u32| {
        let field = Field::text(name, format!("{kind} backups to keep as well")).flag(flag);
        if count == 0 {
            field.advanced()
        } else {
            field.initially(count)
        }
    };
    [
        Field::text("every_seconds", "Every")
            .required()
            .help("Such as `6h` or `1d`.")
            .initially(interval(current.every_seconds))
            .flag("--every"),
        Field::text("keep", "Backups to keep")
            .required()
            .initially(current.keep)
            .flag("--keep"),
        period(
            "keep_hourly",
            "Hourly",
            "--keep-hourly",
            current.keep_hourly,
        ),
        period("keep_daily", "Daily", "--keep-daily", current.keep_daily),
        period(
            "keep_weekly",
            "Weekly",
            "--keep-weekly",
            current.keep_weekly,
        ),
    ]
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
    Ok(Done::go(
        page_of(&visit.get("source")),
        "Saved the schedule.",
    ))
}

/// Returns the page that shows the schedule of an instance or a volume.
fn page_of(source_id: &str) -> String {
    match source_id.starts_with(VolumeId::PREFIX) {
        true => PATH.to_owned(),
        false => format!("/instances/{}/backups", segment(source_id)),
    }
}

/// Backs up all disks of an instance every day, and keeps the backups of a week.
pub async fn set_daily(visit: &Visit, instance_id: &str) -> Result<()> {
    let request = SetBackupScheduleRequest {
        request_id: visit.request_id_of(&format!("schedule {instance_id}")),
        source: Some(source(instance_id.to_owned())),
        all_disks: true,
        every_seconds: DAY_SECONDS,
        keep: KEEP_DEFAULT,
        ..Default::default()
    };
    visit
        .client
        .call("schedule backups", request)
        .await
        .map(drop)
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
    Ok(Done::go(
        page_of(&visit.parameter("id")),
        "Removed the schedule.",
    ))
}
