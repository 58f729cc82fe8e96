//! A loop-mounted file system in a sparse file. It can be larger than the host's disk, or small
//! enough to fill.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::TestDir;
use crate::run::run;

/// Unmounted and removed on drop.
#[derive(Debug)]
pub struct Scratch {
    home: TestDir,
}

impl Scratch {
    /// `size` uses the syntax of `truncate --size`.
    pub fn make(size: &str) -> anyhow::Result<Self> {
        let scratch = Self {
            home: TestDir::create("room")?,
        };
        let file = scratch.home.path().join("disk");
        run(Command::new("truncate").args(["--size", size]).arg(&file))?.ok()?;
        let mut format = Command::new("mkfs.ext4");
        run(format.args(["-q", "-F", "-O", "^has_journal"]).arg(&file))?.ok()?;
        std::fs::create_dir(scratch.path())?;
        let mut mount = Command::new("mount");
        run(mount.args(["-o", "loop"]).arg(&file).arg(scratch.path()))?.ok()?;
        Ok(scratch)
    }

    pub fn path(&self) -> PathBuf {
        self.home.path().join("room")
    }

    pub fn free_bytes(&self) -> anyhow::Result<u64> {
        let seen = rustix::fs::statvfs(self.path())?;
        Ok(seen.f_bavail * seen.f_frsize)
    }

    /// Allocates a file that leaves only `left_bytes` free, and returns its path.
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
            eprintln!("the scratch file system was not unmounted: {error:#}");
        }
    }
}

fn unmount(path: &Path) -> anyhow::Result<()> {
    run(Command::new("umount").arg(path))?.ok()?;
    Ok(())
}
