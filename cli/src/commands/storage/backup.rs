//! The `backup` commands, for disks. `cluster::backup` is for the cluster's state.

pub mod args;
pub mod files;
#[cfg(test)]
mod test;

use std::time::Duration;

use nube_client::Client;
use nube_client::error::{Exit, Result};
use nube_present::resource::storage::backup::{default_schedule, volume_backups};
use nube_present::text::escape;
use nube_proto::rpc;
use nube_proto::v1::{
    AcknowledgeBackupRequest, Backup, BackupSource, CreateBackupRequest, DeleteBackupRequest,
    DeleteBackupScheduleRequest, GetBackupRequest, GetDefaultBackupScheduleRequest,
    ListBackupSchedulesRequest, ListBackupsRequest, ListUnprotectedDisksRequest,
    SetBackupScheduleRequest, SetDefaultBackupScheduleRequest,
};
use nube_types::{Labels, VolumeId};

use self::args::{Backup as Verb, Take};
use super::volume;
use super::volume::args::{Create, Limits};
use crate::commands::App;
use crate::commands::cluster::operation;
use crate::commands::compute::instance;
use crate::output::progress::Progress;

/// The controller answers when it has read the whole backup.
const VERIFY_MAX: Duration = Duration::from_secs(3600);

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    match verb {
        Verb::Create {
            source,
            take,
            all_disks,
            full,
        } => {
            let request = CreateBackupRequest {
                source: Some(source.into()),
                all_disks,
                full,
                ..Default::default()
            };
            create(app, &client, request, take).await
        }
        Verb::List {
            source,
            filter,
            all_projects,
        } => list(app, &client, source.into(), filter.labels(), all_projects).await,
        Verb::Show(backup) => {
            let backup = get(&client, backup.name).await?;
            app.output.details(&backup)
        }
        Verb::Verify(backup) => verify(app, &client, backup.name).await,
        Verb::Files(place) => files::list(app, &client, place).await,
        Verb::Download { place, to } => files::download(app, &client, place, to).await,
        Verb::Acknowledge(backup) => acknowledge(app, &client, backup.name).await,
        Verb::Restore {
            backup,
            new_volume,
            size,
            settings,
        } => {
            let args = Create {
                name: new_volume,
                size,
                image: None,
                backup: Some(backup.name),
                settings,
                limits: Limits::default(),
            };
            volume::create(app, &client, args).await
        }
        Verb::Delete(backup) => delete(app, &client, backup.name).await,
        Verb::Schedule {
            source,
            every,
            keep,
            all_disks,
        } => schedule(app, &client, (source.into(), all_disks), every, keep).await,
        Verb::Unschedule(source) => unschedule(app, &client, source.into()).await,
        Verb::Schedules { all_projects } => schedules(app, &client, all_projects).await,
        Verb::Unprotected {
            older_than,
            all_projects,
        } => unprotected(app, &client, older_than, all_projects).await,
        Verb::Default { every, keep, none } => {
            let change = every.zip(keep).or(none.then_some((0, 0)));
            show_or_set_default(app, &client, change).await
        }
    }
}

async fn acknowledge(app: &App, client: &Client, backup: String) -> Result<()> {
    let request = AcknowledgeBackupRequest {
        request_id: client.request_id(),
        backup,
    };
    app.output
        .details(&client.call("acknowledge backup", request).await?)
}

async fn schedules(app: &App, client: &Client, all_projects: bool) -> Result<()> {
    let request = ListBackupSchedulesRequest {
        all_projects,
        ..Default::default()
    };
    let response = client.all("list backup schedules", request).await?;
    let mut rows = response.schedules.clone();
    for row in rows.iter_mut().filter(|_| all_projects) {
        row.source_name = format!("{}/{}", row.project_name, row.source_name);
    }
    app.output.list(&response, &rows)
}

async fn unprotected(
    app: &App,
    client: &Client,
    older_than_s: Option<u64>,
    all_projects: bool,
) -> Result<()> {
    let request = ListUnprotectedDisksRequest {
        all_projects,
        older_than_seconds: older_than_s.unwrap_or_default(),
        ..Default::default()
    };
    let mut response = client.all("list unprotected disks", request).await?;
    let disks = &mut response.disks;
    disks.sort_by_cached_key(|disk| (disk.project_name.clone(), disk.name.clone()));
    app.output.list(&response, &response.disks)
}

/// Shows the default schedule, after any change. `change` has the interval in seconds and the number
/// of backups to keep, and two zeros remove the schedule.
async fn show_or_set_default(app: &App, client: &Client, change: Option<(u64, u32)>) -> Result<()> {
    let default = match change {
        Some((every_seconds, keep)) => {
            let request = SetDefaultBackupScheduleRequest {
                request_id: client.request_id(),
                every_seconds,
                keep,
            };
            client.call("set default schedule", request).await?
        }
        None => {
            let request = GetDefaultBackupScheduleRequest {};
            client.call("show default schedule", request).await?
        }
    };
    let text = match default.every_seconds {
        0 => "new instances get no backup schedule".to_owned(),
        _ => format!("new instances are backed up {}", default_schedule(&default)),
    };
    app.output.line(&default, &text)
}

/// Prints the backup, or its operation with `--no-wait`.
pub async fn create(
    app: &App,
    client: &Client,
    mut request: CreateBackupRequest,
    take: Take,
) -> Result<()> {
    request.request_id = client.request_id();
    request.name = take.name.unwrap_or_default();
    let mut operations = [client.call("back up", request).await?];

    if take.wait.no_wait {
        return app.output.list(&operations[0], &operations);
    }
    operation::follow_all(client, &mut operations, take.wait).await?;
    let [ended] = operations;
    let backup = get(client, ended.backup_id).await?;
    app.output.details(&backup)
}

async fn delete(app: &App, client: &Client, backup: String) -> Result<()> {
    let mut text = format!("deleted {}\n", escape(&backup));
    // A repeated request finds no backup, and the delete itself reports any other error.
    let existing = get(client, backup.clone()).await;
    let parts = existing.ok().map(|backup| volume_backups(&backup));
    if let Some(parts) = parts.filter(|parts| !parts.is_empty()) {
        text += &format!("the backups of its volumes stay: {}\n", escape(&parts));
    }
    let request = DeleteBackupRequest {
        request_id: client.request_id(),
        backup,
    };
    let done = client.call("delete backup", request).await?;
    app.output.message(&done, |_| text)
}

async fn get(client: &Client, backup: String) -> Result<Backup> {
    let request = GetBackupRequest { backup };
    client.call("show backup", request).await
}

async fn list(
    app: &App,
    client: &Client,
    source: BackupSource,
    labels: Labels,
    all_projects: bool,
) -> Result<()> {
    let request = ListBackupsRequest {
        labels,
        all_projects,
        ..Default::default()
    };
    let mut response = client.all("list backups", request).await?;
    if source != BackupSource::default() {
        let matches_by_name = |backup: &Backup| was_named(backup, &source);
        let ids = match disk_ids(client, &source).await {
            // Backups outlive their disk.
            Err(error)
                if error.exit() == Exit::NotFound
                    && response.backups.iter().any(matches_by_name) =>
            {
                Vec::new()
            }
            other => other?,
        };
        response
            .backups
            .retain(|backup| matches_by_name(backup) || ids.contains(&backup.source_id));
    }
    response.backups.sort_by_key(|backup| backup.created_at_ms);
    let mut rows = response.backups.clone();
    for row in rows.iter_mut().filter(|_| all_projects) {
        row.source_name = format!("{}/{}", row.project_name, row.source_name);
    }
    app.output.list(&response, &rows)
}

/// Whether `source` meant the backup's disk when the backup was made.
fn was_named(backup: &Backup, source: &BackupSource) -> bool {
    let named = match backup.source_id.parse::<VolumeId>() {
        Ok(_) => &source.volume,
        Err(_) => &source.instance,
    };
    *named == backup.source_id || *named == backup.source_name
}

/// The ids that `source` means now. An instance also stands for its root volume.
async fn disk_ids(client: &Client, source: &BackupSource) -> Result<Vec<String>> {
    if source.instance.is_empty() {
        return Ok(vec![volume::get(client, &source.volume).await?.id]);
    }
    let id = instance::get(client, &source.instance).await?.id;
    let attached = volume::list(client, id.clone(), Labels::new()).await?;
    let root = attached.volumes.into_iter().filter(|volume| volume.is_root);
    Ok(root.map(|volume| volume.id).chain([id]).collect())
}

async fn verify(app: &App, client: &Client, backup: String) -> Result<()> {
    let progress = Progress::new();
    let track = progress.track(&backup);
    track.doing("verifying");
    let request = GetBackupRequest { backup };
    let backup = client
        .slow(VERIFY_MAX)
        .call("verify backup", rpc::VerifyBackup(request))
        .await?;
    drop(track);
    let text = format!("backup {} is intact", backup.name);
    app.output.line(&backup, &text)
}

async fn schedule(
    app: &App,
    client: &Client,
    (source, all_disks): (BackupSource, bool),
    every_seconds: u64,
    keep: args::Keep,
) -> Result<()> {
    let request = SetBackupScheduleRequest {
        request_id: client.request_id(),
        source: Some(source),
        every_seconds,
        keep: keep.keep.unwrap_or(1),
        keep_hourly: keep.keep_hourly.unwrap_or_default(),
        keep_daily: keep.keep_daily.unwrap_or_default(),
        keep_weekly: keep.keep_weekly.unwrap_or_default(),
        all_disks,
    };
    let set = client.call("schedule backups", request).await?;

    app.output.row(&set)
}

async fn unschedule(app: &App, client: &Client, source: BackupSource) -> Result<()> {
    let disk = escape(&format!("{}{}", source.instance, source.volume));
    let request = DeleteBackupScheduleRequest {
        request_id: client.request_id(),
        source: Some(source),
    };
    let done = client.call("end backup schedule", request).await?;
    let text = format!("{disk} has no backup schedule now; its backups stay\n");
    app.output.message(&done, |_| text)
}
