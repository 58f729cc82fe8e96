//! Detects the format of a file from its first and last bytes.

use std::fmt;

use crate::bytes::{contains, slice, u16_le, u32_le, u64_le};
use crate::{Pieces, Refused};

/// The disk formats that can be imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Raw,
    Qcow2,
    Vmdk,
    Vdi,
    /// The format of Virtual PC, Azure and Xen. QEMU calls it `vpc`.
    Vhd,
    Vhdx,
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
            Self::Vmdk => "VMDK",
            Self::Vdi => "VDI",
            Self::Vhd => "VHD",
            Self::Vhdx => "VHDX",
        })
    }
}

impl Format {
    /// The name of the format in QEMU's tools.
    pub fn qemu_driver(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
            Self::Vmdk => "vmdk",
            Self::Vdi => "vdi",
            Self::Vhd => "vpc",
            Self::Vhdx => "vhdx",
        }
    }
}

/// How much of a file [`wrapper`] and [`is_cd`] need.
pub const DETECT_BYTES: usize = 64 << 10;

/// A file that holds or names other files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wrapper {
    Tar,
    /// Xen's export, a tar archive that starts with `ova.xml`.
    Xva,
    Zip,
    Squashfs,
    Descriptor(Descriptor),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Descriptor {
    Ovf,
    Vbox,
    Vmdk,
    Vmx,
}

/// Returns the kind of archive or descriptor that a file is, or `None` for any other file.
pub fn wrapper(head: &[u8]) -> Option<Wrapper> {
    // Xen writes tar headers without the `ustar` mark.
    if head.starts_with(b"ova.xml\0") {
        return Some(Wrapper::Xva);
    }
    if is_archive(head) {
        return Some(Wrapper::Tar);
    }
    match head.first_chunk()? {
        b"PK\x03\x04" => return Some(Wrapper::Zip),
        b"hsqs" => return Some(Wrapper::Squashfs),
        _ => {}
    }
    // VMware pads descriptors with zeros. Disks have zeros much earlier than any mark.
    let text = head.split(|byte| *byte == 0).next()?;
    let marks: [(&[u8], Descriptor); 6] = [
        (b"# Disk DescriptorFile", Descriptor::Vmdk),
        (b"<Envelope", Descriptor::Ovf),
        (b":Envelope", Descriptor::Ovf),
        (b"<VirtualBox ", Descriptor::Vbox),
        (b"config.version", Descriptor::Vmx),
        (b"virtualHW.version", Descriptor::Vmx),
    ];
    let (_, kind) = marks.iter().find(|(mark, _)| contains(text, mark))?;
    Some(Wrapper::Descriptor(*kind))
}

/// Non-disk files that users often try to import: offset, magic bytes, file type and hint.
const FOREIGN: &[(u64, &[u8], &str, &str)] = &[
    (
        0,
        b"\x04\x22\x4d\x18",
        "an LZ4 file",
        "decompress it with `lz4 -d`",
    ),
    (0, b"\x89LZO", "an LZO file", "decompress it with `lzop -d`"),
    (0, b"Rar!\x1a\x07", "a RAR archive", "unpack it first"),
    (
        0,
        b"VMA\0",
        "a Proxmox backup (VMA)",
        "`vma extract FILE DIR` writes its disks",
    ),
    (
        0,
        b"version https://git-lfs",
        "a Git LFS pointer",
        "fetch the file with `git lfs pull`",
    ),
    (
        0,
        b"7z\xbc\xaf\x27\x1c",
        "a 7-Zip archive",
        "unpack it first",
    ),
    (
        0,
        b"\x7fELF",
        "a program",
        "import the disk that it belongs to",
    ),
    (
        0,
        b"<!DOCTYPE",
        "a web page",
        "check the URL: the server sent a page, not the file",
    ),
    (
        0,
        b"<html",
        "a web page",
        "check the URL: the server sent a page, not the file",
    ),
    (
        0,
        b"<?xml",
        "an XML text",
        "import the disk file that it names",
    ),
    (
        0,
        b"LUKS\xba\xbe",
        "a LUKS container",
        "decrypt it where the key is, then import the result",
    ),
    (
        0,
        b"QED\0",
        "a QED disk of old QEMU versions",
        "convert it with `qemu-img convert -f qed -O qcow2`",
    ),
    (
        0,
        b"COWD",
        "a VMDK of an ESX host before 6.5",
        "export the VM as an OVA",
    ),
    (
        0,
        b"WithoutFreeSpace",
        "a Parallels disk",
        "convert it with `qemu-img convert -f parallels -O qcow2`",
    ),
    (
        0,
        b"WithouFreSpacExt",
        "a Parallels disk",
        "convert it with `qemu-img convert -f parallels -O qcow2`",
    ),
    (
        0,
        b"<domain",
        "a libvirt domain",
        "import the disk file that it names",
    ),
    (
        0,
        b"<!doctype",
        "a web page",
        "check the URL: the server sent a page, not the file",
    ),
];

/// Offset of the ISO 9660 signature.
const CD_AT: u64 = 32_769;
const CD: &[u8] = b"CD001";

/// Whether the file is an ISO 9660 image.
pub fn is_cd(head: &[u8]) -> bool {
    slice(head, CD_AT, CD.len() as u64) == Some(CD)
}

/// The volume label of an ISO. Rejects a truncated one.
pub fn cd_label(pieces: Pieces<'_>) -> Result<String, Refused> {
    const DESCRIPTOR_BYTES: u64 = 2048;
    const PRIMARY_DESCRIPTOR: u8 = 1;
    const LABEL: std::ops::Range<usize> = 40..72;
    const BLOCK_COUNT_AT: u64 = 80;
    const BLOCK_SIZE_AT: u64 = 128;
    // A volume descriptor has one byte for its type before the signature.
    let volume =
        slice(pieces.head, CD_AT - 1, DESCRIPTOR_BYTES).ok_or(Refused::Cut("the ISO's header"))?;
    let blocks = u64::from(u32_le(volume, BLOCK_COUNT_AT).unwrap_or(0));
    let block_bytes = u64::from(u16_le(volume, BLOCK_SIZE_AT).unwrap_or(0));
    if volume[0] == PRIMARY_DESCRIPTOR && blocks * block_bytes > pieces.len {
        return Err(Refused::Cut("some of the ISO's data"));
    }
    Ok(String::from_utf8_lossy(&volume[LABEL]).into_owned())
}

/// Rejects a squashfs that is shorter than the size in its superblock.
pub fn check_squashfs(pieces: Pieces<'_>) -> Result<(), Refused> {
    const BYTES_USED_AT: u64 = 40;
    match u64_le(pieces.head, BYTES_USED_AT) {
        Some(used) if used <= pieces.len => Ok(()),
        _ => Err(Refused::Cut("some of the squashfs's data")),
    }
}

/// Whether the file is a tar archive.
pub fn is_archive(head: &[u8]) -> bool {
    const MAGIC_AT: u64 = 257;
    slice(head, MAGIC_AT, 5) == Some(b"ustar")
}

/// Detects a disk's format. A file without a known header counts as raw only if it can boot.
/// Otherwise every text file would be a disk.
pub fn detect(pieces: Pieces<'_>) -> Result<Format, Refused> {
    let head = pieces.head;
    for (at, magic, what, next) in FOREIGN {
        if slice(head, *at, magic.len() as u64) == Some(magic) {
            return Err(Refused::Foreign { what, next });
        }
    }
    if let Some(format) = claimed(pieces) {
        return Ok(format);
    }
    match crate::boot::has_boot_signature(head) {
        true => Ok(Format::Raw),
        false => Err(Refused::Unknown),
    }
}

/// The format whose magic bytes are in the file.
fn claimed(pieces: Pieces<'_>) -> Option<Format> {
    let head = pieces.head;
    let at_start: [(&[u8], Format); 4] = [
        (b"QFI\xfb", Format::Qcow2),
        (b"KDMV", Format::Vmdk),
        (b"vhdxfile", Format::Vhdx),
        (b"conectix", Format::Vhd),
    ];
    if let Some((_, format)) = at_start.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Some(*format);
    }
    // A VDI has its signature after 64 bytes of text.
    if slice(head, 0x40, 4) == Some(&[0x7f, 0x10, 0xda, 0xbe]) {
        return Some(Format::Vdi);
    }
    // A VHD of fixed size is the plain disk with a footer behind it.
    let footer = pieces.tail.len().checked_sub(512)?;
    pieces.tail[footer..]
        .starts_with(b"conectix")
        .then_some(Format::Vhd)
}

/// Checks that a raw disk does not look like another format. A guest can write any header into its
/// own disk, and the next tool that guesses the format would trust it.
pub(crate) fn raw(pieces: Pieces<'_>) -> Result<u64, Refused> {
    match claimed(pieces) {
        Some(format) => Err(Refused::NotRaw(format)),
        None if contains(
            &pieces.head[..pieces.head.len().min(64)],
            b"# Disk DescriptorFile",
        ) =>
        {
            Err(Refused::NotRaw(Format::Vmdk))
        }
        None => Ok(pieces.len),
    }
}
