//! A file system of any size, in a file that takes only what is written: larger than this
//! machine's disk, or small enough to be filled.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run::run;

/// Gone with this value.
#[derive(Debug)]
pub struct Scratch {
    home: tempfile::TempDir,
}

impl Scratch {
    /// Of this size, as `truncate` understands it.
    pub fn make(size: &str) -> anyhow::Result<Self> {
        let room = Self {
            home: tempfile::Builder::new().prefix("nube-room-").tempdir()?,
        };
        let file = room.home.path().join("disk");
        run(Command::new("truncate").args(["--size", size]).arg(&file))?.ok()?;
        let mut format = Command::new("mkfs.ext4");
        run(format.args(["-q", "-F", "-O", "^has_journal"]).arg(&file))?.ok()?;
        std::fs::create_dir(room.path())?;
        let mut mount = Command::new("mount");
        run(mount.args(["-o", "loop"]).arg(&file).arg(room.path()))?.ok()?;
        Ok(room)
    }

    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.home.path().join("room")
    }

    /// Bytes that are free.
    pub fn free_bytes(&self) -> anyhow::Result<u64> {
        let seen = rustix::fs::statvfs(self.path())?;
        Ok(seen.f_bavail * seen.f_frsize)
    }

    /// Takes all but so many bytes, until the file is removed.
    pub fn fill(&self, left_bytes: u64) -> anyhow::Result<PathBuf> {
        let path = self.path().join("filler");
        let file = File::create(&path)?;
        let bytes = self.free_bytes()?.saturating_sub(left_bytes);
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
        Ok(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.path()) {
            eprintln!("the room was not left: {error:#}");
        }
    }
}

fn unmount(path: &Path) -> anyhow::Result<()> {
    run(Command::new("umount").arg(path))?.ok()?;
    Ok(())
}
