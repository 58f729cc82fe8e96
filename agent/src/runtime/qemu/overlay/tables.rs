//! Reads from the tables of a job's qcow2 target which chunks QEMU has written.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::{CLUSTER, COVERED_PER_ENTRY, L1_TABLE_CLUSTER};
use crate::volume::changes::{CHUNK_BYTES, Positions};

pub(super) const ENTRY_BYTES: usize = size_of::<u64>();
pub(super) const CLUSTERS_PER_CHUNK: usize = CHUNK_BYTES / CLUSTER as usize;
pub(super) const CHUNKS_PER_TABLE: u32 = (COVERED_PER_ENTRY / CHUNK_BYTES as u64) as u32;
/// The bits of a table entry that hold an offset in the file.
const OFFSET_MASK: u64 = 0x00ff_ffff_ffff_fe00;

fn entries(file: &File, at: u64, count: usize) -> io::Result<Vec<u64>> {
    let mut bytes = vec![0; count * ENTRY_BYTES];
    file.read_exact_at(&mut bytes, at)?;
    let (entries, _) = bytes.as_chunks::<ENTRY_BYTES>();
    Ok(entries.iter().copied().map(u64::from_be_bytes).collect())
}

/// Returns the chunks that are wholly written, with data or with zeros. The file must come from
/// [`super::write_for_raw`]. Only `disk_mib` decides how much is read, because QEMU is not trusted.
pub fn written_chunks(file: &File, disk_mib: u64) -> io::Result<Positions> {
    let table_count = (disk_mib << 20).div_ceil(COVERED_PER_ENTRY) as usize;
    let l1_table = entries(file, L1_TABLE_CLUSTER * CLUSTER, table_count)?;
    let mut written = Positions::new();
    for (table_number, l1_entry) in (0..).zip(l1_table) {
        let table_at = l1_entry & OFFSET_MASK;
        if table_at == 0 {
            continue;
        }
        let l2_table = entries(file, table_at, CLUSTER as usize / ENTRY_BYTES)?;
        let chunks = (table_number * CHUNKS_PER_TABLE..).zip(l2_table.chunks(CLUSTERS_PER_CHUNK));
        let whole = chunks.filter(|(_, clusters)| !clusters.contains(&0));
        written.extend(whole.map(|(position, _)| position));
    }
    Ok(written)
}
