//! Crash-safe file replacement: write a temporary file, sync it, rename it.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Extension of the temporary files. A crash may leave them behind, and they are never read.
pub const UNFINISHED: &str = "unfinished";
/// Mode of world-readable files.
pub const PUBLIC: u32 = 0o644;
/// Mode of files with secrets.
pub const SECRET: u32 = 0o600;

/// Replaces `path` as one step: after a crash it holds the old or the new
/// bytes. When this returns, the new ones survive a power cut.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    write_with(path, mode, |file| file.write_all(bytes))
}

/// As [`replace`], with the content written by `fill`. Paths that differ only in their extension
/// must not be written concurrently.
pub fn write_with(
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let unfinished = path.with_extension(UNFINISHED);
    // A file left by a crash may have another mode.
    match std::fs::remove_file(&unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(mode)
        .open(&unfinished)?;
    if let Err(error) = fill(&mut file).and_then(|()| file.sync_all()) {
        // Free its space, because the disk may be full.
        let _ = std::fs::remove_file(&unfinished);
        return Err(error);
    }
    rename(&unfinished, path)
}

/// Renames a file within its directory, and makes the new name durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync_directory(parent.unwrap_or(Path::new(".")))
}

/// Makes creations, renames and removals in a directory survive a power cut.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod test {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_secret_stays_secret_over_a_leftover_of_a_crash() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("tls.key");
        std::fs::write(path.with_extension(UNFINISHED), "half")?;
        for bytes in [b"old", b"new"] {
            replace(&path, bytes, SECRET)?;
            assert_eq!(std::fs::read(&path)?, bytes);
            assert_eq!(path.metadata()?.permissions().mode() & 0o777, SECRET);
        }
        assert_eq!(std::fs::read_dir(dir.path())?.count(), 1);
        Ok(())
    }
}
