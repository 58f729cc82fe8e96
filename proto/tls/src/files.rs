//! Replaces files so that they are whole after a crash: writes a new file, syncs it,
//! and renames it.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Mode of world-readable files.
pub const PUBLIC: u32 = 0o644;
/// Mode of files with secrets.
pub const SECRET: u32 = 0o600;

/// Replaces `path` in one step: after a crash it has either the old or the new bytes.
/// When this returns, the new ones survive a power cut.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let unfinished = beside(path, "unfinished");
    // A file left by a crash may have another mode, so it is removed and not written
    // into.
    remove(&unfinished)?;
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&unfinished)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(&unfinished, path)
}

/// Renames a file within its directory, and makes the new name durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)?;
    match to.parent() {
        Some(parent) if parent != Path::new("") => File::open(parent)?.sync_all(),
        _ => File::open(".")?.sync_all(),
    }
}

/// The path with an ending added to the file name, for example `tls.key.next`.
#[must_use]
pub fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(ending);
    name.into()
}

fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_secret_stays_secret_over_a_leftover_of_a_crash() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("tls.key");
        std::fs::write(beside(&path, "unfinished"), "half").expect("written");
        replace(&path, b"old", SECRET).expect("replaced");
        replace(&path, b"new", SECRET).expect("replaced");
        assert_eq!(std::fs::read(&path).expect("read"), b"new");
        let mode = std::fs::metadata(&path)
            .expect("there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, SECRET);
        assert_eq!(std::fs::read_dir(dir.path()).expect("read").count(), 1);
    }
}
