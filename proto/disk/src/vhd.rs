//! Inspects VHD, the format of Virtual PC, Azure and Xen. It has a footer at the end; a
//! disk that grows has a copy of it and a second header at the beginning.

use crate::bytes::{slice, u32_be, u64_be};
use crate::{Format, Pieces, Refused};

fn damaged(problem: &'static str) -> Refused {
    Refused::Damaged {
        format: Format::Vhd,
        what: problem,
    }
}

pub(crate) fn inspect(pieces: Pieces<'_>) -> Result<u64, Refused> {
    let last = pieces.tail.len().saturating_sub(512);
    let at_end = &pieces.tail[last..];
    let footer = match (at_end, pieces.head) {
        (footer, _) if footer.starts_with(b"conectix") => footer,
        (_, copy) if copy.starts_with(b"conectix") => return Err(Refused::Cut("the VHD's footer")),
        _ => return Err(Refused::Other(Format::Vhd)),
    };
    let long = |at| u64_be(footer, at).ok_or(damaged("it ends early"));
    if u32_be(footer, 12).map(|version| version >> 16) != Some(1) {
        return Err(Refused::Feature("VHD version"));
    }
    if !sum_is_right(footer, 64) {
        return Err(damaged("the footer's checksum is wrong"));
    }
    let size = long(48)?;
    match u32_be(footer, 60) {
        Some(2) if size.max(512) > pieces.len => Err(Refused::Cut("the VHD's data")),
        Some(2) => Ok(size),
        Some(3) => growing(pieces, long(16)?, size),
        Some(4) => Err(Refused::Parent("VHD difference")),
        _ => Err(Refused::Feature("VHD kind")),
    }
}

/// Checks the second header of a growing disk.
fn growing(pieces: Pieces<'_>, at: u64, size: u64) -> Result<u64, Refused> {
    if !pieces.head.starts_with(b"conectix") {
        return Err(damaged("the copy of its footer is missing"));
    }
    let header = slice(pieces.head, at, 1024).ok_or(damaged("its second header is elsewhere"))?;
    if !header.starts_with(b"cxsparse") || !sum_is_right(header, 36) {
        return Err(damaged("its second header is invalid"));
    }
    let word = |at| u32_be(header, at).ok_or(damaged("it ends early"));
    let block = u64::from(word(32)?);
    if !block.is_power_of_two() || !(4096..=256 << 20).contains(&block) {
        return Err(damaged("blocks are 4 KiB to 256 MiB"));
    }
    let entries = u64::from(word(28)?);
    if entries < size.div_ceil(block) {
        return Err(damaged("its table is shorter than the disk"));
    }
    let table = u64_be(header, 16).ok_or(damaged("it ends early"))?;
    match table.checked_add(4 * entries) {
        Some(end) if end <= pieces.len => Ok(size),
        _ => Err(Refused::Cut("the VHD's table of blocks")),
    }
}

/// Checks the checksum of a header: the inverted sum of all bytes except the four of
/// the sum itself.
fn sum_is_right(header: &[u8], at: usize) -> bool {
    let own = at..at + 4;
    let others = header.iter().enumerate().filter(|(i, _)| !own.contains(i));
    let sum = others.fold(0_u32, |sum, (_, byte)| sum.wrapping_add(u32::from(*byte)));
    u32_be(header, at as u64) == Some(!sum)
}
