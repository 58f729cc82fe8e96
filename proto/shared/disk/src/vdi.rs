//! Inspects VDI, VirtualBox's format.

use crate::bytes::{slice, u32_le, u64_le};
use crate::{Format, Pieces, Refused};

const SIGNATURE: u32 = 0xbeda_107f;
const VERSION_1_1: u32 = 0x0001_0001;
const MAP_ENTRY_BYTES: u64 = 4;

/// The offsets of the header's fields.
const SIGNATURE_AT: u64 = 0x40;
const VERSION_AT: u64 = 0x44;
const IMAGE_TYPE_AT: u64 = 0x4c;
const MAP_OFFSET_AT: u64 = 0x154;
const DATA_OFFSET_AT: u64 = 0x158;
const SECTOR_SIZE_AT: u64 = 0x168;
const DISK_SIZE_AT: u64 = 0x170;
const BLOCK_SIZE_AT: u64 = 0x178;
const BLOCK_COUNT_AT: u64 = 0x180;
const ALLOCATED_BLOCKS_AT: u64 = 0x184;
const PARENT_UUID_AT: u64 = 0x1b8;

fn damaged(problem: &'static str) -> Refused {
    Refused::Damaged {
        format: Format::Vdi,
        what: problem,
    }
}

/// Checks the header, and returns the size of the disk in bytes.
pub(crate) fn inspect(pieces: Pieces<'_>) -> Result<u64, Refused> {
    let head = pieces.head;
    if u32_le(head, SIGNATURE_AT) != Some(SIGNATURE) {
        return Err(Refused::Other(Format::Vdi));
    }
    let read_u32 = |at| u32_le(head, at).ok_or(damaged("it ends early"));
    if read_u32(VERSION_AT)? != VERSION_1_1 {
        return Err(Refused::Feature("VDI version"));
    }
    let parent = slice(head, PARENT_UUID_AT, 16).ok_or(damaged("it ends early"))?;
    // Types 1 and 2 are dynamic and fixed disks. Types 3 and 4 hold changes to another disk.
    match read_u32(IMAGE_TYPE_AT)? {
        1 | 2 if parent.iter().all(|byte| *byte == 0) => {}
        1..=4 => return Err(Refused::Parent("VDI difference or parent")),
        _ => return Err(Refused::Feature("VDI kind")),
    }
    if read_u32(SECTOR_SIZE_AT)? != 512 {
        return Err(damaged("sectors have 512 bytes"));
    }
    let block = u64::from(read_u32(BLOCK_SIZE_AT)?);
    if block != 1 << 20 {
        return Err(damaged("blocks have 1 MiB"));
    }
    let size = u64_le(head, DISK_SIZE_AT).ok_or(damaged("it ends early"))?;
    let blocks = u64::from(read_u32(BLOCK_COUNT_AT)?);
    let allocated = u64::from(read_u32(ALLOCATED_BLOCKS_AT)?);
    if blocks < size.div_ceil(block) || allocated > blocks {
        return Err(damaged("its number of blocks does not fit the disk"));
    }
    let map_end = u64::from(read_u32(MAP_OFFSET_AT)?) + MAP_ENTRY_BYTES * blocks;
    let data = u64::from(read_u32(DATA_OFFSET_AT)?);
    if map_end > pieces.len || data > pieces.len {
        return Err(Refused::Cut("the VDI's table of blocks"));
    }
    if data + allocated * block > pieces.len {
        return Err(Refused::Cut("the VDI's data"));
    }
    Ok(size)
}
