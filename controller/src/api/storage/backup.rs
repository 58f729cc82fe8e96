//! The service for backups of disks. `reconcile::backups` does the work, and `backup` is about
//! backups of the cluster.

pub mod archive;
pub mod download;
mod files;
pub mod reader;

use nube_proto::v1;
use nube_proto::v1::backup_service_server::BackupService;
use nube_state::command::{SetBackupSchedule, StartBackup};
use nube_state::storage::backup::protection::{self, DefaultSchedule};
use nube_state::storage::backup::retention::Retention;
use nube_state::storage::backup::schedule::BackupSchedule;
use nube_state::storage::backup::{self, Origin};
use nube_state::{Backup, Command, Kind, State, Volume, label};
use nube_types::limits::{BACKUP_EVERY_S, RECENT_BACKUP_S};
use nube_types::{BackupId, OperationId, ProjectId, TimestampMs};
use tonic::{Request, Response, Status};

use crate::api::cluster::operation;
use crate::api::mutate::{self, Applied, mutate};
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::replication::check::{self, Speed};
use crate::wire::convert::storage;
use crate::wire::stream::BoxStream;
use crate::wire::{Reply, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Resolves the disk to back up. An instance that boots from a volume stands for that volume.
fn origin(
    state: &State,
    project: ProjectId,
    source: Option<&v1::BackupSource>,
) -> Result<Origin, Status> {
    match source.map_or(("", ""), |source| {
        (source.instance.as_str(), source.volume.as_str())
    }) {
        (instance, "") if !instance.is_empty() => {
            let id = resolve::instance(state, project, instance)?.id;
            Ok(protection::root_disk(state, id))
        }
        ("", volume) if !volume.is_empty() => Ok(Origin::Volume(
            resolve::owned::<Volume>(state, project, volume)?.id,
        )),
        _ => Err(status::invalid(
            "source",
            "required: either an instance or a volume",
        )),
    }
}

/// Validates the `all_disks` flag, which is refused if the source is a volume.
fn all_disks(is_requested: bool, source: Option<&v1::BackupSource>) -> Result<bool, Status> {
    match is_requested && source.is_some_and(|source| !source.volume.is_empty()) {
        true => Err(status::invalid(
            "all_disks",
            "a volume is one disk; name its instance, or leave this out",
        )),
        false => Ok(is_requested),
    }
}

/// Warns if the source is an instance, whose volumes a copy without `all_disks` lacks.
fn warn_of_left_out(
    applied: &Applied<'_>,
    source: Option<&v1::BackupSource>,
    all_disks: bool,
    copy: &str,
) {
    if !all_disks && let Some(source) = source {
        warning::review_source(applied, &source.instance, copy);
    }
}

#[tonic::async_trait]
impl BackupService for Service {
    async fn create_backup(
        &self,
        request: Request<v1::CreateBackupRequest>,
    ) -> Reply<v1::Operation> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(|request, applied| {
            warn_of_left_out(
                applied,
                request.source.as_ref(),
                request.all_disks,
                "backup",
            );
        });
        let name = field::optional(&change.name, |name| field::name("name", name))?;
        let start = |state: &State| {
            let origin = origin(state, permit.project, change.source.as_ref())?;
            Ok(Command::StartBackup(StartBackup {
                operation: OperationId(rand::random()),
                project: permit.project,
                origin,
                name: name.clone(),
                reads_all: change.full,
                all_disks: all_disks(change.all_disks, change.source.as_ref())?,
            }))
        };
        let done = mutate(&self.context, &change, &permit, start).await?;
        operation::shown(&done, &permit)
    }

    async fn get_backup(&self, request: Request<v1::GetBackupRequest>) -> Reply<v1::Backup> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let backup = resolve::owned(&state, caller.project, &message.backup)?;
        Ok(Response::new(storage::backup(&state, backup)))
    }

    async fn list_backups(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Reply<v1::ListBackupsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let backups: Box<dyn Iterator<Item = &Backup>> = match caller.scope(message.all_projects)? {
            Some(project) => Box::new(backup::of_project(&state, project)),
            None => Box::new(state.backups.iter()),
        };
        let backups = backups
            .filter(|backup| label::selects(&state, Kind::Backup, backup.id.0, &message.labels));
        let show = |backup: &_| storage::backup(&state, backup);
        page::list(&message, &state, backups, |backup| backup.id, show)
    }

    type DownloadBackupFilesStream = BoxStream<v1::DownloadBackupFilesResponse>;

    async fn list_backup_files(
        &self,
        request: Request<v1::BackupFilesRequest>,
    ) -> Reply<v1::BackupFiles> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let backup = resolve::owned(&state, caller.project, &message.backup)?;
        files::list(&self.context, backup, &message)
            .await
            .map(Response::new)
    }

    async fn download_backup_files(
        &self,
        request: Request<v1::BackupFilesRequest>,
    ) -> Reply<Self::DownloadBackupFilesStream> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let backup = resolve::owned(&state, caller.project, &message.backup)?;
        files::download(&self.context, backup, &message)
            .await
            .map(Response::new)
    }

    async fn verify_backup(&self, request: Request<v1::GetBackupRequest>) -> Reply<v1::Backup> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let backup = resolve::owned::<Backup>(&state, caller.project, &message.backup)?.clone();
        drop(state);
        // A verification loads the object store as an upload does, so they share a limit.
        let share = self.context.blobs.uploads.take(caller.actor.clone());
        let _share = share.ok_or_else(|| status::too_many("uploads and verifications"))?;
        for file in backup.blobs() {
            if let Some(damage) = check::verify(&self.context, file, Speed::Full).await? {
                let text = format!(
                    "backup `{}` is damaged: {damage}; take a new one",
                    backup.name
                );
                return Err(status::precondition("BACKUP_DAMAGED", text));
            }
        }
        // The check may have repaired the backup.
        let state = self.context.views.now();
        let backup = state.backups.get(&backup.id).unwrap_or(&backup);
        Ok(Response::new(storage::backup(&state, backup)))
    }

    async fn acknowledge_backup(
        &self,
        request: Request<v1::AcknowledgeBackupRequest>,
    ) -> Reply<v1::Backup> {
        let (permit, change) = mutate::take(request)?;
        let acknowledge = |state: &State| {
            let backup: &Backup = resolve::owned(state, permit.project, &change.backup)?;
            Ok(Command::AcknowledgeBackup(permit.project, backup.id))
        };
        let done = mutate(&self.context, &change, &permit, acknowledge).await?;
        done.show(BackupId(done.digits()?), storage::backup)
    }

    async fn delete_backup(
        &self,
        request: Request<v1::DeleteBackupRequest>,
    ) -> Reply<v1::DeleteBackupResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let backup: &Backup = resolve::owned(state, permit.project, &change.backup)?;
            Ok(Command::DeleteBackup(permit.project, backup.id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteBackupResponse {}))
    }

    async fn set_backup_schedule(
        &self,
        request: Request<v1::SetBackupScheduleRequest>,
    ) -> Reply<v1::BackupSchedule> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(|request, applied| {
            warn_of_left_out(
                applied,
                request.source.as_ref(),
                request.all_disks,
                "schedule",
            );
        });
        let find = |state: &State| origin(state, permit.project, change.source.as_ref());
        let retention = Retention {
            hourly: change.keep_hourly,
            daily: change.keep_daily,
            weekly: change.keep_weekly,
        };
        let set = |state: &State| {
            let origin = find(state)?;
            Ok(Command::SetBackupSchedule(SetBackupSchedule {
                project: permit.project,
                origin,
                plan: Some((change.every_seconds, change.keep)),
                retention: Some(retention).filter(|retention| *retention != Retention::default()),
                all_disks: all_disks(change.all_disks, change.source.as_ref())?,
            }))
        };
        let state = mutate(&self.context, &change, &permit, set).await?.state;
        let origin = find(&state)?;
        let schedule = state.backup_schedules.get(&origin);
        let schedule =
            schedule.ok_or_else(|| status::not_found("backup schedule", &origin.to_string()))?;
        Ok(Response::new(storage::schedule(&state, schedule)))
    }

    async fn list_backup_schedules(
        &self,
        request: Request<v1::ListBackupSchedulesRequest>,
    ) -> Reply<v1::ListBackupSchedulesResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let scope = caller.scope(message.all_projects)?;
        let schedules = state
            .backup_schedules
            .iter()
            .filter(|schedule| scope.is_none_or(|project| schedule.project == project));
        let key = |schedule: &BackupSchedule| schedule.origin;
        let show = |schedule: &_| storage::schedule(&state, schedule);
        page::list(&message, &state, schedules, key, show)
    }

    async fn delete_backup_schedule(
        &self,
        request: Request<v1::DeleteBackupScheduleRequest>,
    ) -> Reply<v1::DeleteBackupScheduleResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            Ok(Command::SetBackupSchedule(SetBackupSchedule {
                project: permit.project,
                origin: origin(state, permit.project, change.source.as_ref())?,
                plan: None,
                retention: None,
                all_disks: false,
            }))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteBackupScheduleResponse {}))
    }

    async fn list_unprotected_disks(
        &self,
        request: Request<v1::ListUnprotectedDisksRequest>,
    ) -> Reply<v1::ListUnprotectedDisksResponse> {
        let (caller, message) = auth::take(request)?;
        let scope = caller.scope(message.all_projects)?;
        let state = self.context.read().await?;
        let age_s = match message.older_than_seconds {
            0 => RECENT_BACKUP_S,
            seconds if seconds <= *BACKUP_EVERY_S.end() => seconds,
            seconds => {
                let rule = format!("{seconds} is more than {}", BACKUP_EVERY_S.end());
                return Err(status::invalid("older_than_seconds", rule));
            }
        };
        let since = TimestampMs(state.time.0.saturating_sub(age_s * 1000));
        let projects = match scope {
            Some(project) => vec![project],
            None => Vec::from_iter(state.projects.iter().map(|project| project.id)),
        };
        let of_project = |project| protection::unprotected(&state, project, since);
        let mut disks = Vec::from_iter(projects.into_iter().flat_map(of_project));
        disks.sort();
        let show = |disk: &Origin| storage::unprotected_disk(&state, *disk);
        page::list(&message, &state, disks.iter(), |disk| *disk, show)
    }

    async fn get_default_backup_schedule(
        &self,
        request: Request<v1::GetDefaultBackupScheduleRequest>,
    ) -> Reply<v1::DefaultBackupSchedule> {
        let (caller, _) = auth::take(request)?;
        let state = self.context.read().await?;
        Ok(Response::new(storage::default_schedule(
            &state,
            caller.project,
        )))
    }

    async fn set_default_backup_schedule(
        &self,
        request: Request<v1::SetDefaultBackupScheduleRequest>,
    ) -> Reply<v1::DefaultBackupSchedule> {
        let (permit, change) = mutate::take(request)?;
        if change.every_seconds == 0 && change.keep > 0 {
            return Err(status::invalid(
                "keep",
                "only together with `every_seconds`",
            ));
        }
        let default = (change.every_seconds > 0).then_some(DefaultSchedule {
            every_s: change.every_seconds,
            keep: change.keep,
        });
        let set = |_: &State| Ok(Command::SetDefaultSchedule(default));
        let state = mutate(&self.context, &change, &permit, set).await?.state;
        Ok(Response::new(storage::default_schedule(
            &state,
            permit.project,
        )))
    }
}
