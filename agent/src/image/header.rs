//! Looks into the first bytes of a disk image before it may become anyone's
//! base disk. QEMU follows a backing file or an external data file of a qcow2
//! to any path on the host, so an image with such a reference could carry host
//! files into a guest.

use nube_disk::{Format, Refused, qcow2};

use crate::guest::DiskFormat;

/// As much of the file as is looked at: the header of version 3 and all header
/// extensions lie within the first cluster, and QEMU's default is 64 KiB.
pub const BYTES_MAX: usize = 64 * 1024;
/// A larger disk is a mistake or an attack on the host's memory.
const VIRTUAL_BYTES_MAX: u64 = 64 << 40;

/// Checks the first [`BYTES_MAX`] bytes (fewer when the file is smaller).
pub fn inspect(format: DiskFormat, head: &[u8]) -> Result<(), Refused> {
    match format {
        DiskFormat::Raw if qcow2::is_qcow2(head) => Err(Refused::NotRaw(Format::Qcow2)),
        DiskFormat::Raw => Ok(()),
        // What begins like another file is no archive; the rest is read in a place
        // where nothing can be lost.
        DiskFormat::Rootfs if nube_disk::format::is_archive(head) => Ok(()),
        DiskFormat::Rootfs => Err(Refused::Archive("it is no tar archive")),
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
