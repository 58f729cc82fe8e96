//! The user's cache directory, which holds downloads and intermediate files.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use crate::download;
use crate::error::{Context, Error, Result};

/// What is left free for other programs.
const RESERVE_BYTES: u64 = 256 << 20;

/// A directory for large files. Its process holds a lock on it, so that a later import can
/// recognize and remove the leftovers of a killed one.
#[derive(Debug)]
pub struct Scratch {
    dir: TempDir,
    _alive: File,
}

const SCRATCH: &str = "scratch-";

impl Scratch {
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// In the user's cache, because /tmp is often a tmpfs.
    pub fn create() -> Result<Self> {
        Self::create_in(&directory()?)
    }

    pub(crate) fn create_in(cache: &Path) -> Result<Self> {
        let name = format!("`{}`", cache.display());
        // Keeps other imports from sweeping the new directory before it has its own lock.
        let guard = File::open(cache).context(&name)?;
        guard.lock().context(&name)?;
        sweep(cache);
        let dir = tempfile::Builder::new().prefix(SCRATCH).tempdir_in(cache);
        let dir = dir.context(&name)?;
        let alive = File::open(dir.path()).context(&name)?;
        alive.lock().context(&name)?;
        Ok(Self { dir, _alive: alive })
    }
}

/// How long a download is kept for another attempt.
const DOWNLOAD_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Removes the leftovers of killed processes, and expired downloads.
fn sweep(cache: &Path) {
    for entry in fs::read_dir(cache).into_iter().flatten().flatten() {
        // Scratch and layer directories are removed only if no process holds their lock.
        let is_scratch = entry.file_name().to_string_lossy().starts_with(SCRATCH);
        let path = entry.path();
        let written = entry.metadata().and_then(|file| file.modified());
        let is_expired =
            written.is_ok_and(|at| at.elapsed().is_ok_and(|passed| passed > DOWNLOAD_LIFETIME));
        let suffix = path.extension().and_then(|suffix| suffix.to_str());
        if is_expired && suffix.is_some_and(|suffix| download::SUFFIXES.contains(&suffix)) {
            let _ = fs::remove_file(&path);
        }
        let is_abandoned = is_scratch || (is_expired && suffix == Some("layers"));
        if is_abandoned && File::open(&path).is_ok_and(|dir| dir.try_lock().is_ok()) {
            // A failure only wastes space, and the next import retries.
            let _ = fs::remove_dir_all(&path);
        }
    }
}

/// `$XDG_CACHE_HOME/nube`, created if missing.
pub fn directory() -> Result<PathBuf> {
    let configured = std::env::var_os("XDG_CACHE_HOME").filter(|path| !path.is_empty());
    let home = || std::env::var_os("HOME").map(|home| Path::new(&home).join(".cache"));
    let base = configured.map(PathBuf::from).or_else(home);
    let base = base
        .ok_or_else(|| Error::failed("there is no cache directory").hint("set XDG_CACHE_HOME"))?;
    let cache = std::path::absolute(base.join("nube")).context("the cache")?;
    fs::create_dir_all(&cache).context(format!("`{}`", cache.display()))?;
    Ok(cache)
}

/// Fails unless `bytes` more fit into the file system of `file`.
pub fn check_space(file: &Path, bytes: u64) -> Result<()> {
    let place = file.parent().unwrap_or(file);
    let free = rustix::fs::statvfs(place).context(place.display())?;
    if free.f_bavail.saturating_mul(free.f_frsize) >= bytes.saturating_add(RESERVE_BYTES) {
        return Ok(());
    }
    Err(Error::failed(format!("`{}` is full", place.display()))
        .hint("free some space, or set XDG_CACHE_HOME to another directory"))
}
