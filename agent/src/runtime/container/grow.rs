//! Grows a container's disk, either online or before it starts.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Output};

use super::disk;

const CHECKER: &str = "/sbin/e2fsck";
const RESIZER: &str = "/sbin/resize2fs";
/// ext4 leaves out a last block group that is too small for its own metadata.
const LEFT_OUT_BYTES: u64 = 4 << 20;

/// The position and size of ext4's superblock.
const SUPERBLOCK_AT: u64 = 1024;
const SUPERBLOCK_BYTES: usize = 1024;
/// The offsets of fields in the superblock.
const BLOCKS_COUNT_LOW_AT: usize = 0x04;
const LOG_BLOCK_SIZE_AT: usize = 0x18;
const FEATURE_INCOMPAT_AT: usize = 0x60;
const BLOCKS_COUNT_HIGH_AT: usize = 0x150;
const FEATURE_64BIT: u32 = 0x80;
/// A block has 2^(10 + `s_log_block_size`) bytes, from 1 KiB to 64 KiB.
const BLOCK_SHIFT_MIN: u32 = 10;
const LOG_BLOCK_SIZE_MAX: u32 = 6;

const LOOP_SET_CAPACITY: libc::Ioctl = 0x4c07;
const EXT4_RESIZE: libc::Ioctl = 0x4008_6610;

/// Grows the disk while it is mounted at this directory. That needs `CAP_SYS_RESOURCE`; without it,
/// the disk grows at the next start.
pub fn running(path: &Path, mounted: &File, mib: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    lengthen(&file, mib)?;
    let attached = disk::attached(file.as_fd())?;
    let attached = attached.ok_or_else(|| io::Error::other("the disk is not mounted"))?;
    // SAFETY: the ioctl ignores its argument.
    check(unsafe { libc::ioctl(attached.device.as_raw_fd(), LOOP_SET_CAPACITY, 0) })?;
    let block_bytes = rustix::fs::fstatfs(mounted)?.f_bsize.cast_unsigned();
    let blocks = (mib << 20) / block_bytes;
    // SAFETY: reads one number, which outlives the call.
    check(unsafe { libc::ioctl(mounted.as_raw_fd(), EXT4_RESIZE, &raw const blocks) })
}

/// Enlarges the disk of a container that does not run, unless it is large enough.
pub fn resting(path: &Path, mib: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    if !is_smaller(&file, mib)? {
        return Ok(());
    }
    disk::wait_until_free(&file)?;
    lengthen(&file, mib)?;
    // resize2fs requires a check first. Exit code 1 means that e2fsck repaired something.
    let checked = run_tool(CHECKER, &["-f", "-p"], &file)?;
    if !matches!(checked.status.code(), Some(0 | 1)) {
        return Err(tool_error(CHECKER, &checked));
    }
    let resized = run_tool(RESIZER, &[], &file)?;
    match resized.status.success() {
        true => file.sync_all(),
        false => Err(tool_error(RESIZER, &resized)),
    }
}

/// Whether the file system in this file can grow to this size.
pub fn is_smaller(file: &File, mib: u64) -> io::Result<bool> {
    Ok(file_system_bytes(file)? + LEFT_OUT_BYTES < mib << 20)
}

fn check(code: libc::c_int) -> io::Result<()> {
    match code {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

fn lengthen(file: &File, mib: u64) -> io::Result<()> {
    match file.metadata()?.len() < mib << 20 {
        true => file.set_len(mib << 20),
        false => Ok(()),
    }
}

/// Runs a file system tool on the file, which it gets as its standard input.
fn run_tool(program: &str, options: &[&str], file: &File) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.args(options).arg("/proc/self/fd/0");
    command.env_clear().stdin(file.try_clone()?).output()
}

fn tool_error(program: &str, output: &Output) -> io::Error {
    let printed = [&output.stderr[..], &output.stdout].concat();
    let printed = String::from_utf8_lossy(&printed);
    io::Error::other(format!("{program}: {}", printed.trim()))
}

/// Reads the file system's size from its superblock.
fn file_system_bytes(file: &File) -> io::Result<u64> {
    let mut superblock = [0; SUPERBLOCK_BYTES];
    file.read_exact_at(&mut superblock, SUPERBLOCK_AT)?;
    let field = |offset: usize| u32::from_le_bytes(std::array::from_fn(|i| superblock[offset + i]));
    // Only file systems with the `64bit` feature use the upper half of the count.
    let is_64bit = field(FEATURE_INCOMPAT_AT) & FEATURE_64BIT != 0;
    let upper = if is_64bit {
        field(BLOCKS_COUNT_HIGH_AT)
    } else {
        0
    };
    let blocks = u64::from(upper) << 32 | u64::from(field(BLOCKS_COUNT_LOW_AT));
    let block_shift = BLOCK_SHIFT_MIN + field(LOG_BLOCK_SIZE_AT).min(LOG_BLOCK_SIZE_MAX);
    Ok(blocks << block_shift)
}

#[cfg(test)]
mod test {
    use rustix::mount::{MountFlags, mount};
    use rustix::thread::{CapabilitySet, UnshareFlags};

    use super::*;

    #[test]
    #[ignore = "tests/run"]
    fn a_disk_grows_before_a_start_and_keeps_what_it_holds() {
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path().join("disk");
        disk::ensure(&path, 1024, &directory.path().join("blanks")).expect("made");
        let bytes = || file_system_bytes(&File::open(&path).expect("there")).expect("read");
        assert_eq!(bytes(), 1 << 30);
        for (asked, has) in [(3 * 1024, 3 << 30), (2 * 1024, 3 << 30), (3073, 3 << 30)] {
            resting(&path, asked).expect("grown");
            assert_eq!(bytes(), has, "{asked} MiB");
        }
    }

    /// Mounts and enlarges it in a mount namespace that ends with this thread.
    #[test]
    #[ignore = "tests/run; needs CAP_SYS_RESOURCE"]
    fn a_disk_grows_while_it_is_mounted() {
        let rights = rustix::thread::capabilities(None)
            .expect("rights")
            .effective;
        let needed = CapabilitySet::SYS_ADMIN | CapabilitySet::SYS_RESOURCE;
        assert!(rights.contains(needed), "needs root with CAP_SYS_RESOURCE");
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path().join("disk");
        disk::ensure(&path, 1024, &directory.path().join("blanks")).expect("made");
        let grow = || -> io::Result<u64> {
            // SAFETY: this thread alone has the new namespace, and ends soon.
            unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
            crate::runtime::container::root::keep_mounts_here()?;
            let file = File::options().read(true).write(true).open(&path)?;
            let (device, from) = disk::attach(file.as_fd(), false)?;
            mount(&from, "/mnt", "ext4", MountFlags::empty(), None)?;
            drop(device);
            let mounted = File::open("/mnt")?;
            running(&path, &mounted, 3 * 1024)?;
            let size = rustix::fs::fstatvfs(&mounted)?;
            Ok(size.f_blocks * size.f_frsize)
        };
        let seen = std::thread::scope(|scope| scope.spawn(grow).join().expect("no panic"));
        let seen = seen.expect("grown");
        assert!(seen > 2900 << 20, "{seen} bytes");
    }
}
