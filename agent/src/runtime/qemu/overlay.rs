//! Creates a VM's own disk: a qcow2 overlay on the image's disk.
//!
//! Starting `qemu-img` takes 19 ms, while writing the same file takes 0.1 ms. It has one cluster
//! each for the header, the refcount table and the refcounts, followed by an empty L1 table. A test
//! verifies it with `qemu-img check`.

pub mod restored;
pub mod tables;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use nube_os::durable;

use crate::guest::DiskFormat;

const MAGIC: [u8; 4] = *b"QFI\xfb";
const CLUSTER_BITS: u32 = 16;
const CLUSTER: u64 = 1 << CLUSTER_BITS;
/// Bytes covered by one L1 entry, which points to a cluster of 8-byte entries.
const COVERED_PER_ENTRY: u64 = CLUSTER * (CLUSTER / 8);
const HEADER_BYTES: u32 = 104;
const BACKING_FORMAT: u32 = 0xe279_2aca;
/// Above this the refcounts of a fresh file do not fit one cluster.
pub const DISK_MIB_MAX: u64 = 64 << 20;
/// The only accepted bit of `incompatible_features`.
const COMPRESSION_TYPE: u64 = 1 << 3;
/// The bit of `incompatible_features` with which QEMU marks a file that it will not open again.
const CORRUPT: u64 = 1 << 1;
/// The offsets of fields in a qcow2 header.
const VERSION_AT: usize = 4;
const BACKING_FILE_OFFSET_AT: usize = 8;
const SIZE_AT: usize = 24;
const CRYPT_METHOD_AT: usize = 32;
const L1_TABLE_OFFSET_AT: usize = 40;
const INCOMPATIBLE_FEATURES_AT: usize = 72;
/// The header, the refcount table and the refcounts take one cluster each, before the L1 table.
const L1_TABLE_CLUSTER: u64 = 3;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The image's file is not qcow2, or refers to other files.
    #[error("the image's disk is not a self-contained qcow2 file")]
    BadBase,
    /// The guest would see a truncated file system.
    #[error("a disk of {disk_mib} MiB is smaller than the image's {base_mib} MiB")]
    SmallerThanBase { disk_mib: u64, base_mib: u64 },
    /// No host has such a disk.
    #[error("a disk of {0} MiB is too large")]
    TooLarge(u64),
    #[error("its file is cut off or damaged; bring back a backup with `cloudctl restore`")]
    Damaged,
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// Size of an image's disk as a guest sees it. Refuses qcow2 files that name
/// other files: they could show a guest the host's own.
pub fn base_bytes(base: &mut File, format: DiskFormat) -> Result<u64, Error> {
    if format != DiskFormat::Qcow2 {
        return Ok(base.metadata()?.len());
    }
    let mut header = [0; INCOMPATIBLE_FEATURES_AT + size_of::<u64>()];
    base.seek(SeekFrom::Start(0))?;
    base.read_exact(&mut header).map_err(|_| Error::BadBase)?;
    let u32_at = |at: usize| u32::from_be_bytes(std::array::from_fn(|i| header[at + i]));
    let u64_at = |at: usize| u64::from_be_bytes(std::array::from_fn(|i| header[at + i]));
    let version = u32_at(VERSION_AT);
    // Version 2 has no feature bits.
    let incompatible = if version == 3 {
        u64_at(INCOMPATIBLE_FEATURES_AT)
    } else {
        0
    };
    let is_qcow2 = header[..MAGIC.len()] == MAGIC && matches!(version, 2 | 3);
    let has_backing_file = u64_at(BACKING_FILE_OFFSET_AT) != 0;
    let is_encrypted = u32_at(CRYPT_METHOD_AT) != 0;
    let has_refused_features = incompatible & !COMPRESSION_TYPE != 0;
    if is_qcow2 && !has_backing_file && !is_encrypted && !has_refused_features {
        Ok(u64_at(SIZE_AT))
    } else {
        Err(Error::BadBase)
    }
}

/// Size of a guest's own disk as the guest sees it.
pub fn size_bytes(overlay: &Path) -> io::Result<u64> {
    let mut header = [0; SIZE_AT + size_of::<u64>()];
    File::open(overlay)?.read_exact(&mut header)?;
    Ok(u64::from_be_bytes(std::array::from_fn(|i| {
        header[SIZE_AT + i]
    })))
}

/// Refuses a guest's own disk that ends before its first table, or that QEMU has found corrupt.
pub fn check_header(overlay: &Path) -> Result<(), Error> {
    let mut file = File::open(overlay)?;
    let file_bytes = file.metadata()?.len();
    if file_bytes < u64::from(HEADER_BYTES) {
        return Err(Error::Damaged);
    }
    let mut header = [0; HEADER_BYTES as usize];
    file.read_exact(&mut header)?;
    let u64_at = |at: usize| u64::from_be_bytes(std::array::from_fn(|i| header[at + i]));
    let is_cut_off = file_bytes <= u64_at(L1_TABLE_OFFSET_AT);
    let is_corrupt = u64_at(INCOMPATIBLE_FEATURES_AT) & CORRUPT != 0;
    match is_cut_off || is_corrupt {
        true => Err(Error::Damaged),
        false => Ok(()),
    }
}

/// Creates the disk unless it exists. A crash leaves a complete disk or none.
pub fn ensure(overlay: &Path, disk_mib: u64, base: &Path, format: DiskFormat) -> Result<(), Error> {
    if overlay.exists() {
        return Ok(());
    }
    if disk_mib > DISK_MIB_MAX {
        return Err(Error::TooLarge(disk_mib));
    }
    let base_bytes = base_bytes(&mut File::open(base)?, format)?;
    if base_bytes > disk_mib << 20 {
        return Err(Error::SmallerThanBase {
            disk_mib,
            base_mib: base_bytes.div_ceil(1 << 20),
        });
    }
    // A CD is a separate drive, not a backing file.
    let below = (format != DiskFormat::Cd).then_some((base, format));
    durable::write_with(overlay, 0o600, |file| write(file, disk_mib << 20, below))?;
    Ok(())
}

/// Formats an empty file as a qcow2 disk without a backing file.
pub fn write_empty(file: &mut File, disk_mib: u64) -> Result<(), Error> {
    match disk_mib > DISK_MIB_MAX {
        true => Err(Error::TooLarge(disk_mib)),
        false => Ok(write(file, disk_mib << 20, None)?),
    }
}

/// Like [`write_empty`], for a disk that keeps its data in a second, raw file. Zeros are only noted
/// in this file, so the raw one stays sparse.
pub fn write_for_raw(file: &mut File, disk_mib: u64) -> Result<(), Error> {
    const EXTERNAL_DATA_FILE: u64 = 1 << 2;
    write_empty(file, disk_mib)?;
    file.seek(SeekFrom::Start(INCOMPATIBLE_FEATURES_AT as u64))?;
    Ok(file.write_all(&EXTERNAL_DATA_FILE.to_be_bytes())?)
}

/// Whether a disk of this size is as [`ensure`] created it. Any write grows the file for good.
pub fn is_untouched(overlay: &Path, disk_mib: u64) -> io::Result<bool> {
    let (_, clusters) = clusters(disk_mib << 20);
    Ok(std::fs::metadata(overlay)?.len() == clusters * CLUSTER)
}

/// The number of L1 entries, and of clusters in an empty disk's file.
fn clusters(bytes: u64) -> (u64, u64) {
    let entries = bytes.div_ceil(COVERED_PER_ENTRY);
    let l1_table_clusters = (entries * 8).div_ceil(CLUSTER).max(1);
    (entries, L1_TABLE_CLUSTER + l1_table_clusters)
}

/// Writes an empty qcow2 disk of this size. The backing file's path is only for inspection with
/// `qemu-img`. QEMU always gets the base as a descriptor.
fn write(file: &mut File, bytes: u64, base: Option<(&Path, DiskFormat)>) -> io::Result<()> {
    use std::os::unix::ffi::OsStrExt;
    let (base, format): (&[u8], &[u8]) = match base {
        None => (&[], &[]),
        Some((base, DiskFormat::Qcow2)) => (base.as_os_str().as_bytes(), b"qcow2"),
        Some((base, _)) => (base.as_os_str().as_bytes(), b"raw"),
    };
    let (entries, used_clusters) = clusters(bytes);
    // An extension has an 8-byte head and data padded to 8 bytes. An empty head ends the list.
    let extension_bytes = match base {
        [] => 8,
        _ => 8 + format.len().next_multiple_of(8) + 8,
    };
    let name_at = u64::from(HEADER_BYTES) + extension_bytes as u64;
    let name_bytes = u32::try_from(base.len())
        .ok()
        .filter(|length| *length < 1024)
        .ok_or_else(|| io::Error::other("the path of the image's disk is too long"))?;

    let mut header = Vec::with_capacity(512);
    header.extend(MAGIC);
    header.extend(3_u32.to_be_bytes()); // version
    header.extend(if base.is_empty() { 0 } else { name_at }.to_be_bytes());
    header.extend(name_bytes.to_be_bytes());
    header.extend(CLUSTER_BITS.to_be_bytes());
    header.extend(bytes.to_be_bytes());
    header.extend(0_u32.to_be_bytes()); // not encrypted
    header.extend((entries as u32).to_be_bytes());
    header.extend((L1_TABLE_CLUSTER * CLUSTER).to_be_bytes());
    header.extend(CLUSTER.to_be_bytes()); // refcount table
    header.extend(1_u32.to_be_bytes()); // of one cluster
    header.extend(0_u32.to_be_bytes()); // no snapshots
    header.extend([0; 8]); // the offset of the snapshots
    header.extend([0; 24]); // no features
    header.extend(4_u32.to_be_bytes()); // refcounts of 16 bits
    header.extend(HEADER_BYTES.to_be_bytes());
    if !base.is_empty() {
        header.extend(BACKING_FORMAT.to_be_bytes());
        header.extend((format.len() as u32).to_be_bytes());
        header.extend(format);
    }
    header.resize(name_at as usize, 0); // padding, and the end of extensions
    header.extend(base);

    file.write_all(&header)?;
    // The refcount table has one entry, which points to the refcounts in the next cluster.
    file.seek(SeekFrom::Start(CLUSTER))?;
    file.write_all(&(2 * CLUSTER).to_be_bytes())?;
    // Each cluster of the file is used once.
    file.seek(SeekFrom::Start(2 * CLUSTER))?;
    for _ in 0..used_clusters {
        file.write_all(&1_u16.to_be_bytes())?;
    }
    file.set_len(used_clusters * CLUSTER)
}

#[cfg(test)]
mod test {
    use std::process::Command;

    use super::*;

    fn raw_base(directory: &Path) -> std::path::PathBuf {
        let base = directory.join("base.raw");
        std::fs::write(&base, vec![7; 3 << 20]).expect("base");
        base
    }

    #[test]
    #[ignore = "tests/run"]
    fn qemu_finds_nothing_wrong_with_our_files() {
        let directory = tempfile::tempdir().expect("directory");
        let base = raw_base(directory.path());
        for disk_mib in [3, 64, 20 * 1024, 5 << 20] {
            let overlay = directory.path().join(format!("{disk_mib}.qcow2"));
            ensure(&overlay, disk_mib, &base, DiskFormat::Raw).expect("made");
            let check = Command::new("qemu-img")
                .args(["check", "-f", "qcow2"])
                .arg(&overlay)
                .output()
                .expect("qemu-img runs");
            let text = String::from_utf8_lossy(&check.stdout).into_owned();
            assert!(check.status.success(), "{text}");
            assert!(text.contains("No errors"), "{text}");
            let info = Command::new("qemu-img")
                .args(["info", "-f", "qcow2", "--output=json"])
                .arg(&overlay)
                .output()
                .expect("qemu-img runs");
            let info: serde_json::Value = serde_json::from_slice(&info.stdout).expect("json");
            assert_eq!(info["virtual-size"], disk_mib << 20);
            assert_eq!(info["backing-filename"], base.to_str().expect("utf-8"));
            assert_eq!(info["backing-filename-format"], "raw");
        }
    }

    #[test]
    #[ignore = "tests/run"]
    fn an_empty_disk_is_an_image_of_its_own() {
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path().join("empty.qcow2");
        let mut file = File::create_new(&path).expect("file");
        write_empty(&mut file, 20 * 1024).expect("made");
        let check = Command::new("qemu-img")
            .args(["check", "-f", "qcow2"])
            .arg(&path)
            .output()
            .expect("qemu-img runs");
        let text = String::from_utf8_lossy(&check.stdout).into_owned();
        assert!(text.contains("No errors"), "{text}");
        let head = std::fs::read(&path).expect("read");
        assert_eq!(
            crate::image::header::inspect(DiskFormat::Qcow2, &head),
            Ok(())
        );
        let mut file = File::open(&path).expect("file");
        let bytes = base_bytes(&mut file, DiskFormat::Qcow2).expect("a base");
        assert_eq!(bytes, 20 << 30);
    }

    #[test]
    #[ignore = "tests/run"]
    fn a_guest_sees_the_base_and_then_zeros() {
        let directory = tempfile::tempdir().expect("directory");
        let base = raw_base(directory.path());
        let overlay = directory.path().join("o.qcow2");
        ensure(&overlay, 5, &base, DiskFormat::Raw).expect("made");
        let flat = directory.path().join("flat.raw");
        let convert = Command::new("qemu-img")
            .args(["convert", "-f", "qcow2", "-O", "raw"])
            .arg(&overlay)
            .arg(&flat)
            .status()
            .expect("qemu-img runs");
        assert!(convert.success());
        let bytes = std::fs::read(&flat).expect("flat");
        assert!(bytes[..3 << 20].iter().all(|byte| *byte == 7));
        assert!(bytes[3 << 20..].iter().all(|byte| *byte == 0));
        assert_eq!(bytes.len(), 5 << 20);
    }

    #[test]
    fn an_existing_disk_is_kept() {
        let directory = tempfile::tempdir().expect("directory");
        let overlay = directory.path().join("o.qcow2");
        std::fs::write(&overlay, b"a guest's data").expect("written");
        let base = raw_base(directory.path());
        ensure(&overlay, 5, &base, DiskFormat::Raw).expect("kept");
        assert_eq!(std::fs::read(&overlay).expect("read"), b"a guest's data");
    }

    #[test]
    fn disks_that_cannot_be_right_are_refused() {
        let directory = tempfile::tempdir().expect("directory");
        let base = raw_base(directory.path());
        let overlay = directory.path().join("o.qcow2");
        let made = |mib, base: &Path, format| ensure(&overlay, mib, base, format);
        let small = made(2, &base, DiskFormat::Raw);
        assert!(matches!(small, Err(Error::SmallerThanBase { .. })));
        let not_qcow2 = made(8, &base, DiskFormat::Qcow2);
        assert!(matches!(not_qcow2, Err(Error::BadBase)));
        // A base that names another file is how a guest would read /etc/shadow.
        let chained = directory.path().join("chained.qcow2");
        ensure(&chained, 8, &base, DiskFormat::Raw).expect("made");
        let refused = made(8, &chained, DiskFormat::Qcow2);
        assert!(matches!(refused, Err(Error::BadBase)));
        assert!(!overlay.exists());
    }

    #[test]
    fn a_disk_that_is_cut_off_or_corrupt_names_the_restore() {
        let directory = tempfile::tempdir().expect("directory");
        let overlay = directory.path().join("o.qcow2");
        ensure(&overlay, 5, &raw_base(directory.path()), DiskFormat::Raw).expect("made");
        check_header(&overlay).expect("intact");
        let intact = std::fs::read(&overlay).expect("read");
        let mut corrupt = intact.clone();
        corrupt[INCOMPATIBLE_FEATURES_AT..][..8].copy_from_slice(&CORRUPT.to_be_bytes());
        for damaged in [&intact[..20], &intact[..100_000], &corrupt[..]] {
            std::fs::write(&overlay, damaged).expect("written");
            let error = check_header(&overlay).expect_err("damaged");
            assert!(error.to_string().contains("cloudctl restore"), "{error}");
        }
    }
}
