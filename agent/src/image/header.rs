//! Checks the header of a disk image before it becomes a base disk. QEMU follows a qcow2's backing
//! file or external data file to any path on the host, so such an image could expose host files to
//! a guest.

use nube_disk::{Format, Refused, qcow2};

use crate::guest::DiskFormat;

/// How much of the file is inspected. The qcow2 v3 header and its extensions lie within the first
/// cluster, which is 64 KiB by default.
pub const BYTES_MAX: usize = 64 * 1024;
/// A larger disk is a mistake or an attack on the host's memory.
const VIRTUAL_BYTES_MAX: u64 = 64 << 40;

/// Checks the first [`BYTES_MAX`] bytes (fewer when the file is smaller).
pub fn inspect(format: DiskFormat, head: &[u8]) -> Result<(), Refused> {
    match format {
        DiskFormat::Raw if qcow2::is_qcow2(head) => Err(Refused::NotRaw(Format::Qcow2)),
        DiskFormat::Raw => Ok(()),
        // Only the magic number is checked here; the archive is unpacked in isolation.
        DiskFormat::Rootfs if nube_disk::format::is_archive(head) => Ok(()),
        DiskFormat::Rootfs => Err(Refused::Archive("it is not a tar archive")),
        DiskFormat::Cd if nube_disk::format::is_cd(head) => Ok(()),
        DiskFormat::Cd => Err(Refused::Unknown),
        DiskFormat::Qcow2 => match qcow2::inspect(head)? {
            bytes if bytes > VIRTUAL_BYTES_MAX => Err(Refused::TooLarge {
                bytes,
                bytes_max: VIRTUAL_BYTES_MAX,
            }),
            _ => Ok(()),
        },
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_declared_format_must_be_true() {
        let qcow2 = b"QFI\xfb\0\0\0\x03";
        assert_eq!(inspect(DiskFormat::Raw, b"\xeb\x63\x90"), Ok(()));
        assert_eq!(inspect(DiskFormat::Raw, b""), Ok(()));
        let raw = inspect(DiskFormat::Raw, qcow2);
        assert_eq!(raw, Err(Refused::NotRaw(Format::Qcow2)));
        let other = inspect(DiskFormat::Qcow2, b"conectix");
        assert_eq!(other, Err(Refused::Other(Format::Qcow2)));
    }
}
