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
use crate::xml::{Xml, done, some, time};

pub const SNAPSHOTS: Listing = Listing::new(
    "snapshotSet",
    "snapshotId",
    "snapshot-id volume-id volume-size status description owner-id progress encrypted start-time storage-tier",
)
.of("SnapshotId", &SNAPSHOT);

fn common(call: &Call<'_>, id: &str, source: &str, labels: &Labels) -> Xml {
    xml! {
        snapshotId: SNAPSHOT.of(id),
        volumeId: VOLUME.of(source),
        ownerId: &call.account,
        description: tags::attribute(labels, tags::DESCRIPTION, ""),
        encrypted: false,
        storageTier: "standard",
        tagSet: tags::show(labels).unless_empty(),
    }
}

fn unfinished(call: &Call<'_>, operation: &v1::Operation, labels: &Labels) -> Xml {
    let percent = operation.done_bytes.saturating_mul(99) / operation.total_bytes.max(1);
    common(call, &operation.id, &operation.resource_id, labels).and(xml! {
        status: if operation.state() == OperationState::Failed { "error" } else { "pending" },
        statusMessage: some(&operation.problem),
        progress: format!("{percent}%"),
        startTime: time(operation.created_at_ms),
    })
}

pub async fn all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let is_caller = |it: &&str| *it == "self" || *it == call.account;
    let lists = ["Owner", "RestorableBy"].map(|it| call.params.list(it));
    let omit = xml! { _omit: lists.iter().any(|it| !it.is_empty() && !it.iter().any(is_caller)) };
    // In this order, a backup that finishes meanwhile is in at least one of the lists.
    let operations = call.all(v1::ListOperationsRequest::default()).await?;
    let backups = call.all(v1::ListBackupsRequest::default()).await?;
    let (mut items, is_named) = (Vec::new(), !call.params.list("SnapshotId").is_empty());
    for operation in operations
        .iter()
        .filter(|it| it.kind() == OperationKind::Backup)
    {
        let labels = match operation.state() {
            _ if backups
                .iter()
                .any(|it| digits(&it.id) == digits(&operation.id)) =>
            {
                continue;
            }
            OperationState::Running => {
                let id = SNAPSHOT.parse(&SNAPSHOT.of(&operation.id))?;
                match tag::get(call, (SNAPSHOT.native, &id)).await {
                    Err(fault) if fault.is("NOT_FOUND") => Labels::new(),
                    labels => labels?,
                }
            }
            // A failed one cannot be deleted, so only its waiter gets to see it.
            OperationState::Failed if is_named => Labels::new(),
            _ => continue,
        };
        let size_gib = match volume::find(call, &VOLUME.of(&operation.resource_id)).await {
            Err(fault) if fault.is("NOT_FOUND") => 0,
            found => found?.size_gib(),
        };
        items.push(unfinished(call, operation, &labels).and(xml! { volumeSize: size_gib }));
    }
    items.extend(backups.iter().map(|it| {
        common(call, &it.id, &it.source_id, &it.labels).and(xml! {
            status: "completed",
            progress: "100%",
            volumeSize: it.size_mib.div_ceil(1024),
            startTime: time(it.created_at_ms),
        })
    }));
    Ok(items.into_iter().map(|it| it.and(omit.clone())).collect())
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    let disk = volume::find(call, &call.params.id("VolumeId", &VOLUME)?).await?;
    let size_gib = disk.size_gib();
    let mut source = v1::BackupSource::default();
    match disk {
        Disk::Volume(it) => source.volume = it.id,
        Disk::Root(it) => source.instance = it.id,
    }
    let labels = tags::of_new(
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
    let started = started.on("LIMIT_REACHED", "SnapshotLimitExceeded")?;
    Ok(unfinished(call, &started, &labels).and(xml! { volumeSize: size_gib }))
}

pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let backup = call.params.id("SnapshotId", &SNAPSHOT)?;
    let operation = format!("op-{}", digits(&backup));
    let running = call
        .read(v1::GetOperationRequest {
            operation: operation.clone(),
        })
        .await;
    let is_running = |it: &v1::Operation| {
        (it.kind(), it.state()) == (OperationKind::Backup, OperationState::Running)
    };
    // Any error of that read is repeated by the deletion.
    if running.is_ok_and(|it| is_running(&it)) {
        let ended = call
            .change(v1::CancelOperationRequest {
                operation,
                ..Default::default()
            })
            .await?;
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
