//! VMDK, VMware's format: one sparse or compressed file, or a descriptor with extents.
//!
//! A single file contains a descriptor too. It can name a parent disk and, if the header
//! gives no size, data in other files. QEMU opens both by their paths.

use crate::bytes::{contains, slice, u16_le, u32_le, u64_le};
use crate::{Format, Pieces, Refused};

const SECTOR: u64 = 512;
/// QEMU reads the descriptor here, regardless of the header.
const DESCRIPTION_AT: u64 = SECTOR;
const DESCRIPTION_BYTES_MAX: u64 = 20 * SECTOR;
/// Means that the table's position is in a second header at the end of the file.
pub(crate) const AT_END: u64 = u64::MAX;
/// Distance of that header from the end of the file: a marker, the header, and the end
/// marker.
const FOOTER_BYTES: usize = 3 * SECTOR as usize;
/// The descriptor must start within this many sectors of the beginning.
const DESCRIPTOR_SECTOR_MAX: u64 = 64;

/// The offsets of the header's fields. Sizes and positions in them count sectors.
const VERSION_AT: u64 = 4;
pub(crate) const FLAGS_AT: u64 = 8;
const CAPACITY_AT: u64 = 12;
pub(crate) const GRAIN_SIZE_AT: u64 = 20;
const DESCRIPTOR_OFFSET_AT: u64 = 28;
pub(crate) const TABLE_ENTRIES_AT: u64 = 44;
pub(crate) const DIRECTORY_OFFSET_AT: u64 = 56;
pub(crate) const COMPRESSION_AT: u64 = 77;

fn damaged(problem: &'static str) -> Refused {
    Refused::Damaged {
        format: Format::Vmdk,
        what: problem,
    }
}

/// Checks the headers and the embedded descriptor, and returns the size of the disk in bytes.
pub(crate) fn inspect(pieces: Pieces<'_>) -> Result<u64, Refused> {
    let sectors = header(pieces.head)?;
    check_descriptors(pieces.head)?;
    if u64_le(pieces.head, DIRECTORY_OFFSET_AT) == Some(AT_END) {
        let start = pieces.tail.len().checked_sub(FOOTER_BYTES);
        let footer = start.and_then(|start| pieces.tail.get(start + SECTOR as usize..));
        let footer = footer.ok_or(Refused::Cut("the VMDK's last header"))?;
        match header(footer) {
            Ok(last) if last == sectors => {}
            Ok(_) => return Err(damaged("its two headers differ in size")),
            // An interrupted download lacks this header.
            Err(Refused::Other(_)) => return Err(Refused::Cut("the VMDK's last header")),
            Err(refused) => return Err(refused),
        }
    }
    sectors
        .checked_mul(SECTOR)
        .ok_or(damaged("its disk is impossibly large"))
}

/// Checks one header and returns the disk's size in sectors.
pub(crate) fn header(bytes: &[u8]) -> Result<u64, Refused> {
    if !bytes.starts_with(b"KDMV") {
        return Err(Refused::Other(Format::Vmdk));
    }
    let read_u64 = |at| u64_le(bytes, at).ok_or(damaged("it ends early"));
    let read_u32 = |at| u32_le(bytes, at).ok_or(damaged("it ends early"));
    if !(1..=3).contains(&read_u32(VERSION_AT)?) {
        return Err(Refused::Feature("VMDK version"));
    }
    let sectors = read_u64(CAPACITY_AT)?;
    if sectors == 0 {
        return Err(Refused::DataElsewhere("VMDK without a size of its own"));
    }
    let grain = read_u64(GRAIN_SIZE_AT)?;
    if !grain.is_power_of_two() || !(8..=1 << 16).contains(&grain) {
        return Err(damaged("grains are 4 KiB to 32 MiB"));
    }
    if !(1..=512).contains(&read_u32(TABLE_ENTRIES_AT)?) {
        return Err(damaged("its tables have 1 to 512 entries"));
    }
    // Zero means no compression, and one means deflate.
    if u16_le(bytes, COMPRESSION_AT).ok_or(damaged("it ends early"))? > 1 {
        return Err(Refused::Feature("VMDK compression"));
    }
    Ok(sectors)
}

/// Checks both descriptor locations: the one in the header, and the one that QEMU reads.
fn check_descriptors(head: &[u8]) -> Result<(), Refused> {
    let descriptor_sector = u64_le(head, DESCRIPTOR_OFFSET_AT).unwrap_or_default();
    if descriptor_sector > DESCRIPTOR_SECTOR_MAX {
        return Err(damaged("its description is not at the beginning"));
    }
    for at in [DESCRIPTION_AT, descriptor_sector * SECTOR] {
        let rest = (head.len() as u64).saturating_sub(at);
        let Some(text) = slice(head, at, rest.min(DESCRIPTION_BYTES_MAX)) else {
            continue;
        };
        if contains(text, b"parentFileNameHint") {
            return Err(Refused::Parent("VMDK parent"));
        }
        let text = String::from_utf8_lossy(text.split(|byte| *byte == 0).next().unwrap_or(text));
        for line in text.lines() {
            check_descriptor_line(line.trim())?;
        }
    }
    match descriptor_sector {
        0 => Err(Refused::Foreign {
            what: "one extent of a split VMDK",
            next: "import the small .vmdk file that lists the extents, or their folder",
        }),
        _ => Ok(()),
    }
}

/// Where a descriptor keeps a range of the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extent {
    Flat { file: String, at: u64 },
    Sparse { file: String },
    Zero,
}

/// The extents of a separate descriptor, with their lengths in bytes. The names are untrusted.
pub fn extents(text: &[u8]) -> Result<Vec<(u64, Extent)>, Refused> {
    let text = String::from_utf8_lossy(text);
    let mut extents = Vec::new();
    for line in text.lines().map(str::trim) {
        refuse_parent(line)?;
        if let Some(("RW" | "RDONLY" | "NOACCESS", rest)) = line.split_once([' ', '\t']) {
            extents.push(extent(rest)?);
        }
    }
    match extents.is_empty() {
        true => Err(damaged("its descriptor lists no extent")),
        false => Ok(extents),
    }
}

/// Parses `SECTORS KIND "FILE" OFFSET` into the extent's length in bytes and its location.
fn extent(line: &str) -> Result<(u64, Extent), Refused> {
    let sectors_to_bytes = |sectors: &str| {
        let bytes = sectors
            .parse::<u64>()
            .ok()
            .and_then(|sectors| sectors.checked_mul(SECTOR));
        bytes.ok_or(damaged("an extent has no valid size or offset"))
    };
    let mut parts = line.split('"');
    let mut words = parts.next().unwrap_or_default().split_whitespace();
    let len = sectors_to_bytes(words.next().unwrap_or_default())?;
    let file = parts.next().unwrap_or_default().to_owned();
    let extent = match words.next() {
        Some("FLAT" | "VMFS") => {
            let offset = parts.next().and_then(|rest| rest.split_whitespace().next());
            let at = offset.map_or(Ok(0), sectors_to_bytes)?;
            Extent::Flat { file, at }
        }
        Some("SPARSE") => Extent::Sparse { file },
        Some("ZERO") => Extent::Zero,
        _ => return Err(Refused::Feature("VMDK extent type")),
    };
    Ok((len, extent))
}

/// Refuses a descriptor line that names a parent disk. The parent ID `ffffffff` means none.
fn refuse_parent(line: &str) -> Result<(), Refused> {
    match line
        .split_once('=')
        .map(|(key, value)| (key.trim(), value.trim()))
    {
        Some(("parentFileNameHint", _)) => Err(Refused::Parent("VMDK parent")),
        Some(("parentCID", parent)) if !parent.eq_ignore_ascii_case("ffffffff") => {
            Err(Refused::Parent("VMDK parent number"))
        }
        _ => Ok(()),
    }
}

/// Refuses a line of an embedded descriptor that refers to data outside the file.
fn check_descriptor_line(line: &str) -> Result<(), Refused> {
    refuse_parent(line)?;
    if let Some(kind) = line.strip_prefix("createType=") {
        let kind = kind.trim().trim_matches('"');
        if !matches!(kind, "monolithicSparse" | "streamOptimized") {
            return Err(Refused::DataElsewhere("VMDK in several files"));
        }
    }
    // A line such as `RW 2048 FLAT "other.vmdk" 0` has access, sectors, kind and file
    // name.
    let mut words = line.split_whitespace();
    let access = words.next().unwrap_or_default();
    let kind = words.nth(1).unwrap_or_default();
    if matches!(access, "RW" | "RDONLY" | "NOACCESS") && kind != "SPARSE" {
        return Err(Refused::DataElsewhere("VMDK with a flat extent"));
    }
    Ok(())
}
