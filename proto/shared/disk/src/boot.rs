//! Reads a disk's partition tables to determine how it boots.

use std::ops::Range;

use crate::Refused;
use crate::bytes::{slice, u32_le, u64_le};

/// How many bytes of the disk are needed: the boot sector, the header of a GPT, and its
/// 128 entries.
pub const BYTES: usize = 34 * SECTOR as usize;

const SECTOR: u64 = 512;
/// Type of the EFI system partition, with the bytes of its GUID in the order in which
/// they are on the disk.
const ESP: &[u8] = b"\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b";
/// Type of the partition that holds GRUB when a BIOS boots from a GPT disk.
const BIOS_BOOT: &[u8] = b"Hah!IdontNeedEFI";
const MBR_ESP: u8 = 0xef;
/// Covers a GPT disk, often with the largest possible length.
const MBR_PROTECTIVE: u8 = 0xee;
const PARTITIONS_MAX: u64 = 128;
/// A boot sector starts with this many bytes of code.
const BOOT_CODE_BYTES: u64 = 440;
const GPT_ENTRY_BYTES: u64 = 128;
const MBR_TABLE_AT: usize = 446;
const MBR_ENTRY_BYTES: usize = 16;
const MBR_ENTRIES: usize = 4;

/// The firmware that starts a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Firmware {
    Bios,
    Uefi,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    kind: Kind,
    /// The GPT type; zeros in an MBR.
    pub guid: [u8; 16],
    pub bytes: Range<u64>,
}

impl Partition {
    pub fn is_esp(&self) -> bool {
        self.kind == Kind::Esp
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Esp,
    BiosBoot,
    Other,
}

/// Returns whether the first sector ends with the two bytes that mark a boot sector.
pub(crate) fn has_boot_signature(start: &[u8]) -> bool {
    slice(start, SECTOR - 2, 2) == Some(&[0x55, 0xaa])
}

/// The firmwares that can start a disk with these first [`BYTES`], the preferred one first. A
/// BIOS boots faster, but beside an EFI partition only a BIOS boot partition proves that its
/// boot code works.
pub fn firmwares(start: &[u8]) -> Vec<Firmware> {
    let partitions = partitions(start);
    let has = |kind| partitions.iter().any(|partition| partition.kind == kind);
    let has_code =
        slice(start, 0, BOOT_CODE_BYTES).is_some_and(|code| code.iter().any(|byte| *byte != 0));
    match (has(Kind::Esp), has_boot_signature(start) && has_code) {
        (false, true) => vec![Firmware::Bios],
        (true, true) if has(Kind::BiosBoot) => vec![Firmware::Bios, Firmware::Uefi],
        (true, true) => vec![Firmware::Uefi, Firmware::Bios],
        (true, false) => vec![Firmware::Uefi],
        (false, false) => Vec::new(),
    }
}

pub fn partitions(start: &[u8]) -> Vec<Partition> {
    match slice(start, SECTOR, 8) == Some(b"EFI PART") {
        true => gpt(start),
        false => mbr(start),
    }
}

/// Refuses a disk without partitions that is shorter than the ext4 file system on it.
pub fn check_ext4_size(start: &[u8], len: u64) -> Result<(), Refused> {
    const SUPERBLOCK_AT: u64 = 1024;
    const SUPERBLOCK_BYTES: u64 = 1024;
    const BLOCK_COUNT_AT: u64 = 4;
    const LOG_BLOCK_SIZE_AT: u64 = 24;
    const MAGIC_AT: usize = 56;
    let size = || {
        let superblock = slice(start, SUPERBLOCK_AT, SUPERBLOCK_BYTES)
            .filter(|block| block[MAGIC_AT..].starts_with(&[0x53, 0xef]))?;
        // The block size is stored as a power of two of KiB.
        let block = 1024_u64.checked_shl(u32_le(superblock, LOG_BLOCK_SIZE_AT)?)?;
        block.checked_mul(u32_le(superblock, BLOCK_COUNT_AT)?.into())
    };
    match size() {
        Some(size) if size > len => Err(Refused::Cut("the end of its file system")),
        _ => Ok(()),
    }
}

/// Returns the used entries of a GPT, which start in the third sector with their type GUID.
fn gpt(start: &[u8]) -> Vec<Partition> {
    const FIRST_SECTOR_AT: u64 = 32;
    const LAST_SECTOR_AT: u64 = 40;
    let entry = |number| {
        let entry = slice(
            start,
            2 * SECTOR + GPT_ENTRY_BYTES * number,
            GPT_ENTRY_BYTES,
        )?;
        let first = u64_le(entry, FIRST_SECTOR_AT)?;
        let last = u64_le(entry, LAST_SECTOR_AT)?;
        let kind = match &entry[..16] {
            id if id.iter().all(|byte| *byte == 0) => return None,
            id if id == ESP => Kind::Esp,
            id if id == BIOS_BOOT => Kind::BiosBoot,
            _ => Kind::Other,
        };
        let bytes = first.checked_mul(SECTOR)?..last.checked_add(1)?.checked_mul(SECTOR)?;
        let guid = *entry.first_chunk()?;
        Some(Partition { kind, guid, bytes })
    };
    (0..PARTITIONS_MAX).filter_map(entry).collect()
}

/// Returns the primary partitions of an MBR.
fn mbr(start: &[u8]) -> Vec<Partition> {
    const TYPE_AT: usize = 4;
    const FIRST_SECTOR_AT: u64 = 8;
    const SECTOR_COUNT_AT: u64 = 12;
    let entry_at = |number: usize| MBR_TABLE_AT + MBR_ENTRY_BYTES * number;
    // An entry starts with its boot flag, 0 or 0x80. The boot sector of a file system has code or
    // text there.
    let is_entry = |number: usize| matches!(start[entry_at(number)], 0 | 0x80);
    if !has_boot_signature(start) || !(0..MBR_ENTRIES).all(is_entry) {
        return Vec::new();
    }
    let entry = |number: usize| {
        let entry = start.get(entry_at(number)..entry_at(number + 1))?;
        let first = u64::from(u32_le(entry, FIRST_SECTOR_AT)?);
        let sectors = u64::from(u32_le(entry, SECTOR_COUNT_AT)?);
        let kind = match entry[TYPE_AT] {
            0 | MBR_PROTECTIVE => return None,
            MBR_ESP => Kind::Esp,
            _ => Kind::Other,
        };
        let bytes = first * SECTOR..(first + sectors) * SECTOR;
        (sectors > 0).then_some(Partition {
            kind,
            guid: [0; 16],
            bytes,
        })
    };
    (0..MBR_ENTRIES).filter_map(entry).collect()
}

#[cfg(test)]
mod test {
    use super::*;

    fn disk(code: bool, gpt: &[&[u8]]) -> Vec<u8> {
        let mut start = vec![0; BYTES];
        start[510..512].copy_from_slice(&[0x55, 0xaa]);
        start[0] = u8::from(code);
        if !gpt.is_empty() {
            start[512..520].copy_from_slice(b"EFI PART");
        }
        for (number, id) in gpt.iter().enumerate() {
            let at = 1024 + 128 * number;
            start[at..at + 16].copy_from_slice(id);
            start[at + 32] = 8;
            start[at + 40] = 9;
        }
        start
    }

    #[test]
    fn the_partitions_determine_the_firmware() {
        let other = [7; 16];
        for (disk, firmware) in [
            (disk(true, &[]), Some(Firmware::Bios)),
            (disk(false, &[]), None),
            (disk(true, &[&other]), Some(Firmware::Bios)),
            (disk(true, &[&other, ESP, BIOS_BOOT]), Some(Firmware::Bios)),
            (disk(false, &[&other, ESP]), Some(Firmware::Uefi)),
            (disk(true, &[ESP]), Some(Firmware::Uefi)),
            (vec![0; BYTES], None),
            (vec![], None),
        ] {
            assert_eq!(firmwares(&disk).first().copied(), firmware);
        }
    }

    #[test]
    fn partitions_are_found() {
        assert_eq!(partitions(&disk(false, &[ESP]))[0].bytes, 4096..5120);
        let mut start = disk(true, &[]);
        start[446 + 4] = 0x83;
        start[446 + 9] = 8;
        start[446 + 12] = 2;
        let only = 2048 * 512..2050 * 512;
        assert_eq!(partitions(&start)[0].bytes, only);
    }
}
