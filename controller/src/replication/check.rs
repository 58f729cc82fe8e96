//! Checks stored files against their digests, repairs a bad copy from a good one, and records the
//! files of which no controller has a good copy.

use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt;
use nube_proto::peer::v1::CheckFileRequest;
use nube_proto::peer::v1::peer_service_client::PeerServiceClient;
use nube_state::cluster::{backup_schedule, version};
use nube_state::command::MarkFiles;
use nube_state::storage::damage;
use nube_state::{Blob, Command};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::context::Context;
use crate::images::blob::{BlobError, Hasher};
use crate::images::target;
use crate::wire::status::blob_status;
use crate::wire::stream::chunks;

/// A paced check leaves most of a spinning disk to the Raft log.
const PACED_BYTES_PER_S: f64 = (32 << 20) as f64;
/// A peer gets this long for its check, plus the time to read the file at `PEER_BYTES_PER_S_MIN`.
const PEER_WAIT: Duration = Duration::from_secs(10);
const PEER_BYTES_PER_S_MIN: u64 = 4 << 20;

/// How fast a check reads a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Speed {
    Full,
    Paced,
}

/// Reads this controller's copy, and describes what is wrong with it. Returns `None` if it is intact.
pub async fn own_damage(
    context: &Context,
    file: &Blob,
    speed: Speed,
) -> Result<Option<String>, Status> {
    let name = hex::encode(file.sha256);
    // A bucket that fails has not lost the file, but a local disk that fails has.
    let unreadable = |status: Status| match context.config.image_bucket {
        Some(_) => Err(status),
        None => Ok(Some(format!("file {name} cannot be read"))),
    };
    let mut data = match context.blobs.read(&file.sha256, 0).await {
        Ok(data) => chunks(data),
        Err(BlobError::Absent(_)) => return Ok(Some(format!("file {name} is missing"))),
        Err(error) => return unreadable(blob_status("file", &error)),
    };
    let mut hasher = Hasher::default();
    let mut due = Instant::now();
    while let Some(part) = data.next().await {
        let part = match part {
            Ok(part) => part,
            Err(status) => return unreadable(status),
        };
        if speed == Speed::Paced {
            due += Duration::from_secs_f64(part.len() as f64 / PACED_BYTES_PER_S);
            tokio::time::sleep_until(due).await;
        }
        hasher.update(part).await;
    }
    Ok((hasher.finish().await != file.sha256).then(|| format!("file {name} was altered")))
}

/// Checks this controller's copy, and replaces a bad one from a peer or from the cluster's backups.
/// Returns the damage if none has a good copy, and fails if too few peers answer to know that.
pub async fn repair_own(
    context: &Context,
    file: &Blob,
    speed: Speed,
) -> Result<Option<String>, Status> {
    let Some(damage) = own_damage(context, file, speed).await? else {
        return Ok(None);
    };
    let _turn = context.copying.take(file.sha256).await;
    // With a bucket, the peers have no copies of their own.
    let peers = match context.config.image_bucket {
        Some(_) => Vec::new(),
        None => other_members(context),
    };
    let mut bad_copies = 1;
    for member in &peers {
        match super::copy(context, file, *member).await {
            Ok(()) => {
                tracing::warn!(
                    member,
                    damage,
                    "repaired a stored file from another controller"
                );
                return Ok(None);
            }
            Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => {
                bad_copies += 1
            }
            Err(status) if status.code() == Code::ResourceExhausted => return Err(status),
            Err(status) => tracing::debug!(member, "file not copied: {}", status.message()),
        }
    }
    match copy_from_backups(context, file).await {
        Ok(()) => {
            tracing::warn!(damage, "repaired a stored file from the cluster's backups");
            return Ok(None);
        }
        Err(error) => tracing::info!(damage, "the cluster's backups are no help: {error:#}"),
    }
    match bad_copies * 2 > peers.len() + 1 {
        true => Ok(Some(damage)),
        false => Err(Status::unavailable(format!(
            "{damage} here, and too few other controllers answer"
        ))),
    }
}

async fn copy_from_backups(context: &Context, file: &Blob) -> anyhow::Result<()> {
    let schedule = backup_schedule::current(&context.views.now()).cloned();
    let plan = schedule.context("there is no schedule")?.plan;
    let backups = super::backup_target::open(context, &plan, false)?;
    let data = backups
        .read(target::Form::of(&plan, &context.views.now()), &file.sha256)
        .await?;
    target::copy(&context.blobs, file, data).await
}

fn other_members(context: &Context) -> Vec<u64> {
    let members = context.peers.ids().into_iter();
    members
        .filter(|member| *member != context.config.id)
        .collect()
}

/// Has the other controllers check and repair their copies. With a bucket, they have none of their own.
async fn repair_others(context: &Context, file: &Blob, speed: Speed) {
    if context.config.image_bucket.is_some() {
        return;
    }
    let limit = PEER_WAIT + Duration::from_secs(file.size_bytes / PEER_BYTES_PER_S_MIN);
    let ask = |member| async move {
        let Some(channel) = context.peers.dial(member) else {
            return;
        };
        let request = CheckFileRequest {
            sha256: hex::encode(file.sha256),
            size_bytes: file.size_bytes,
            is_paced: speed == Speed::Paced,
        };
        let mut client = PeerServiceClient::new(channel);
        let answer = tokio::time::timeout(limit, client.check_file(request)).await;
        if !matches!(answer, Ok(Ok(_))) {
            tracing::debug!(member, ?answer, "a controller's copy was not confirmed");
        }
    };
    futures::future::join_all(other_members(context).into_iter().map(ask)).await;
}

/// Checks and repairs every copy of a file, and updates its mark. Returns the damage, if any is left.
pub async fn verify(
    context: &Context,
    file: &Blob,
    speed: Speed,
) -> Result<Option<String>, Status> {
    let (damage, ()) = tokio::join!(
        repair_own(context, file, speed),
        repair_others(context, file, speed)
    );
    update_mark(context, file, damage?).await
}

/// Like [`verify`], but reads only this controller's copy if that is intact. One is enough for a
/// restore, because a host that receives damaged data turns to another controller.
pub async fn verify_one_copy(context: &Context, file: &Blob) -> Result<Option<String>, Status> {
    let damage = repair_own(context, file, Speed::Full).await?;
    update_mark(context, file, damage).await
}

async fn update_mark(
    context: &Context,
    file: &Blob,
    damage: Option<String>,
) -> Result<Option<String>, Status> {
    let state = context.views.now();
    if version::current(&state) < version::V3 || damage::is_marked(&state, file) == damage.is_some()
    {
        return Ok(damage);
    }
    let mut marks = MarkFiles::default();
    match &damage {
        Some(damage) => {
            tracing::error!(damage, "no controller has an intact copy of a stored file");
            marks.damaged.push(file.clone());
        }
        None => marks.cleared.push(file.clone()),
    }
    record(context, marks).await?;
    Ok(damage)
}

/// Commits changes to the marks of damaged files.
pub async fn record(context: &Context, marks: MarkFiles) -> Result<(), Status> {
    let actor = (format!("controller/{}", context.config.id), None);
    let committed = context
        .proposer
        .submit(actor, None, Command::MarkFiles(marks))
        .await;
    committed.map(drop).map_err(|error| error.status())
}
