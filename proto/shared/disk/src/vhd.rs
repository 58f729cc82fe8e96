//! Inspects VHD, the format of Virtual PC, Azure and Xen. It has a footer at the end; a
//! disk that grows has a copy of it and a second header at the beginning.

use crate::bytes::{slice, u32_be, u64_be};
use crate::{Format, Pieces, Refused};

const FOOTER_BYTES: usize = 512;
/// The offsets of the footer's fields.
const VERSION_AT: u64 = 12;
const DYNAMIC_HEADER_OFFSET_AT: u64 = 16;
const CURRENT_SIZE_AT: u64 = 48;
const DISK_TYPE_AT: u64 = 60;
const FOOTER_CHECKSUM_AT: usize = 64;

/// The disk types.
const FIXED: u32 = 2;
const DYNAMIC: u32 = 3;
const DIFFERENCING: u32 = 4;

const DYNAMIC_HEADER_BYTES: u64 = 1024;
/// The offsets of the dynamic header's fields.
const TABLE_OFFSET_AT: u64 = 16;
const TABLE_ENTRIES_AT: u64 = 28;
const BLOCK_SIZE_AT: u64 = 32;
const HEADER_CHECKSUM_AT: usize = 36;
const TABLE_ENTRY_BYTES: u64 = 4;

fn damaged(problem: &'static str) -> Refused {
    Refused::Damaged {
        format: Format::Vhd,
        what: problem,
    }
}

/// Checks the footer and any dynamic header, and returns the size of the disk in bytes.
pub(crate) fn inspect(pieces: Pieces<'_>) -> Result<u64, Refused> {
    let footer_at = pieces.tail.len().saturating_sub(FOOTER_BYTES);
    let at_end = &pieces.tail[footer_at..];
    let footer = match (at_end, pieces.head) {
        (footer, _) if footer.starts_with(b"conectix") => footer,
        (_, copy) if copy.starts_with(b"conectix") => return Err(Refused::Cut("the VHD's footer")),
        _ => return Err(Refused::Other(Format::Vhd)),
    };
    let read_u64 = |at| u64_be(footer, at).ok_or(damaged("it ends early"));
    let major_version = u32_be(footer, VERSION_AT).map(|version| version >> 16);
    if major_version != Some(1) {
        return Err(Refused::Feature("VHD version"));
    }
    if !has_valid_checksum(footer, FOOTER_CHECKSUM_AT) {
        return Err(damaged("the footer's checksum is wrong"));
    }
    let size = read_u64(CURRENT_SIZE_AT)?;
    match u32_be(footer, DISK_TYPE_AT) {
        Some(FIXED) if size.max(FOOTER_BYTES as u64) > pieces.len => {
            Err(Refused::Cut("the VHD's data"))
        }
        Some(FIXED) => Ok(size),
        Some(DYNAMIC) => check_dynamic_header(pieces, read_u64(DYNAMIC_HEADER_OFFSET_AT)?, size),
        Some(DIFFERENCING) => Err(Refused::Parent("VHD difference")),
        _ => Err(Refused::Feature("VHD kind")),
    }
}

/// Checks the second header of a dynamic disk, and returns `size` if it passes.
fn check_dynamic_header(pieces: Pieces<'_>, at: u64, size: u64) -> Result<u64, Refused> {
    if !pieces.head.starts_with(b"conectix") {
        return Err(damaged("the copy of its footer is missing"));
    }
    let header = slice(pieces.head, at, DYNAMIC_HEADER_BYTES)
        .ok_or(damaged("its second header is elsewhere"))?;
    if !header.starts_with(b"cxsparse") || !has_valid_checksum(header, HEADER_CHECKSUM_AT) {
        return Err(damaged("its second header is invalid"));
    }
    let read_u32 = |at| u32_be(header, at).ok_or(damaged("it ends early"));
    let block = u64::from(read_u32(BLOCK_SIZE_AT)?);
    if !block.is_power_of_two() || !(4096..=256 << 20).contains(&block) {
        return Err(damaged("blocks are 4 KiB to 256 MiB"));
    }
    let entries = u64::from(read_u32(TABLE_ENTRIES_AT)?);
    if entries < size.div_ceil(block) {
        return Err(damaged("its table is shorter than the disk"));
    }
    let table = u64_be(header, TABLE_OFFSET_AT).ok_or(damaged("it ends early"))?;
    match table.checked_add(TABLE_ENTRY_BYTES * entries) {
        Some(end) if end <= pieces.len => Ok(size),
        _ => Err(Refused::Cut("the VHD's table of blocks")),
    }
}

/// Checks the checksum of a header: the inverted sum of all bytes except the four of
/// the sum itself.
fn has_valid_checksum(header: &[u8], at: usize) -> bool {
    let checksum_field = at..at + 4;
    let others = header
        .iter()
        .enumerate()
        .filter(|(i, _)| !checksum_field.contains(i));
    let sum = others.fold(0_u32, |sum, (_, byte)| sum.wrapping_add(u32::from(*byte)));
    u32_be(header, at as u64) == Some(!sum)
}
