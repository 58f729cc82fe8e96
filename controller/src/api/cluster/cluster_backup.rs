//! `BackupCluster`: streams a linearizable view as a header followed by chunks.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use nube_proto::v1::{BackupChunk, BackupHeader, backup_chunk};
use nube_state::Blob;
use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, SemaphorePermit};
use tonic::Status;

use crate::archive;
use crate::context::SharedContext;
use crate::setup::backup;
use crate::wire::stream::BoxStream;
use crate::wire::{self, status};

/// Each backup keeps the whole encoded state in memory until the client has read it.
static UNDER_WAY: Semaphore = Semaphore::const_new(2);

pub type Chunks = futures::stream::BoxStream<'static, Result<BackupChunk, Status>>;

/// The backup includes everything that was acknowledged before the call.
pub async fn stream(context: &SharedContext) -> Result<Chunks, Status> {
    let permit = UNDER_WAY
        .try_acquire()
        .map_err(|_| Status::unavailable("other backups are being taken here"))?;
    let state = context.read().await?;
    let files: Vec<_> = state
        .archives
        .iter()
        .map(|archive| archive.file.clone())
        .collect();
    let cluster_id = context.config.cluster_id.clone();
    let term = context.raft.status().term;
    let taken = tokio::task::spawn_blocking(move || backup::take(&state, &cluster_id, term)).await;
    let (mut header, data) = taken.map_err(|error| status::fault("taking a backup", &error))?;
    let context = Arc::clone(context);
    // The stream reads the archive, which may take longer than a client waits for a response.
    let backup_chunks = async move {
        let files = add_archive(context, &mut header, &data, files).await;
        let data = futures::stream::iter([Ok(data.into())]).chain(files);
        chunks(header, data.boxed(), permit)
    };
    Ok(futures::stream::once(backup_chunks).flatten().boxed())
}

/// Adds the archive files to the header's size and digest, and returns a stream of their contents.
/// The header is sent first, so each file is read twice instead of being kept in memory.
async fn add_archive(
    context: SharedContext,
    header: &mut BackupHeader,
    data: &[u8],
    files: Vec<Blob>,
) -> BoxStream<Bytes> {
    let mut hasher = (!files.is_empty()).then(|| Sha256::new_with_prefix(data));
    let mut readable = Vec::new();
    for file in files {
        let bytes = archive::read(&context, &file).await;
        let is_readable = bytes.is_ok();
        // `read` has logged the cause.
        let bytes = bytes.unwrap_or_else(|_| backup::placeholder(&file));
        hasher.iter_mut().for_each(|hasher| hasher.update(&bytes));
        header.size_bytes += file.size_bytes;
        header.missing_archive_files += u32::from(!is_readable);
        readable.push((file, is_readable));
    }
    if let Some(hasher) = hasher {
        header.sha256 = hex::encode(hasher.finalize());
    }
    Box::pin(async_stream::stream! {
        for (file, is_readable) in readable {
            yield match is_readable {
                true => archive::read(&context, &file).await,
                false => Ok(backup::placeholder(&file)),
            };
        }
    })
}

fn chunks(
    header: BackupHeader,
    data: BoxStream<Bytes>,
    permit: SemaphorePermit<'static>,
) -> Chunks {
    let first = futures::stream::iter([Ok(backup_chunk::Message::Header(header))]);
    let rest = wire::stream::chunks(data).map_ok(backup_chunk::Message::Data);
    let message = move |message| {
        // The stream owns the permit.
        let _permit = &permit;
        BackupChunk {
            message: Some(message),
        }
    };
    first.chain(rest).map_ok(message).boxed()
}

#[cfg(test)]
mod test {
    use nube_types::limits::CHUNK_BYTES;

    use super::*;

    #[tokio::test]
    async fn chunks_are_bounded_and_hold_every_byte_and_the_permit_comes_back() {
        static ONE: Semaphore = Semaphore::const_new(1);
        let data: Vec<u8> = (0..CHUNK_BYTES * 2 + 5).map(|n| (n % 251) as u8).collect();
        let permit = ONE.try_acquire().expect("free");
        let whole = futures::stream::iter([Ok(data.clone().into())]).boxed();
        let stream = chunks(BackupHeader::default(), whole, permit);
        let messages: Vec<_> = stream.collect().await;
        let mut read = Vec::new();
        for (at, message) in messages.into_iter().enumerate() {
            match message.expect("a chunk").message {
                Some(backup_chunk::Message::Header(_)) => assert_eq!(at, 0),
                Some(backup_chunk::Message::Data(chunk)) => {
                    assert!(at > 0 && chunk.len() <= CHUNK_BYTES);
                    read.extend_from_slice(&chunk);
                }
                None => panic!("an empty message"),
            }
        }
        assert_eq!(read, data);
        assert_eq!(ONE.available_permits(), 1);
    }
}
