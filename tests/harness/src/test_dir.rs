//! The directories of tests, and the removal of what a killed test has left in them.
//!
//! A test holds a lock on its directory. The kernel releases the lock when the test's process ends,
//! so a directory without a lock is abandoned. Nothing outside such directories is touched.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

use anyhow::{Context, Result, ensure};

use crate::run::run;
use crate::{cloud, internet, lab};

/// The runner sets this variable for tests that plain `cargo test` runs too.
pub const WITHOUT_CLUSTERS: &str = "NUBE_TEST_WITHOUT_CLUSTERS";
/// The one test directory with a fixed path, which the releases' fixtures contain.
pub const RECORDED_HOME: &str = "/tmp/nube-release";
const PREFIX: &str = "nube-test-";
/// The deepest cluster is in a test directory on the file system of a [`crate::Scratch`].
const CLUSTER_DEPTH_MAX: u32 = 3;

/// A locked temporary directory, which is removed on drop.
#[derive(Debug)]
pub struct TestDir {
    path: PathBuf,
    /// The lock is `None` once the directory is abandoned.
    lock: Option<File>,
}

impl TestDir {
    /// Creates `nube-test-LABEL-…` in the system's temporary directory.
    pub fn create(label: &str) -> Result<Self> {
        Self::create_in(&env::temp_dir(), label)
    }

    pub fn create_in(parent: &Path, label: &str) -> Result<Self> {
        ensure!(
            env::var_os(WITHOUT_CLUSTERS).is_none(),
            "a test with a cluster needs a level, such as #[ignore = \"CI\"]"
        );
        let directory = tempfile::Builder::new()
            .prefix(&format!("{PREFIX}{label}-"))
            .rand_bytes(5)
            .tempdir_in(parent)?;
        Self::lock(directory.keep())
    }

    /// Creates [`RECORDED_HOME`], which the caller must have reserved.
    pub fn at_recorded_path() -> Result<Self> {
        let path = Path::new(RECORDED_HOME);
        // A killed test may have left its cluster.
        if let Some(directory) = open(path)? {
            directory.lock()?;
            if path.exists() {
                remove(path)?;
            }
        }
        fs::create_dir(path)?;
        Self::lock(path.to_owned())
    }

    fn lock(path: PathBuf) -> Result<Self> {
        let lock = File::open(&path)?;
        lock.lock()?;
        let lock = Some(lock);
        Ok(Self { path, lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Leaves the directory and its clusters to [`remove_abandoned`].
    pub fn abandon(mut self) {
        let is_empty = fs::read_dir(&self.path).is_ok_and(|mut files| files.next().is_none());
        if !is_empty {
            self.lock = None;
        }
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        if self.lock.is_some()
            && let Err(error) = fs::remove_dir_all(&self.path)
            && error.kind() != ErrorKind::NotFound
        {
            eprintln!("{} was not removed: {error}", self.path.display());
        }
    }
}

/// Removes the clusters, mounts, network namespaces and files of the tests that no longer run.
pub fn remove_abandoned() -> Result<()> {
    let mut paths = vec![PathBuf::from(RECORDED_HOME)];
    for entry in fs::read_dir(env::temp_dir())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            paths.push(entry.path());
        }
    }
    // One failure must not keep the other clusters running.
    let mut result = Ok(());
    for path in paths {
        let removed = remove_if_abandoned(&path);
        result = result.and(removed.with_context(|| format!("remove `{}`", path.display())));
    }
    result.and(internet::remove_abandoned())
}

fn remove_if_abandoned(path: &Path) -> Result<()> {
    let Some(directory) = open(path)? else {
        return Ok(());
    };
    // Another user's directory may hold anything, and that user's own runs remove it.
    let owner = rustix::fs::fstat(&directory)?.st_uid;
    if owner != rustix::process::geteuid().as_raw() || path.is_symlink() {
        return Ok(());
    }
    match directory.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(()),
        Err(TryLockError::Error(error)) => return Err(error.into()),
    }
    // An empty directory may be new, and about to be locked.
    match fs::read_dir(path).map(|mut files| files.next().is_some()) {
        Ok(true) => remove(path),
        Ok(false) => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns `None` if the directory is gone, or belongs to another user.
fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Ok(directory) => Ok(Some(directory)),
        Err(error) => match error.kind() {
            ErrorKind::NotFound | ErrorKind::PermissionDenied => Ok(None),
            _ => Err(error),
        },
    }
}

fn remove(path: &Path) -> Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match name.strip_prefix(PREFIX).and_then(lab::run_of_label) {
        Some(run) => lab::remove_abandoned(path, run)?,
        None => purge_clusters(path, path, CLUSTER_DEPTH_MAX)?,
    }
    let mounts = fs::read_to_string("/proc/self/mounts")?;
    let mount_points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    for mount_point in mount_points.rev() {
        if Path::new(mount_point).starts_with(path) {
            run(Command::new("umount").args(["--lazy", mount_point]))?.ok()?;
        }
    }
    Ok(fs::remove_dir_all(path)?)
}

fn purge_clusters(home: &Path, directory: &Path, depth: u32) -> Result<()> {
    if directory.join("nube.cell").exists() {
        let mut down = cloud::cloudctl(home)?;
        down.arg("--dir").arg(directory);
        return run(down.args(["down", "--purge", "--yes"]))?.ok().map(drop);
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if depth > 0 && entry.file_type()?.is_dir() {
            purge_clusters(home, &entry.path(), depth - 1)?;
        }
    }
    Ok(())
}
