//! Writes the tables of an overlay that is then filled from a backup, so that a restore writes each
//! chunk once and needs no QEMU.
//!
//! ```text
//!  header, refcounts and L1 table │ L2 tables │ padding │ chunks │ further refcounts
//! ```
//! Every cluster of the file is used once. A backup leaves zeros out, so the tables hide the image's
//! data wherever it has no chunk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use nube_proto::agent::v1::BackupIndex;

use super::tables::{CHUNKS_PER_TABLE, CLUSTERS_PER_CHUNK, ENTRY_BYTES};
use super::{CLUSTER, COVERED_PER_ENTRY, Error, L1_TABLE_CLUSTER, base_bytes, clusters, write};
use crate::guest::{DiskFormat, GuestSpec, ImageFiles};
use crate::volume::changes::{CHUNK_BYTES, offset};

/// In a table entry, this bit means that the cluster has a refcount of one.
const USED_ONCE: u64 = 1 << 63;
/// An L2 entry for a cluster that reads as zeros.
const ZEROS: u64 = 1;
/// A cluster of refcounts has 16 bits for each cluster of the file.
const REFCOUNTS_PER_BLOCK: u64 = CLUSTER / 2;
/// The empty overlay has the refcount table in its second cluster, and one block in its third.
const REFCOUNT_TABLE_AT: u64 = CLUSTER;
const FIRST_REFCOUNT_BLOCK_AT: u64 = 2 * CLUSTER;

/// Formats an empty file as the instance's overlay, and changes the positions in `index` to where
/// each chunk must be written in that file.
pub fn lay_out(
    file: &mut File,
    spec: &GuestSpec,
    image: &ImageFiles,
    index: &mut BackupIndex,
) -> io::Result<()> {
    let format = spec.image.disk_format;
    let base = (format != DiskFormat::Cd).then_some((image.disk.as_path(), format));
    let layer = image
        .layer
        .as_deref()
        .map(|layer| (layer, DiskFormat::Qcow2));
    let mut hidden_bytes = 0;
    for (path, format) in base.into_iter().chain(layer) {
        hidden_bytes =
            hidden_bytes.max(base_bytes(&mut File::open(path)?, format).map_err(io::Error::other)?);
    }
    let disk_bytes = spec.disk_mib << 20;
    write(file, disk_bytes, base)?;
    write_tables(file, disk_bytes, hidden_bytes.min(disk_bytes), index)
}

/// Gives each chunk of `index` a place in the file, and writes the tables that lead there. Within the
/// disk's first `hidden_bytes`, a cluster without a chunk reads as zeros instead of the image's data.
pub(in crate::runtime::qemu) fn write_tables(
    file: &File,
    disk_bytes: u64,
    hidden_bytes: u64,
    index: &mut BackupIndex,
) -> io::Result<()> {
    let chunks = index.packs.iter_mut().flat_map(|pack| &mut pack.chunks);
    let mut positions: Vec<&mut u32> = chunks.flat_map(|chunk| &mut chunk.positions).collect();
    positions.sort();
    if positions
        .last()
        .is_some_and(|last| offset(**last) >= disk_bytes)
    {
        return Err(io::Error::other("the backup is larger than the disk"));
    }
    let hiding_tables = 0..hidden_bytes.div_ceil(COVERED_PER_ENTRY) as u32;
    let data_tables = positions
        .iter()
        .map(|position| **position / CHUNKS_PER_TABLE);
    let tables: BTreeSet<u32> = hiding_tables.chain(data_tables).collect();

    let (_, header_clusters) = clusters(disk_bytes);
    let tables_end = (header_clusters + tables.len() as u64) * CLUSTER;
    let first_chunk = tables_end.div_ceil(CHUNK_BYTES as u64) as u32;
    // This maps a chunk's position on the disk to its position in the file.
    let mut places = BTreeMap::new();
    for (position, place) in positions.into_iter().zip(first_chunk..) {
        places.insert(*position, place);
        *position = place;
    }

    for (table, cluster) in tables.into_iter().zip(header_clusters..) {
        let l1_entry_at = L1_TABLE_CLUSTER * CLUSTER + u64::from(table) * ENTRY_BYTES as u64;
        file.write_all_at(
            &((cluster * CLUSTER) | USED_ONCE).to_be_bytes(),
            l1_entry_at,
        )?;
        file.write_all_at(&l2_table(table, &places, hidden_bytes), cluster * CLUSTER)?;
    }
    let chunks_end = places.values().max().map_or(first_chunk, |last| last + 1);
    let padding = tables_end / CLUSTER..offset(first_chunk) / CLUSTER;
    write_refcounts(file, offset(chunks_end) / CLUSTER, &padding)
}

fn l2_table(table: u32, places: &BTreeMap<u32, u32>, hidden_bytes: u64) -> Vec<u8> {
    let mut entries = Vec::new();
    for position in (table * CHUNKS_PER_TABLE..).take(CHUNKS_PER_TABLE as usize) {
        for within in (0..CLUSTERS_PER_CHUNK as u64).map(|number| number * CLUSTER) {
            let entry = match places.get(&position) {
                Some(place) => (offset(*place) + within) | USED_ONCE,
                None if offset(position) + within < hidden_bytes => ZEROS,
                None => 0,
            };
            entries.extend(entry.to_be_bytes());
        }
    }
    entries
}

/// Marks the first `data_clusters` as used, apart from the padding, and ends the file with the
/// further blocks that this takes.
fn write_refcounts(
    file: &File,
    data_clusters: u64,
    padding: &std::ops::Range<u64>,
) -> io::Result<()> {
    // Each further block also counts itself.
    let further_blocks = data_clusters
        .saturating_sub(REFCOUNTS_PER_BLOCK)
        .div_ceil(REFCOUNTS_PER_BLOCK - 1);
    let file_clusters = data_clusters + further_blocks;
    if further_blocks >= CLUSTER / ENTRY_BYTES as u64 {
        return Err(io::Error::other(Error::TooLarge(
            (data_clusters * CLUSTER) >> 20,
        )));
    }
    let further = (data_clusters..file_clusters).map(|cluster| cluster * CLUSTER);
    for (block, block_at) in (0..).zip(std::iter::once(FIRST_REFCOUNT_BLOCK_AT).chain(further)) {
        let counted = (block * REFCOUNTS_PER_BLOCK..).take(REFCOUNTS_PER_BLOCK as usize);
        let refcount = |cluster| u16::from(cluster < file_clusters && !padding.contains(&cluster));
        let refcounts: Vec<u8> = counted.map(refcount).flat_map(u16::to_be_bytes).collect();
        file.write_all_at(&refcounts, block_at)?;
        file.write_all_at(
            &block_at.to_be_bytes(),
            REFCOUNT_TABLE_AT + block * ENTRY_BYTES as u64,
        )?;
    }
    file.set_len(file_clusters * CLUSTER)
}
