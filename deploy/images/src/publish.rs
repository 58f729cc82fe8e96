//! Atomically moves a finished image to its output directory.

use super::recipe::{ARCHIVE_FILE, DISK_FILE, INITRD_FILE, KERNEL_FILE, MANIFEST_FILE};
use anyhow::{Context, Result};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use std::fs;
use std::path::Path;

/// A file in the published image with a hash of everything that it was made from.
pub const STAMP_FILE: &str = "inputs.sha256";

/// Whether `out` holds a complete image that was made from the inputs with this hash.
pub fn is_current(out: &Path, stamp: &str) -> bool {
    let has = |files: &[&str]| files.iter().all(|file| out.join(file).is_file());
    let complete = has(&[KERNEL_FILE, INITRD_FILE, DISK_FILE]) || has(&[ARCHIVE_FILE]);
    complete
        && has(&[MANIFEST_FILE])
        && fs::read_to_string(out.join(STAMP_FILE)).is_ok_and(|found| found == stamp)
}

/// Exchanges `result` and `out` in one step, so that a reader sees either the whole old
/// image or the whole new one. The old image is then in `result`, which the caller
/// deletes. Guests that have its files open keep them.
pub fn publish(result: &Path, out: &Path) -> Result<()> {
    match renameat_with(CWD, result, CWD, out, RenameFlags::EXCHANGE) {
        Ok(()) => Ok(()),
        // There is no image yet, because this is the first build.
        Err(Errno::NOENT) => {
            fs::rename(result, out).with_context(|| format!("publish `{}`", out.display()))
        }
        Err(error) => Err(error).with_context(|| format!("publish `{}`", out.display())),
    }
}
