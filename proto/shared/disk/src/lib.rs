//! Inspects disk files before anything else opens them.
//!
//! Disk formats can name other files: a backing file, an external data file, or the
//! extents of a VMDK. QEMU's tools follow such names to any path. An untrusted file could
//! thus copy files of the converting machine into a guest, so its headers are checked here
//! before any of those tools opens it.
//!
//! ```text
//! head, tail, length ─► format::detect ─► inspect ─► size of the disk, or Refused
//! allocation tables ─► tables::check ─► truncation
//! ovf, vmx, vbox, xva ─► which file is the boot disk, and the VM's hardware
//! first sectors of the disk itself ─► boot::firmwares, architecture
//! ```
//!
//! All functions take bytes and return a verdict. They open nothing, and the size of
//! their input bounds their time and memory. [`records`] does that for a library that
//! reads archives.

pub mod architecture;
pub mod boot;
mod bytes;
pub mod checksums;
pub mod format;
pub mod machine;
pub mod ovf;
pub mod qcow2;
pub mod records;
mod refused;
pub mod sparse;
pub mod tables;
pub mod uefi;
pub mod vbox;
mod vdi;
mod vhd;
mod vhdx;
pub mod vmdk;
pub mod vmx;
pub mod xva;

pub use format::Format;
pub use refused::Refused;

/// How much of the beginning of a file is inspected. The metadata of a VHDX usually
/// begins at 2 MiB; in all other formats it comes earlier.
pub const HEAD_BYTES_MAX: usize = 4 << 20;
/// How much of the end of a file is inspected. A VHD has its footer there, and a
/// compressed VMDK its last header.
pub const TAIL_BYTES_MAX: usize = 4096;

/// The parts of a file that are inspected.
#[derive(Debug, Clone, Copy)]
pub struct Pieces<'a> {
    /// The first [`HEAD_BYTES_MAX`] bytes, or all of a shorter file.
    pub head: &'a [u8],
    /// The last [`TAIL_BYTES_MAX`] bytes, or all of a shorter file.
    pub tail: &'a [u8],
    /// Length of the whole file in bytes.
    pub len: u64,
}

/// Checks that a file is a complete disk of its format that needs no other file, and
/// returns the size of the disk as a guest sees it. Disks larger than `bytes_max` are
/// refused.
pub fn inspect(format: Format, pieces: Pieces<'_>, bytes_max: u64) -> Result<u64, Refused> {
    let size = match format {
        Format::Raw => format::raw(pieces),
        Format::Qcow2 => qcow2::inspect_file(pieces),
        Format::Vmdk => vmdk::inspect(pieces),
        Format::Vdi => vdi::inspect(pieces),
        Format::Vhd => vhd::inspect(pieces),
        Format::Vhdx => vhdx::inspect(pieces),
    }?;
    match size {
        0 => Err(Refused::EmptyDisk),
        size if size > bytes_max => Err(Refused::TooLarge {
            bytes: size,
            bytes_max,
        }),
        size => Ok(size),
    }
}
