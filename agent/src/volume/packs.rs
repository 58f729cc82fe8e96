//! The format of backups (`BackupIndex`): reads it, and writes a backup back to a disk. `plan`
//! decides what a new backup stores.

pub mod plan;
mod unpack;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use futures::TryStreamExt;
use nube_proto::agent::v1::{BackupIndex, BackupPack, PackedChunk};
use nube_proto::v1::Blob;
use nube_types::limits::MEMBERS_MAX;
use prost::Message;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::JoinSet;
use tokio_util::io::{InspectReader, StreamReader, SyncIoBridge};

use self::unpack::{Target, Unpacker};
use super::Sources;
use super::changes::{CHUNK_BYTES, offset};
use crate::host::{cancellable, sparse};

/// The index of the largest volume is smaller.
const INDEX_BYTES_MAX: u64 = 1 << 30;
/// The fastest level.
const COMPRESSION_LEVEL: i32 = 1;
/// A restore has this many chunks under way, so that the disk works while the next ones arrive.
const WRITES_AT_ONCE: usize = 8;

pub fn describe(bytes: &[u8]) -> Blob {
    Blob {
        sha256: hex::encode(Sha256::digest(bytes)),
        size_bytes: bytes.len() as u64,
    }
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the backup is damaged: {what}"),
    )
}

/// The stored form of a chunk. It is the same each time, so packs need no space on the host.
pub fn compress(disk: &File, chunk: &PackedChunk) -> io::Result<Vec<u8>> {
    let at = offset(*chunk.positions.first().ok_or(io::ErrorKind::InvalidInput)?);
    let left = usize::try_from(disk.metadata()?.len().saturating_sub(at)).unwrap_or(usize::MAX);
    let mut bytes = vec![0; CHUNK_BYTES.min(left)];
    disk.read_exact_at(&mut bytes, at)?;
    zstd::bulk::compress(&bytes, COMPRESSION_LEVEL)
}

async fn open(sources: &dyn Sources, file: &Blob) -> io::Result<impl AsyncRead + Unpin + use<>> {
    let stream = sources.blob(&file.sha256).await.map_err(io::Error::other)?;
    Ok(StreamReader::new(stream.map_err(io::Error::other)).take(file.size_bytes))
}

/// Repeats `read` with each controller's copy, for as long as it finds damage.
async fn with_any_copy<T, Reading: Future<Output = io::Result<T>>>(
    sources: &dyn Sources,
    read: impl Fn() -> Reading,
) -> io::Result<T> {
    for _ in 1..MEMBERS_MAX {
        match read().await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "trying another controller's copy");
                sources.switch_controller();
            }
            result => return result,
        }
    }
    read().await
}

/// Writes the packed disk of a container's snapshot to `to`, and verifies its digest.
pub async fn unpack_layer(
    sources: &dyn Sources,
    layer: &Blob,
    to: Arc<File>,
    bytes_max: u64,
) -> io::Result<()> {
    let reader = open(sources, layer).await?;
    let runtime = tokio::runtime::Handle::current();
    let unpacking = cancellable(move |is_over| {
        let mut hasher = Sha256::new();
        let reader = InspectReader::new(reader, |bytes| hasher.update(bytes));
        let mut from = SyncIoBridge::new_with_handle(reader, runtime);
        sparse::unpack(&mut from, &to, bytes_max, is_over)?;
        io::copy(&mut from, &mut io::sink())?;
        drop(from);
        Ok(hex::encode(hasher.finalize()))
    });
    match unpacking.await? == layer.sha256 {
        true => Ok(()),
        false => {
            sources.switch_controller();
            Err(io::Error::other("the snapshot's file is damaged"))
        }
    }
}

pub async fn read_index(sources: &dyn Sources, file: &Blob) -> io::Result<BackupIndex> {
    with_any_copy(sources, || read_index_once(sources, file)).await
}

async fn read_index_once(sources: &dyn Sources, file: &Blob) -> io::Result<BackupIndex> {
    let mut bytes = Vec::new();
    open(sources, file)
        .await?
        .take(INDEX_BYTES_MAX)
        .read_to_end(&mut bytes)
        .await?;
    if describe(&bytes) != *file {
        return Err(damaged("its index was altered"));
    }
    BackupIndex::decode(&bytes[..]).map_err(|_| damaged("its index is malformed"))
}

/// Returns the most space that a backup's data takes on a disk.
pub fn data_bytes(index: &BackupIndex) -> u64 {
    let chunks = index.packs.iter().flat_map(|pack| &pack.chunks);
    let chunk_count: usize = chunks.map(|chunk| chunk.positions.len()).sum();
    (chunk_count * CHUNK_BYTES) as u64
}

/// Writes each chunk of the packs at its positions, after checking it. The disk must read as zeros.
pub async fn write_packs(
    sources: &dyn Sources,
    packs: Vec<BackupPack>,
    disk: &Arc<File>,
) -> io::Result<()> {
    let disk = Arc::new(Target::new(Arc::clone(disk))?);
    for pack in &packs {
        with_any_copy(sources, || write_pack(sources, pack, &disk)).await?;
    }
    Ok(())
}

async fn write_pack(
    sources: &dyn Sources,
    pack: &BackupPack,
    disk: &Arc<Target>,
) -> io::Result<()> {
    let file = pack
        .file
        .as_ref()
        .ok_or_else(|| damaged("its index is malformed"))?;
    let mut reader = open(sources, file).await?;
    let mut writes = JoinSet::<io::Result<Unpacker>>::new();
    for chunk in &pack.chunks {
        let finished = match writes.len() {
            WRITES_AT_ONCE => writes.join_next().await,
            _ => None,
        };
        let mut unpacker = match finished {
            Some(written) => written??,
            None => Unpacker::new()?,
        };
        reader
            .read_exact(unpacker.input_for(chunk))
            .await
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => damaged("a file was cut short"),
                _ => error,
            })?;
        let chunk = chunk.clone();
        let disk = Arc::clone(disk);
        writes.spawn_blocking(move || unpacker.write(&chunk, &disk).map(|()| unpacker));
    }
    while let Some(written) = writes.join_next().await {
        written??;
    }
    Ok(())
}
