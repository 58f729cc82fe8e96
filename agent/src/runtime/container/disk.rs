//! Creates container disks and attaches them to loop devices. A disk is an ext4 file of fixed size,
//! so a full disk affects only its own container.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use nube_os::durable;

use crate::host::copy::copy;
use crate::host::{direct_io, settled, sparse};

pub const MAKER: &str = "/sbin/mkfs.ext4";
pub const LOOPS: &str = "/dev/loop-control";

const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
const LOOP_GET_STATUS64: libc::Ioctl = 0x4c05;
const READ_ONLY: u32 = 1;
/// Detach the file when the last user of the device is gone.
const AUTOCLEAR: u32 = 4;
/// Writes bypass the host's page cache. That cache counts towards the container's memory, so
/// a container whose memory is full of unwritten data could not write it back, and the kernel
/// would kill its processes. The kernel ignores the flag where the file does not allow it.
const DIRECT_IO: u32 = 16;
/// With direct I/O the kernel may otherwise choose sectors larger than the file system's blocks.
const SECTOR_BYTES: u32 = 512;
/// Number of sizes for which a blank disk is cached: those of the instance types, and some others.
const BLANKS_MAX: usize = 16;
/// Another process may take a free device first, and a host has a few hundred instances.
const TRIES: usize = 64;
/// How long the kernel may take to write back the disk of a killed container.
const RELEASE_DEADLINE: Duration = Duration::from_secs(20);

/// `struct loop_info64`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Info {
    device: u64,
    inode: u64,
    rdevice: u64,
    offset: u64,
    size_limit: u64,
    number: u32,
    encrypt_type: u32,
    encrypt_key_size: u32,
    flags: u32,
    names: [u8; 160],
    init: [u64; 2],
}

/// `struct loop_config`.
#[repr(C)]
struct Configuration {
    file: u32,
    block_size: u32,
    info: Info,
    reserved: [u64; 8],
}

const ZEROED_INFO: Info = Info {
    device: 0,
    inode: 0,
    rdevice: 0,
    offset: 0,
    size_limit: 0,
    number: 0,
    encrypt_type: 0,
    encrypt_key_size: 0,
    flags: 0,
    names: [0; 160],
    init: [0; 2],
};

/// Creates the disk unless it exists. A crash leaves a complete disk or none. Copying a cached
/// blank disk takes a tenth of the time of formatting. The copies share a UUID, which nothing uses.
pub fn ensure(path: &Path, mib: u64, blanks: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let blank = blank(blanks, mib)?;
    durable::write_with(path, 0o600, |file| match &blank {
        Some(blank) => copy(blank, file, || false),
        None => make(file, mib),
    })
}

/// Like [`ensure`], with the contents of an image's layer.
pub fn ensure_from(path: &Path, mib: u64, layer: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let mut layer = io::BufReader::new(File::open(layer)?);
    durable::write_with(path, 0o600, |file| {
        sparse::unpack(&mut layer, file, mib << 20, &|| false)
    })
}

static MAKING: Mutex<()> = Mutex::new(());

/// The cached blank disk of this size. `None` if it is missing and the cache is full.
fn blank(directory: &Path, mib: u64) -> io::Result<Option<File>> {
    // Several guests may want the first one at once.
    let _turn = MAKING.lock().unwrap_or_else(PoisonError::into_inner);
    let path = directory.join(format!("{mib}.ext4"));
    if !path.exists() {
        std::fs::create_dir_all(directory)?;
        if std::fs::read_dir(directory)?.count() >= BLANKS_MAX {
            return Ok(None);
        }
        durable::write_with(&path, 0o600, |file| make(file, mib))?;
    }
    File::open(path).map(Some)
}

fn make(file: &File, mib: u64) -> io::Result<()> {
    file.set_len(mib << 20)?;
    format(file, &[])
}

/// Creates an empty file system that fills the file.
pub fn format(file: &File, more: &[&str]) -> io::Result<()> {
    let output = Command::new(MAKER)
        .args(["-q", "-F", "-m", "0"])
        // A new file reads as zeros, so nothing has to be zeroed.
        .args(["-E", "assume_storage_prezeroed=1,nodiscard"])
        .args(more)
        .arg("/proc/self/fd/0")
        .stdin(file.try_clone()?)
        .output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(io::Error::other(format!("mkfs.ext4: {stderr}")))
}

/// Attaches a file to a loop device. The returned path can be mounted while the returned file is
/// open. Read-only users of an image share one device, and thus its page cache.
///
/// The caller must open the file again for each call. A device that was given this same descriptor
/// is not detected, and the disk would be mounted twice.
///
/// A writable file first waits until no other device has it.
pub fn attach(file: BorrowedFd<'_>, is_read_only: bool) -> io::Result<(File, String)> {
    // A device keeps its file open, so a file that is open only once needs no scan of the devices.
    let is_unused = settled::is_open_once(file).unwrap_or(false);
    if !is_unused && let Some(shared) = wait_for(file, is_read_only)? {
        return Ok((shared.device, shared.path));
    }
    let control = File::options().read(true).write(true).open(LOOPS)?;
    for _ in 0..TRIES {
        // SAFETY: takes no argument.
        let number = unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) };
        if number < 0 {
            return Err(io::Error::last_os_error());
        }
        let path = format!("/dev/loop{number}");
        let device = File::options()
            .read(true)
            .write(!is_read_only)
            .open(&path)?;
        let flags = match is_read_only {
            true => AUTOCLEAR | READ_ONLY,
            false if direct_io::is_safe(file)? => AUTOCLEAR | DIRECT_IO,
            false => AUTOCLEAR,
        };
        let configuration = Configuration {
            file: file.as_raw_fd().cast_unsigned(),
            block_size: SECTOR_BYTES,
            info: Info {
                flags,
                ..ZEROED_INFO
            },
            reserved: [0; 8],
        };
        // SAFETY: reads one `struct loop_config`, which outlives the call.
        let code =
            unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, &raw const configuration) };
        // `EBUSY` means that another process has taken the device since it was reported free.
        match io::Error::last_os_error() {
            _ if code >= 0 => return Ok((device, path)),
            error if error.raw_os_error() == Some(libc::EBUSY) => {}
            error => return Err(error),
        }
    }
    Err(io::Error::other("cannot allocate a loop device"))
}

/// Waits until no device has this file any more.
pub fn wait_until_free(file: &File) -> io::Result<()> {
    wait_for(file.as_fd(), false).map(drop)
}

/// Waits until no device has this file, or one that can be shared.
fn wait_for(file: BorrowedFd<'_>, may_share: bool) -> io::Result<Option<Attached>> {
    let deadline = Instant::now() + RELEASE_DEADLINE;
    while let Some(attachment) = attached(file)? {
        if may_share && attachment.flags & READ_ONLY != 0 {
            return Ok(Some(attachment));
        }
        if Instant::now() > deadline {
            return Err(io::Error::other("the disk is still mounted elsewhere"));
        }
        drop(attachment);
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(None)
}

/// A loop device that has a file.
pub struct Attached {
    /// Keeps the file attached while it is open.
    pub device: File,
    pub path: String,
    flags: u32,
}

/// The device that has this file already.
pub fn attached(file: BorrowedFd<'_>) -> io::Result<Option<Attached>> {
    let wanted = File::from(file.try_clone_to_owned()?).metadata()?;
    for number in loop_numbers()? {
        let path = format!("/dev/loop{number}");
        let device = match File::open(&path) {
            Err(error) if is_unused(&error) => continue,
            device => device?,
        };
        let mut info = ZEROED_INFO;
        // SAFETY: writes one `struct loop_info64`, which outlives the call.
        let code =
            unsafe { libc::ioctl(device.as_fd().as_raw_fd(), LOOP_GET_STATUS64, &raw mut info) };
        if code < 0 {
            match io::Error::last_os_error() {
                error if is_unused(&error) => continue,
                error => return Err(error),
            }
        }
        if (info.device, info.inode) == (wanted.dev(), wanted.ino()) {
            let flags = info.flags;
            return Ok(Some(Attached {
                device,
                path,
                flags,
            }));
        }
    }
    Ok(None)
}

/// Whether the error means that a loop device is gone or has no file. After any other error its
/// file is unknown, and attaching the disk again could mount one file system twice.
fn is_unused(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENOENT | libc::ENXIO | libc::ENODEV)
    )
}

/// Returns the numbers of the host's loop devices. The lowest come first, because an image gets
/// its device before its containers do.
fn loop_numbers() -> io::Result<BTreeSet<u32>> {
    let mut numbers = BTreeSet::new();
    for entry in std::fs::read_dir("/sys/block")? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("loop"));
        numbers.extend(number.and_then(|number| number.parse::<u32>().ok()));
    }
    Ok(numbers)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_kernel_s_structures_have_their_sizes() {
        assert_eq!(size_of::<Info>(), 232);
        assert_eq!(size_of::<Configuration>(), 304);
    }

    #[test]
    fn a_disk_is_made_once_and_is_sparse() {
        let dir = tempfile::tempdir().expect("directory");
        let blanks = dir.path().join("blanks");
        for name in ["first", "second"] {
            let path = dir.path().join(name);
            ensure(&path, 1024, &blanks).expect("made");
            let made = std::fs::metadata(&path).expect("there");
            assert_eq!(made.len(), 1 << 30);
            assert!(made.blocks() * 512 < 16 << 20, "{}", made.blocks());
            ensure(&path, 2048, &blanks).expect("kept");
            assert_eq!(std::fs::metadata(&path).expect("there").len(), 1 << 30);
            let mut check = Command::new("/sbin/e2fsck");
            let check = check.args(["-f", "-n"]).arg(&path).output();
            assert!(check.expect("runs").status.success(), "{name} is damaged");
        }
        assert_eq!(std::fs::read_dir(blanks).expect("there").count(), 1);
    }

    #[test]
    #[ignore = "tests/run"]
    fn a_file_that_only_a_device_has_open_gets_no_second_one() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let path = tempfile::NamedTempFile::new()
            .expect("file")
            .into_temp_path();
        std::fs::write(&path, [0; 4096]).expect("written");
        let open = || File::open(&path).expect("there");
        let (_held, first) = attach(open().as_fd(), true).expect("attached");
        let (_, second) = attach(open().as_fd(), true).expect("shared");
        assert_eq!(first, second);
    }
}
