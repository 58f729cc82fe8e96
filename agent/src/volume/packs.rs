//! The format of backups (`BackupIndex`): divides a disk into chunks, packs those that the last
//! backup lacks, and writes a backup back to a disk.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use nube_proto::agent::v1::{BackupIndex, BackupPack, PackedChunk};
use nube_proto::v1::Blob;
use prost::Message;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::{InspectReader, StreamReader, SyncIoBridge};

use super::Sources;
use crate::host::{blocking, cancellable, sparse};

const CHUNK_BYTES: usize = 1 << 20;
/// 16 GiB before compression.
const CHUNKS_PER_PACK: usize = 16 << 10;
/// Every backup lists its packs in the replicated state, so only the largest are reused: a few
/// small ones, and more of those that have at least [`LARGE_BYTES`].
const SMALL_REUSED_MAX: usize = 32;
const REUSED_MAX: usize = 1_000;
const LARGE_BYTES: u64 = 1 << 30;
/// The index of the largest volume is smaller.
const INDEX_BYTES_MAX: u64 = 1 << 30;
/// The fastest level.
const COMPRESSION_LEVEL: i32 = 1;

/// A backup whose new packs are still to be sent.
pub struct Plan {
    pub index: BackupIndex,
    /// The packs before this one are reused.
    pub first_new: usize,
}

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

fn offset(position: u32) -> u64 {
    u64::from(position) * CHUNK_BYTES as u64
}

/// The stored form of a chunk. It is the same each time, so packs need no space on the host.
pub fn compress(disk: &File, chunk: &PackedChunk) -> io::Result<Vec<u8>> {
    let at = offset(*chunk.positions.first().ok_or(io::ErrorKind::InvalidInput)?);
    let left = usize::try_from(disk.metadata()?.len().saturating_sub(at)).unwrap_or(usize::MAX);
    let mut bytes = vec![0; CHUNK_BYTES.min(left)];
    disk.read_exact_at(&mut bytes, at)?;
    zstd::bulk::compress(&bytes, COMPRESSION_LEVEL)
}

/// Reads the whole disk and plans its backup. `reusable` are the intact packs of the last one.
pub fn plan(
    disk: &File,
    mut reusable: Vec<BackupPack>,
    is_over: &dyn Fn() -> bool,
) -> io::Result<Plan> {
    // Find the distinct chunks, each with the positions at which it occurs.
    let mut unstored = BTreeMap::<Bytes, Vec<u32>>::new();
    let add_chunk = |at: u64, bytes: &[u8]| {
        let position = u32::try_from(at / CHUNK_BYTES as u64).map_err(io::Error::other)?;
        unstored
            .entry(Sha256::digest(bytes).to_vec().into())
            .or_default()
            .push(position);
        Ok(())
    };
    sparse::pieces(disk, CHUNK_BYTES, add_chunk, is_over)?;
    // Reuse packs, the largest first.
    let size = |pack: &BackupPack| pack.file.as_ref().map_or(0, |file| file.size_bytes);
    reusable.sort_by_key(|pack| std::cmp::Reverse(size(pack)));
    let mut packs = Vec::new();
    let mut small_packs = 0;
    for mut pack in reusable.into_iter().take(REUSED_MAX) {
        let used = pack
            .chunks
            .iter()
            .filter(|chunk| unstored.contains_key(&chunk.sha256));
        let used_bytes: u64 = used.map(|chunk| u64::from(chunk.stored_bytes)).sum();
        // At least half must be used, or one chunk could keep a whole pack stored and billed.
        if used_bytes * 2 < size(&pack) || small_packs == SMALL_REUSED_MAX {
            continue;
        }
        small_packs += usize::from(size(&pack) < LARGE_BYTES);
        for chunk in &mut pack.chunks {
            chunk.positions = unstored.remove(&chunk.sha256).unwrap_or_default();
        }
        packs.push(pack);
    }
    // The remaining chunks go into new packs, in the order of the disk.
    let first_new = packs.len();
    let mut new: Vec<_> = unstored.into_iter().collect();
    new.sort_by_key(|(_, positions)| positions.first().copied());
    for group in new.chunks(CHUNKS_PER_PACK) {
        packs.push(pack(disk, group, is_over)?);
    }
    let size_bytes = disk.metadata()?.len();
    Ok(Plan {
        index: BackupIndex { size_bytes, packs },
        first_new,
    })
}

/// Describes a new pack. Its chunks are compressed only to learn their sizes and its digest.
fn pack(
    disk: &File,
    group: &[(Bytes, Vec<u32>)],
    is_over: &dyn Fn() -> bool,
) -> io::Result<BackupPack> {
    let mut hasher = Sha256::new();
    let mut size_bytes = 0;
    let mut chunks = Vec::new();
    for (sha256, positions) in group.iter().cloned() {
        if is_over() {
            return Err(io::Error::other("the backup was cancelled"));
        }
        let mut chunk = PackedChunk {
            sha256,
            stored_bytes: 0,
            positions,
        };
        let stored = compress(disk, &chunk)?;
        hasher.update(&stored);
        size_bytes += stored.len() as u64;
        chunk.stored_bytes = u32::try_from(stored.len()).map_err(io::Error::other)?;
        chunks.push(chunk);
    }
    let sha256 = hex::encode(hasher.finalize());
    Ok(BackupPack {
        file: Some(Blob { sha256, size_bytes }),
        chunks,
    })
}

async fn open(sources: &dyn Sources, file: &Blob) -> io::Result<impl AsyncRead + Unpin + use<>> {
    let stream = sources.blob(&file.sha256).await.map_err(io::Error::other)?;
    Ok(StreamReader::new(stream.map_err(io::Error::other)).take(file.size_bytes))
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
        false => Err(io::Error::other("the snapshot's file is damaged")),
    }
}

pub async fn read_index(sources: &dyn Sources, file: &Blob) -> io::Result<BackupIndex> {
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

/// Writes a backup to a disk that reads as zeros. Every chunk is checked before it is written.
pub async fn restore(sources: &dyn Sources, index: &Blob, disk: &Arc<File>) -> io::Result<()> {
    let index = read_index(sources, index).await?;
    let length = disk.metadata()?.len();
    for pack in index.packs {
        let file = pack.file.ok_or_else(|| damaged("its index is malformed"))?;
        let mut reader = open(sources, &file).await?;
        for chunk in pack.chunks {
            let mut stored = vec![0; (chunk.stored_bytes as usize).min(2 * CHUNK_BYTES)];
            reader
                .read_exact(&mut stored)
                .await
                .map_err(|error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => damaged("a file was cut short"),
                    _ => error,
                })?;
            let disk = Arc::clone(disk);
            blocking(move || write(&disk, length, &chunk, &stored)).await?;
        }
    }
    Ok(())
}

/// Decompresses and verifies a chunk, and writes it at each of its positions.
fn write(disk: &File, length: u64, chunk: &PackedChunk, stored: &[u8]) -> io::Result<()> {
    if chunk.positions.is_empty() {
        return Ok(());
    }
    let bytes = zstd::bulk::decompress(stored, CHUNK_BYTES).ok();
    let bytes = bytes.filter(|bytes| Sha256::digest(bytes)[..] == chunk.sha256[..]);
    let bytes = bytes.ok_or_else(|| damaged("its data was altered"))?;
    for at in chunk.positions.iter().copied().map(offset) {
        if at + bytes.len() as u64 > length {
            return Err(damaged("it is larger than the volume"));
        }
        disk.write_all_at(&bytes, at)?;
    }
    Ok(())
}
