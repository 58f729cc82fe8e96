//! Inspects VHDX, Hyper-V's format. It has two headers, a table of regions, and the
//! metadata in one of those regions.

use crate::bytes::{slice, u16_le, u32_le, u64_le};
use crate::{Format, Pieces, Refused};

const HEADERS_AT: [u64; 2] = [64 << 10, 128 << 10];
const REGIONS_AT: u64 = 192 << 10;
const METADATA_REGION: Id = id(0x8b7c_a206, 0x4790, 0x4b9a, 0xb8fe_575f_050f_886e);
pub(crate) const BLOCK_TABLE: Id = id(0x2dc2_7766, 0xf623, 0x4200, 0x9d64_115e_9bfd_4a08);
const FILE_PARAMETERS: Id = id(0xcaa1_6737, 0xfa36, 0x4d43, 0xb3b6_33f0_aa44_e76b);
const DISK_SIZE: Id = id(0x2fa5_4224, 0xcd1b, 0x4876, 0xb211_5dbe_d83b_f4b8);
const PARENT: Id = id(0xa8d3_5f2d, 0xb30b, 0x454d, 0xabf7_d3d8_4834_ab0c);
/// The format allows no more entries.
const ENTRIES_MAX: u64 = 2047;
/// The size of an entry in the region table and in the metadata table.
const ENTRY_BYTES: u64 = 32;

type Id = [u8; 16];

/// A GUID in the byte order of the file: three little-endian numbers, and the rest as
/// written.
const fn id(a: u32, b: u16, c: u16, d: u64) -> Id {
    let a = a.to_le_bytes();
    let b = b.to_le_bytes();
    let c = c.to_le_bytes();
    let d = d.to_be_bytes();
    [
        a[0], a[1], a[2], a[3], b[0], b[1], c[0], c[1], d[0], d[1], d[2], d[3], d[4], d[5], d[6],
        d[7],
    ]
}

fn damaged(problem: &'static str) -> Refused {
    Refused::Damaged {
        format: Format::Vhdx,
        what: problem,
    }
}

pub(crate) fn inspect(pieces: Pieces<'_>) -> Result<u64, Refused> {
    let head = pieces.head;
    if !head.starts_with(b"vhdxfile") {
        return Err(Refused::Other(Format::Vhdx));
    }
    check_log_is_empty(head)?;
    sizes(head).map(|(disk, _)| disk)
}

/// The sizes of the disk and of a block.
pub(crate) fn sizes(head: &[u8]) -> Result<(u64, u64), Refused> {
    const ENTRY_COUNT_AT: u64 = 10;
    const FIRST_ENTRY_AT: u64 = 32;
    // An entry starts with a GUID, which is followed by the offset of its value.
    const VALUE_OFFSET_AT: u64 = 16;
    const HAS_PARENT: u32 = 0b10;
    let metadata = metadata(head)?;
    let entries = u16_le(metadata, ENTRY_COUNT_AT).map(u64::from);
    let entries = entries.filter(|entries| *entries <= ENTRIES_MAX);
    let entries = entries.ok_or(damaged("its metadata has more than 2047 entries"))?;
    let mut size = None;
    let mut block = 0;
    for number in 0..entries {
        let entry = slice(metadata, FIRST_ENTRY_AT + ENTRY_BYTES * number, ENTRY_BYTES)
            .ok_or(damaged("its metadata ends early"))?;
        let at = u64::from(u32_le(entry, VALUE_OFFSET_AT).unwrap_or_default());
        let outside = damaged("an entry of its metadata lies elsewhere");
        match slice(entry, 0, 16) {
            Some(id) if id == PARENT => return Err(Refused::Parent("VHDX parent")),
            Some(id) if id == FILE_PARAMETERS => {
                // The value is the block size followed by flags, with 32 bits each.
                let flags = u32_le(metadata, at + 4).ok_or(outside)?;
                block = u32_le(metadata, at).unwrap_or(0).into();
                if flags & HAS_PARENT != 0 {
                    return Err(Refused::Parent("VHDX difference"));
                }
            }
            Some(id) if id == DISK_SIZE => size = Some(u64_le(metadata, at).ok_or(outside)?),
            _ => {}
        }
    }
    Ok((size.ok_or(damaged("its metadata names no size"))?, block))
}

/// Rejects a disk whose log was not replayed, because its VM is still running or lost power.
fn check_log_is_empty(head: &[u8]) -> Result<(), Refused> {
    const HEADER_BYTES: u64 = 80;
    const SEQUENCE_NUMBER_AT: u64 = 8;
    const LOG_GUID_AT: u64 = 48;
    let header_at = |at| slice(head, at, HEADER_BYTES).filter(|header| header.starts_with(b"head"));
    let newest = HEADERS_AT
        .into_iter()
        .filter_map(header_at)
        .max_by_key(|header| u64_le(header, SEQUENCE_NUMBER_AT));
    let newest = newest.ok_or(damaged("its two headers are both invalid"))?;
    // A GUID of zeros means that there is no log to replay.
    match slice(newest, LOG_GUID_AT, 16) {
        Some([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]) => Ok(()),
        _ => Err(Refused::Dirty("VHDX log")),
    }
}

/// The region with the metadata, which describes the disk.
fn metadata(head: &[u8]) -> Result<&[u8], Refused> {
    let (at, len) = region(head, &METADATA_REGION)?.ok_or(damaged("it has no metadata"))?;
    let rest = (head.len() as u64).saturating_sub(at);
    let region = slice(head, at, len.min(rest)).ok_or(damaged("its metadata lies elsewhere"))?;
    match region.starts_with(b"metadata") {
        true => Ok(region),
        false => Err(damaged("its metadata is not there")),
    }
}

/// The offset and length of a region.
pub(crate) fn region(head: &[u8], id: &Id) -> Result<Option<(u64, u64)>, Refused> {
    const TABLE_BYTES: u64 = 64 << 10;
    const ENTRY_COUNT_AT: u64 = 8;
    const FIRST_ENTRY_AT: u64 = 16;
    // These two offsets are within an entry, which starts with the region's GUID.
    const OFFSET_AT: u64 = 16;
    const LENGTH_AT: u64 = 24;
    let Some(regions) = slice(head, REGIONS_AT, TABLE_BYTES) else {
        return Ok(None);
    };
    let entries = u64::from(u32_le(regions, ENTRY_COUNT_AT).unwrap_or(0));
    if !regions.starts_with(b"regi") || entries > ENTRIES_MAX {
        return Err(damaged("its table of regions is invalid"));
    }
    let mut entries = (0..entries)
        .map_while(|number| slice(regions, FIRST_ENTRY_AT + ENTRY_BYTES * number, ENTRY_BYTES));
    let entry = entries.find(|entry| entry.starts_with(id));
    Ok(entry.and_then(|entry| Some((u64_le(entry, OFFSET_AT)?, u32_le(entry, LENGTH_AT)?.into()))))
}
