//! Follows a disk's allocation tables to find truncation. QEMU reads what is missing at the
//! end of a file as zeros, without an error.
//!
//! Tables do not overlap in a valid file. So no more bytes of tables are read than the file
//! has, which bounds the time.

use std::io;

use crate::bytes::{u16_le, u32_be, u32_le, u64_be, u64_le};
use crate::{Format, HEAD_BYTES_MAX, Refused, vhdx};

const SECTOR: u64 = 512;
/// QEMU's limit for the first table of a qcow2, and more than the others need for 2 TiB.
const TABLE_BYTES_MAX: u64 = 32 << 20;

pub trait ReadAt {
    fn len(&self) -> u64;
    /// Fills the buffer. The range is inside the file.
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<()>;

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl ReadAt for &[u8] {
    fn len(&self) -> u64 {
        <[u8]>::len(self) as u64
    }

    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<()> {
        let bytes = crate::bytes::slice(self, at, buffer.len() as u64);
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// Refuses a file that ends before data that its tables refer to. For VDI and VHD,
/// [`crate::inspect`] has already done so.
pub fn check(format: Format, file: &dyn ReadAt) -> Result<(), Refused> {
    match format {
        Format::Qcow2 => qcow2(file),
        Format::Vmdk => vmdk_grains(file)?.try_for_each(|grain| grain.map(drop)),
        Format::Vhdx => vhdx(file),
        Format::Raw | Format::Vdi | Format::Vhd => Ok(()),
    }
}

struct Tables<'a> {
    file: &'a dyn ReadAt,
    format: Format,
    bytes_left: u64,
}

impl<'a> Tables<'a> {
    fn new(file: &'a dyn ReadAt, format: Format) -> Self {
        // Headers are read as well.
        let bytes_left = file.len().saturating_add(HEAD_BYTES_MAX as u64);
        Self {
            file,
            format,
            bytes_left,
        }
    }

    fn damaged(&self, problem: &'static str) -> Refused {
        let format = self.format;
        Refused::Damaged {
            format,
            what: problem,
        }
    }

    /// Refuses the file as truncated unless it contains these bytes, which `problem` names.
    fn require(&self, at: u64, len: u64, problem: &'static str) -> Result<(), Refused> {
        match at.checked_add(len) {
            Some(end) if end <= self.file.len() => Ok(()),
            _ => Err(Refused::Cut(problem)),
        }
    }

    /// Reads a table, and counts it against the bytes that may be read in total.
    fn read(&mut self, at: u64, len: u64) -> Result<Vec<u8>, Refused> {
        self.require(at, len, "one of its tables")?;
        let left = self.bytes_left.checked_sub(len);
        let left = left.filter(|_| len <= TABLE_BYTES_MAX);
        self.bytes_left = left.ok_or(self.damaged("its tables overlap or are too long"))?;
        let mut bytes = vec![0; len as usize];
        let read = self.file.read_at(at, &mut bytes);
        read.map_err(|error| Refused::Unreadable(error.to_string()))?;
        Ok(bytes)
    }
}

/// Checks that the file contains every cluster that its L1 and L2 tables refer to.
fn qcow2(file: &dyn ReadAt) -> Result<(), Refused> {
    use crate::qcow2::{
        CLUSTER_BITS_AT, EXTENDED_L2, INCOMPATIBLE_FEATURES_AT, L1_SIZE_AT, L1_TABLE_OFFSET_AT,
        SIZE_AT, VERSION_AT,
    };
    // These are the bits of a table entry.
    const OFFSET: u64 = 0x00ff_ffff_ffff_fe00;
    const COMPRESSED: u64 = 1 << 62;
    const ZERO: u64 = 1;
    let mut tables = Tables::new(file, Format::Qcow2);
    let header = tables.read(0, INCOMPATIBLE_FEATURES_AT + 8)?;
    let read_u32 = |at| u64::from(u32_be(&header, at).unwrap_or(0));
    let read_u64 = |at| u64_be(&header, at).unwrap_or(0);
    let bits = read_u32(CLUSTER_BITS_AT).clamp(9, 21);
    let cluster = 1 << bits;
    let size = read_u64(SIZE_AT);
    let is_extended =
        read_u32(VERSION_AT) == 3 && read_u64(INCOMPATIBLE_FEATURES_AT) & EXTENDED_L2 != 0;
    let entry_bytes = if is_extended { 16 } else { 8 };
    let l1_table = tables.read(read_u64(L1_TABLE_OFFSET_AT), read_u32(L1_SIZE_AT) * 8)?;
    for (index, entry) in (0_u64..).zip(l1_table.chunks_exact(8)) {
        let at = u64_be(entry, 0).unwrap_or(0) & OFFSET;
        if at == 0 {
            continue;
        }
        let l2_table = tables.read(at, cluster)?;
        let cluster_numbers = index * (cluster / entry_bytes)..;
        for (cluster_number, bytes) in
            cluster_numbers.zip(l2_table.chunks_exact(entry_bytes as usize))
        {
            let entry = u64_be(bytes, 0).unwrap_or(0);
            let (at, len) = if entry & COMPRESSED != 0 {
                // The low bits are the offset, and the rest count the sectors after the first.
                // The last sector may be partly used, so only one byte of it is required.
                let offset_bits = 62 - (bits - 8);
                let more_sectors = (entry & (COMPRESSED - 1)) >> offset_bits;
                let at = entry & ((1 << offset_bits) - 1);
                (at / SECTOR * SECTOR, more_sectors * SECTOR + 1)
            } else if entry & OFFSET == 0 || (entry & ZERO != 0 && !is_extended) {
                continue;
            } else if is_extended {
                // Each of 32 subclusters has a bit. The data ends with the highest allocated one.
                let allocated = u32_be(bytes, 12).unwrap_or(0);
                let count = u64::from(32 - allocated.leading_zeros());
                (entry & OFFSET, count * (cluster / 32))
            } else {
                (entry & OFFSET, cluster)
            };
            // The disk may end inside its last cluster.
            let len = len.min(size.saturating_sub(cluster_number.saturating_mul(cluster)));
            if len > 0 {
                tables.require(at, len, "some of the qcow2's data")?;
            }
        }
    }
    Ok(())
}

/// An allocated block of a sparse VMDK.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grain {
    pub guest_at: u64,
    pub at: u64,
    /// As the guest sees it; at most 32 MiB.
    pub len: u64,
    pub is_compressed: bool,
}

/// The grains of a sparse VMDK or extent, each checked to be inside the file.
pub fn vmdk_grains(
    file: &dyn ReadAt,
) -> Result<impl Iterator<Item = Result<Grain, Refused>>, Refused> {
    use crate::vmdk::{
        COMPRESSION_AT, DIRECTORY_OFFSET_AT, FLAGS_AT, GRAIN_SIZE_AT, TABLE_ENTRIES_AT,
    };
    const ZEROED_GRAINS: u32 = 1 << 2;
    // A compressed grain starts with a marker: its 64-bit sector and its 32-bit compressed length.
    const MARKER_BYTES: u64 = 12;
    const MARKER_LENGTH_AT: u64 = 8;
    let mut tables = Tables::new(file, Format::Vmdk);
    let mut header = tables.read(0, SECTOR)?;
    if u64_le(&header, DIRECTORY_OFFSET_AT) == Some(crate::vmdk::AT_END) {
        header = tables.read(file.len().saturating_sub(2 * SECTOR), SECTOR)?;
    }
    let size = crate::vmdk::header(&header)?.saturating_mul(SECTOR);
    let grain = u64_le(&header, GRAIN_SIZE_AT).unwrap_or(0) * SECTOR;
    let per_table = u64::from(u32_le(&header, TABLE_ENTRIES_AT).unwrap_or(0));
    let is_compressed = u16_le(&header, COMPRESSION_AT) == Some(1);
    // With this flag, sector 1 stands for zeros.
    let unallocated = u32::from(u32_le(&header, FLAGS_AT).unwrap_or(0) & ZEROED_GRAINS != 0);
    let directory_at = u64_le(&header, DIRECTORY_OFFSET_AT)
        .unwrap_or(0)
        .saturating_mul(SECTOR);
    let directory = tables.read(directory_at, size.div_ceil(grain * per_table) * 4)?;
    // The directory and its tables are both arrays of 32-bit sector numbers. This returns the index
    // and the file offset of each entry in use.
    let allocated = move |table: Vec<u8>| {
        (0..table.len() as u64 / 4).filter_map(move |index| {
            let sector = u32_le(&table, 4 * index).filter(|sector| *sector > unallocated)?;
            Some((index, u64::from(sector) * SECTOR))
        })
    };
    let mut grains_of_table = move |(table, at): (u64, u64)| {
        let mut grains = Vec::new();
        for (index, at) in allocated(tables.read(at, per_table * 4)?) {
            let guest_at = (table * per_table + index).saturating_mul(grain);
            let len = grain.min(size.saturating_sub(guest_at));
            let stored = match is_compressed {
                true => {
                    let marker = tables.read(at, MARKER_BYTES)?;
                    MARKER_BYTES + u64::from(u32_le(&marker, MARKER_LENGTH_AT).unwrap_or(0))
                }
                false => len,
            };
            tables.require(at, stored, "some of the VMDK's data")?;
            grains.push(Ok(Grain {
                guest_at,
                at,
                len,
                is_compressed,
            }));
        }
        Ok(grains)
    };
    Ok(allocated(directory)
        .flat_map(move |table| grains_of_table(table).unwrap_or_else(|refused| vec![Err(refused)])))
}

/// Checks that the file contains every block that its allocation table marks as present.
fn vhdx(file: &dyn ReadAt) -> Result<(), Refused> {
    // An entry has its state in the lowest three bits, and its offset in whole MiB from bit 20.
    const STATE: u64 = 0b111;
    const OFFSET: u64 = u64::MAX << 20;
    const PRESENT: u64 = 6;
    let mut tables = Tables::new(file, Format::Vhdx);
    let head = tables.read(0, file.len().min(HEAD_BYTES_MAX as u64))?;
    let (size, block) = vhdx::sizes(&head)?;
    // QEMU refuses a file without the table.
    let Some((at, len)) = vhdx::region(&head, &vhdx::BLOCK_TABLE)? else {
        return Ok(());
    };
    let table = tables.read(at, len)?;
    let entries = table.chunks_exact(8).filter_map(|entry| u64_le(entry, 0));
    let mut present = entries.filter(|entry| entry & STATE == PRESENT).peekable();
    while let Some(entry) = present.next() {
        // The disk may end inside its last block.
        let rest = size.checked_rem(block).filter(|rest| *rest > 0);
        let len = rest.filter(|_| present.peek().is_none()).unwrap_or(block);
        tables.require(entry & OFFSET, len, "some of the VHDX's data")?;
    }
    Ok(())
}
