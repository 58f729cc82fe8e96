//! Receives image blobs. Space is reserved in the log before the first byte, and a project owns a
//! blob only after it has sent all of it.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use nube_proto::v1;
use nube_proto::v1::upload_blob_request::Message;
use nube_state::cluster::operation::task::TaskStep;
use nube_state::storage::upload::{self, NoteUpload};
use nube_state::{Blob, Command};
use nube_types::limits::{HANDOUT_BYTES_MAX, IMAGE_FILE_BYTES_MAX, UPLOAD_IDLE_MS, UPLOAD_KEPT_MS};
use tokio::time::{Instant, timeout};
use tonic::{Status, Streaming};

use crate::auth::Caller;
use crate::context::Context;
use crate::images::blob::BlobError;
use crate::replication;
use crate::wire::status::blob_status;
use crate::wire::{field, status};

/// How often the reservation is renewed during an upload.
const RENEW: Duration = Duration::from_millis(UPLOAD_KEPT_MS / 4);

/// The next message. Fails if the client is idle for `UPLOAD_IDLE_MS`.
async fn next(parts: &mut Streaming<v1::UploadBlobRequest>) -> Result<Option<Message>, Status> {
    let idle = Duration::from_millis(UPLOAD_IDLE_MS);
    let part = timeout(idle, parts.message()).await;
    let part = part.unwrap_or_else(|_| {
        let text = format!(
            "no data was received for {} s; upload it again",
            idle.as_secs()
        );
        Err(Status::deadline_exceeded(text))
    })?;
    match part {
        None => Ok(None),
        Some(part) => match part.message {
            Some(message) => Ok(Some(message)),
            None => Err(status::invalid("data", "bytes after the first message")),
        },
    }
}

/// Reserves space for a blob, or records it as stored. Idempotent.
pub(crate) async fn note(
    context: &Context,
    caller: &Caller,
    file: &Blob,
    stored: bool,
) -> Result<(), Status> {
    let command = Command::NoteUpload(NoteUpload {
        project: caller.project,
        file: file.clone(),
        stored,
    });
    // The stored blob is audited, and the reservation is not.
    crate::api::mutate::submit(context, caller, command, stored).await
}

/// Receives one blob. The response reports whether the project already had it.
pub(crate) async fn receive(
    context: &Context,
    caller: &Caller,
    mut parts: Streaming<v1::UploadBlobRequest>,
) -> Result<v1::UploadBlobResponse, Status> {
    let share = context.blobs.uploads.take(caller.actor.clone());
    let _share = share.ok_or_else(|| status::too_many("uploads"))?;
    let Some(Message::Blob(blob)) = next(&mut parts).await? else {
        return Err(status::invalid("blob", "required in the first message"));
    };
    let sha256 = field::sha256("blob.sha256", &blob.sha256)?;
    let bytes_max = match caller.assisting {
        Some(_) => HANDOUT_BYTES_MAX,
        None => IMAGE_FILE_BYTES_MAX,
    };
    if blob.size_bytes == 0 || blob.size_bytes > bytes_max {
        let rule = format!("1 to {bytes_max}");
        return Err(status::invalid("blob.size_bytes", rule));
    }
    let size_bytes = blob.size_bytes;
    let data =
        futures::stream::try_unfold(parts, async |mut parts| match next(&mut parts).await? {
            None => Ok(None),
            Some(Message::Data(data)) => Ok(Some((data, parts))),
            Some(_) => Err(status::invalid("data", "bytes after the first message")),
        });
    let existed = take(context, caller, &Blob { sha256, size_bytes }, data).await?;
    let blob = Some(blob);
    Ok(v1::UploadBlobResponse { blob, existed })
}

/// Reserves space, stores the blob, and records the project as its owner once a majority of the
/// controllers has it. Returns true, without reading `data`, if the project already had it.
pub(crate) async fn take(
    context: &Context,
    caller: &Caller,
    file: &Blob,
    data: impl Stream<Item = Result<Bytes, Status>>,
) -> Result<bool, Status> {
    let state = context.read().await?;
    let owned = upload::owned(&state, caller.project, &file.sha256).is_some();
    drop(state);
    let existed = owned && replication::keep(context, file, None).await.is_ok();
    if !existed {
        note(context, caller, file, false).await?;
        nube_failpoint::reach("upload-reserved");
        store(context, caller, file, data).await?;
        nube_failpoint::reach("upload-stored");
    }
    // Replication may outlast the reservation.
    let mut spreading = std::pin::pin!(replication::spread(context, file));
    while let Err(_elapsed) = timeout(RENEW, &mut spreading).await {
        note(context, caller, file, false).await?;
    }
    // Also for an existing blob, to restart the period in which it is kept without an image.
    note(context, caller, file, true).await?;
    Ok(existed)
}

/// Writes the blob to this controller's store, and renews its reservation while data arrives.
async fn store(
    context: &Context,
    caller: &Caller,
    file: &Blob,
    data: impl Stream<Item = Result<Bytes, Status>>,
) -> Result<(), Status> {
    let to_status = |error: BlobError| blob_status("data", &error);
    let upload = context.blobs.upload(file.sha256, file.size_bytes).await;
    let mut upload = upload.map_err(to_status)?;
    let mut reserved_at = Instant::now();
    let mut received_bytes = 0;
    let mut data = std::pin::pin!(data);
    while let Some(part) = data.next().await {
        received_bytes += part.as_ref().map_or(0, |bytes| bytes.len() as u64);
        super::task::run::progress(TaskStep::Copying, received_bytes, file.size_bytes);
        let mut result = match part {
            Ok(bytes) => upload.write(bytes).await.map_err(to_status),
            Err(status) => Err(status),
        };
        if result.is_ok() && reserved_at.elapsed() > RENEW {
            reserved_at = Instant::now();
            result = note(context, caller, file, false).await;
        }
        if let Err(status) = result {
            upload.abort().await;
            return Err(status);
        }
    }
    upload.finish().await.map_err(to_status)
}
