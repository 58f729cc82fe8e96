//! Writes a deleted file again, from the process or the loop device that still has it open. Linux
//! cannot give a deleted file a name, so its data must be copied.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::copy::copy;
use super::{name_unnamed, unnamed_file};

/// The kernel appends this to the path of an open file that has been deleted.
const DELETED: &str = " (deleted)";
/// How long the kernel may take to write back and unmount the disk of a container that has ended.
const UNMOUNT_DEADLINE: Duration = Duration::from_secs(120);
const PIECE_BYTES: u64 = 64 << 10;

/// Keeps the data of a deleted file alive after its last user has ended.
#[derive(Debug)]
pub struct DeletedFile {
    pub path: PathBuf,
    /// The file itself, or a loop device that has it.
    data: File,
}

impl DeletedFile {
    /// Finds what was at `path` among the open files of `pids`, or behind a loop device.
    pub fn open(path: &Path, pids: &[u32]) -> io::Result<Option<Self>> {
        let handle = match find_loop_device(path)? {
            Some(device) => Some(device),
            None => find_descriptor(path, pids)?,
        };
        let Some(handle) = handle else {
            return Ok(None);
        };
        Ok(Some(Self {
            path: path.to_owned(),
            data: File::open(handle)?,
        }))
    }

    /// Copies the data to its old path, which must still be free. Its users must have ended.
    pub fn write_back(&self) -> io::Result<()> {
        let directory = self.path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        let new_file = unnamed_file(directory)?;
        if self.data.metadata()?.file_type().is_block_device() {
            await_unmount(&self.data)?;
            copy_device(&self.data, &new_file)?;
        } else {
            copy(&self.data, &new_file, || false)?;
        }
        name_unnamed(&new_file, &self.path)
    }
}

/// Returns whether the kernel's name of an open file means the deleted file `path`. Only the last
/// two components count, because the file may have been opened in another mount namespace.
fn was_at(kernel_name: &str, path: &Path) -> bool {
    let last_two = |path: &Path| Vec::from_iter(path.iter().rev().take(2).map(ToOwned::to_owned));
    let former = kernel_name.strip_suffix(DELETED).map(Path::new);
    former.is_some_and(|former| last_two(former) == last_two(path))
}

/// Processes, descriptors and loop devices may vanish during a search.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
        result => result.map(Some),
    }
}

fn find_loop_device(path: &Path) -> io::Result<Option<PathBuf>> {
    for device in fs::read_dir("/sys/block")? {
        let device = device?;
        let backing = if_present(fs::read(device.path().join("loop/backing_file")))?;
        if backing.is_some_and(|name| was_at(String::from_utf8_lossy(&name).trim_end(), path)) {
            return Ok(Some(Path::new("/dev").join(device.file_name())));
        }
    }
    Ok(None)
}

fn find_descriptor(path: &Path, pids: &[u32]) -> io::Result<Option<PathBuf>> {
    for pid in pids {
        let descriptors = if_present(fs::read_dir(format!("/proc/{pid}/fd")))?;
        for descriptor in descriptors.into_iter().flatten() {
            let descriptor = descriptor?.path();
            let target = if_present(fs::read_link(&descriptor))?;
            // Opening anything else, such as a FIFO, could block.
            if target.is_some_and(|target| was_at(&target.to_string_lossy(), path))
                && descriptor.is_file()
            {
                return Ok(Some(descriptor));
            }
        }
    }
    Ok(None)
}

/// Waits until a device is not mounted. After the deadline, the data is taken as a power cut would
/// leave it.
fn await_unmount(device: &File) -> io::Result<()> {
    let own_descriptor = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(device));
    let mut exclusive = File::options();
    exclusive.read(true).custom_flags(libc::O_EXCL);
    let deadline = Instant::now() + UNMOUNT_DEADLINE;
    while Instant::now() < deadline {
        match exclusive.open(&own_descriptor) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                std::thread::sleep(Duration::from_millis(20));
            }
            opened => return opened.map(drop),
        }
    }
    Ok(())
}

/// Copies a block device to an empty file, with holes for its zeros.
fn copy_device(mut device: &File, target: &File) -> io::Result<()> {
    let length = device.seek(SeekFrom::End(0))?;
    target.set_len(length)?;
    device.rewind()?;
    let mut piece = Vec::new();
    let mut offset = 0;
    while offset < length {
        piece.clear();
        if device.take(PIECE_BYTES).read_to_end(&mut piece)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if piece.iter().any(|byte| *byte != 0) {
            target.write_all_at(&piece, offset)?;
        }
        offset += piece.len() as u64;
    }
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_deleted_file_gets_its_last_data_and_replaces_no_newer_file() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("disk.raw");
        let pids = [std::process::id()];
        let user = File::create(&path)?;
        assert!(DeletedFile::open(&path, &pids)?.is_none());

        fs::remove_file(&path)?;
        let sibling = directory.path().join("other.raw");
        assert!(DeletedFile::open(&sibling, &pids)?.is_none());
        let deleted = DeletedFile::open(&path, &pids)?.expect("this process has it open");
        user.write_all_at(b"last write", 0)?;
        drop(user);
        deleted.write_back()?;
        assert_eq!(fs::read(&path)?, b"last write");

        fs::write(&path, "restored")?;
        let error = deleted.write_back().expect_err("the path is taken");
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path)?, b"restored");
        Ok(())
    }
}
