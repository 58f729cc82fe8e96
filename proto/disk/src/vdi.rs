//! Inspects VDI, VirtualBox's format.

use crate::bytes::{slice, u32_le, u64_le};
use crate::{Format, Pieces, Refused};

const SIGNATURE: u32 = 0xbeda_107f;

fn damaged(problem: &'static str) -> Refused {
    Refused::Damaged {
        format: Format::Vdi,
        what: problem,
    }
}

pub(crate) fn inspect(pieces: Pieces<'_>) -> Result<u64, Refused> {
    let head = pieces.head;
    if u32_le(head, 0x40) != Some(SIGNATURE) {
        return Err(Refused::Other(Format::Vdi));
    }
    let word = |at| u32_le(head, at).ok_or(damaged("it ends early"));
    if word(0x44)? != 0x0001_0001 {
        return Err(Refused::Feature("VDI version"));
    }
    let parent = slice(head, 0x1b8, 16).ok_or(damaged("it ends early"))?;
    match word(0x4c)? {
        1 | 2 if parent.iter().all(|byte| *byte == 0) => {}
        1..=4 => return Err(Refused::Parent("VDI difference or parent")),
        _ => return Err(Refused::Feature("VDI kind")),
    }
    if word(0x168)? != 512 {
        return Err(damaged("sectors have 512 bytes"));
    }
    let block = u64::from(word(0x178)?);
    if block != 1 << 20 {
        return Err(damaged("blocks have 1 MiB"));
    }
    let size = u64_le(head, 0x170).ok_or(damaged("it ends early"))?;
    let blocks = u64::from(word(0x180)?);
    let allocated = u64::from(word(0x184)?);
    if blocks < size.div_ceil(block) || allocated > blocks {
        return Err(damaged("its number of blocks does not fit the disk"));
    }
    let map_end = u64::from(word(0x154)?) + 4 * blocks;
    let data = u64::from(word(0x158)?);
    if map_end > pieces.len || data > pieces.len {
        return Err(Refused::Cut("the VDI's table of blocks"));
    }
    if data + allocated * block > pieces.len {
        return Err(Refused::Cut("the VDI's data"));
    }
    Ok(size)
}
