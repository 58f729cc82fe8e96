//! Snapshots, which are backups. Until a backup exists, its operation stands for it.

use nube_proto::v1::{self, OperationKind, OperationState};
use nube_types::Labels;

use super::tag;
use super::volume::{self, Disk};
use crate::call::Call;
use crate::fault::{Recode, Result};
use crate::id::{SNAPSHOT, VOLUME, digits};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, non_empty, time};

pub const SNAPSHOTS: Listing = Listing::new(
    "snapshotSet",
    "snapshotId",
    "snapshot-id volume-id volume-size status description owner-id progress encrypted start-time storage-tier",
)
.with_ids_and_tags("SnapshotId", &SNAPSHOT);

fn common(call: &Call<'_>, id: &str, source: &str, labels: &Labels) -> Xml {
    xml! {
        snapshotId: SNAPSHOT.ec2_id(id),
        volumeId: VOLUME.ec2_id(source),
        ownerId: &call.account,
        description: tags::attribute(labels, tags::DESCRIPTION, ""),
        encrypted: false,
        storageTier: "standard",
        tagSet: tags::show(labels).unless_empty(),
    }
}

fn unfinished(call: &Call<'_>, operation: &v1::Operation, labels: &Labels) -> Xml {
    // The progress stays below 100% until the backup exists.
    let percent = operation.done_bytes.saturating_mul(99) / operation.total_bytes.max(1);
    common(call, &operation.id, &operation.resource_id, labels).and(xml! {
        status: if operation.state() == OperationState::Failed { "error" } else { "pending" },
        statusMessage: non_empty(&operation.problem),
        progress: format!("{percent}%"),
        startTime: time(operation.created_at_ms),
    })
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let is_caller = |account: &&str| *account == "self" || *account == call.account;
    let lists = ["Owner", "RestorableBy"].map(|name| call.params.list(name));
    let excludes_caller =
        |accounts: &Vec<&str>| !accounts.is_empty() && !accounts.iter().any(is_caller);
    let omit = xml! { _omit: lists.iter().any(excludes_caller) };
    // In this order, a backup that finishes meanwhile is in at least one of the lists.
    let operations = call.read_all(v1::ListOperationsRequest::default()).await?;
    let backups = call.read_all(v1::ListBackupsRequest::default()).await?;
    let is_by_id = !call.params.list("SnapshotId").is_empty();
    let mut items = Vec::new();
    for operation in operations
        .iter()
        .filter(|operation| operation.kind() == OperationKind::Backup)
    {
        // A backup has the digits of the operation that made it.
        let has_backup = backups
            .iter()
            .any(|backup| digits(&backup.id) == digits(&operation.id));
        if has_backup {
            continue;
        }
        let labels = match operation.state() {
            OperationState::Running => {
                let id = SNAPSHOT.parse(&SNAPSHOT.ec2_id(&operation.id))?;
                match tag::get(call, (SNAPSHOT.native, &id)).await {
                    Err(fault) if fault.is("NOT_FOUND") => Labels::new(),
                    labels => labels?,
                }
            }
            // A failed snapshot cannot be deleted, so it is shown only to requests by id.
            OperationState::Failed if is_by_id => Labels::new(),
            _ => continue,
        };
        let size_gib = match volume::find(call, &VOLUME.ec2_id(&operation.resource_id)).await {
            Err(fault) if fault.is("NOT_FOUND") => 0,
            disk => disk?.size_gib(),
        };
        items.push(unfinished(call, operation, &labels).and(xml! { volumeSize: size_gib }));
    }
    items.extend(backups.iter().map(|backup| {
        common(call, &backup.id, &backup.source_id, &backup.labels).and(xml! {
            status: "completed",
            progress: "100%",
            volumeSize: backup.size_mib.div_ceil(1024),
            startTime: time(backup.created_at_ms),
        })
    }));
    Ok(items
        .into_iter()
        .map(|item| item.and(omit.clone()))
        .collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let disk = volume::find(call, &call.params.id("VolumeId", &VOLUME)?).await?;
    let size_gib = disk.size_gib();
    let mut source = v1::BackupSource::default();
    match disk {
        Disk::Volume(volume) => source.volume = volume.id,
        Disk::Root(instance) => source.instance = instance.id,
    }
    let labels = tags::for_new(
        call,
        &SNAPSHOT,
        &[(tags::DESCRIPTION, call.params.line("Description")?)],
    )?;
    let started = call
        .change(v1::CreateBackupRequest {
            source: Some(source),
            labels: labels.clone(),
            ..Default::default()
        })
        .await;
    let started = started.recode("LIMIT_REACHED", "SnapshotLimitExceeded")?;
    Ok(unfinished(call, &started, &labels).and(xml! { volumeSize: size_gib }))
}

/// Cancels a snapshot that is still being taken, or deletes its backup.
pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let backup = call.params.id("SnapshotId", &SNAPSHOT)?;
    let operation = format!("op-{}", digits(&backup));
    let running = call
        .read(v1::GetOperationRequest {
            operation: operation.clone(),
        })
        .await;
    let is_running = |operation: &v1::Operation| {
        (operation.kind(), operation.state()) == (OperationKind::Backup, OperationState::Running)
    };
    // An error of the read is ignored, because the deletion would fail in the same way.
    if running.is_ok_and(|operation| is_running(&operation)) {
        let ended = call
            .change(v1::CancelOperationRequest {
                operation,
                ..Default::default()
            })
            .await?;
        // There is a backup to delete only if the operation succeeded before the cancellation.
        if ended.state() != OperationState::Succeeded {
            return Ok(done());
        }
    }
    call.change(v1::DeleteBackupRequest {
        backup,
        ..Default::default()
    })
    .await?;
    Ok(done())
}
