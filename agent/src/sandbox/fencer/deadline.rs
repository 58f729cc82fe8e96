//! The lease deadline: 8 bytes that the agent writes and fencers read. They are milliseconds of
//! `CLOCK_BOOTTIME` in native byte order, overwritten in place. They need not survive a host crash,
//! because the value is meaningless after a reboot, and the file's name has the boot id.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::host::clock::boot_time_ms;

const PREFIX: &str = "deadline-";
/// The error number of [`check`] for an expired deadline. Only a number can be returned from a
/// child that fails before its exec.
pub const OVER: i32 = libc::ETIME;

/// The agent's end of the file.
#[derive(Debug)]
pub struct Deadline {
    path: PathBuf,
    file: File,
}

impl Deadline {
    /// Opens or creates this boot's file, and removes those of other boots.
    pub fn open(data_dir: &Path, boot_id: &str) -> io::Result<Self> {
        let name = format!("{PREFIX}{boot_id}");
        for entry in std::fs::read_dir(data_dir)? {
            let entry = entry?;
            let file_name = entry.file_name();
            let file_name = file_name.to_string_lossy();
            if file_name.starts_with(PREFIX) && file_name != name {
                std::fs::remove_file(entry.path())?;
            }
        }
        let path = data_dir.join(name);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)?;
        Ok(Self { path, file })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The last written deadline, or 0 if there is none.
    pub fn read(&self) -> u64 {
        read(&self.file).unwrap_or(0)
    }

    /// Lets leased guests run until then.
    pub fn prolong(&self, deadline_ms: u64) -> io::Result<()> {
        self.file.write_all_at(&deadline_ms.to_ne_bytes(), 0)
    }
}

/// An error once the deadline has come, or when there is none. It only reads, so it may be called
/// between fork and exec.
pub fn check(file: &File, extension_ms: u64) -> io::Result<()> {
    match boot_time_ms() < read(file)?.saturating_add(extension_ms) {
        true => Ok(()),
        false => Err(io::Error::from_raw_os_error(OVER)),
    }
}

/// Reads the deadline. An empty or short file is an error.
pub fn read(file: &File) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(u64::from_ne_bytes(bytes))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn it_is_kept_for_one_boot() {
        let dir = tempfile::tempdir().expect("dir");
        let deadline = Deadline::open(dir.path(), "one").expect("open");
        assert_eq!(deadline.read(), 0);
        deadline.prolong(u64::MAX - 1).expect("written");
        deadline.prolong(12_345).expect("written");
        let again = Deadline::open(dir.path(), "one").expect("open");
        assert_eq!(again.read(), 12_345);
        let next = Deadline::open(dir.path(), "two").expect("open");
        assert_eq!(next.read(), 0);
        let files = std::fs::read_dir(dir.path()).expect("list").count();
        assert_eq!(files, 1, "the other boot's is gone");
    }

    #[test]
    fn half_a_deadline_is_none() {
        let dir = tempfile::tempdir().expect("dir");
        let deadline = Deadline::open(dir.path(), "one").expect("open");
        std::fs::write(deadline.path(), [1; 7]).expect("write");
        assert_eq!(deadline.read(), 0);
    }
}
