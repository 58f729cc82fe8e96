//! File helpers: bounded reads, and private files that are created with mode 0600.

use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nube_client::error::{Context, Error, Result};
use tempfile::NamedTempFile;

/// Larger than any argument that the API accepts, so that the controllers' more specific errors
/// normally apply.
const TEXT_BYTES_MAX: u64 = 3 * 1024 * 1024;

/// Reads a small file, or standard input for `-`.
pub fn read_argument(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let name = format!("`{}`", path.display());
    if path == Path::new("-") {
        let stdin = std::io::stdin().lock();
        stdin
            .take(TEXT_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .context("standard input")?;
    } else {
        let file = File::open(path).context(&name)?;
        file.take(TEXT_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .context(&name)?;
    }
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err(Error::failed(format!(
            "{name}: larger than {TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

/// Reads a text file, or standard input for `-`, in any supported encoding.
pub fn read_text(path: &Path) -> Result<String> {
    nube_types::text::decode(&read_argument(path)?).context(format!("`{}`", path.display()))
}

/// Returns `None` if the file does not exist.
pub fn read_text_if_there(path: &Path) -> Result<Option<String>> {
    match path.try_exists().context(format!("`{}`", path.display()))? {
        true => read_text(path).map(Some),
        false => Ok(None),
    }
}

/// Replaces a file and prints its name, or writes to standard output for `-`.
pub fn save(path: &Path, content: &[u8]) -> Result<()> {
    if path == Path::new("-") {
        return crate::output::print_bytes(content);
    }
    std::fs::write(path, content).context(format!("`{}`", path.display()))?;
    crate::output::print(&nube_present::text::escape(&path.display().to_string()))
}

/// Expands `~/` in a path that no shell has seen.
pub fn expand_home(path: &Path) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path.to_owned(),
    }
}

/// Creates a directory with mode 0700 unless it exists.
pub fn private_dir(path: &Path) -> Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .context(format!("`{}`", path.display()))
}

/// Creates a file with mode 0600. Fails on an existing file or a dangling link, so that no key is
/// overwritten.
pub fn create_private(path: &Path) -> Result<File> {
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .context(format!("`{}`", path.display()))
}

/// Creates, writes and syncs a private file.
pub fn write_private(path: &Path, content: &[u8]) -> Result<()> {
    let mut file = create_private(path)?;
    file.write_all(content)
        .and_then(|()| file.sync_all())
        .context(format!("`{}`", path.display()))
}

/// Like [`write_private`], but replaces a regular file, whose mode may have let others read it.
pub fn replace_private(path: &Path, content: &[u8]) -> Result<()> {
    if path.is_file() && !path.is_symlink() {
        std::fs::remove_file(path).context(format!("`{}`", path.display()))?;
    }
    write_private(path, content)
}

/// A private file reserved for a secret that does not exist yet. It is removed on drop unless it
/// was filled.
#[derive(Debug)]
pub struct Reserved {
    path: PathBuf,
    file: Option<File>,
}

impl Reserved {
    pub fn take(path: PathBuf) -> Result<Self> {
        let file = Some(create_private(&path)?);
        Ok(Self { path, file })
    }

    /// Writes and syncs the file.
    pub fn fill(mut self, content: &[u8]) -> Result<PathBuf> {
        if let Some(file) = &mut self.file {
            let written = file.write_all(content).and_then(|()| file.sync_all());
            written.context(format!("`{}`", self.path.display()))?;
        }
        // Only now: after a failed write, the partial file would block the next attempt.
        self.file = None;
        Ok(self.path.clone())
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        if self.file.is_some() {
            // Best-effort removal of the empty file; the original error is the one to report.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// A new private file that gets its name only when it is complete, so that a process that is killed
/// leaves nothing under that name. It is removed on drop.
#[derive(Debug)]
pub struct Partial {
    path: PathBuf,
    file: NamedTempFile,
}

impl Partial {
    pub fn create(path: &Path) -> Result<Self> {
        let name = format!("`{}`", path.display());
        if path.symlink_metadata().is_ok() {
            return Err(Error::failed(format!("{name} exists")));
        }
        let file = tempfile::Builder::new()
            .prefix("cloudctl-")
            .suffix(".partial")
            .tempfile_in(path.with_file_name("."))
            .context(name)?;
        Ok(Self {
            path: path.to_owned(),
            file,
        })
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let written = self.file.write_all(bytes);
        written.context(format!("`{}`", self.path.display()))
    }

    /// Gives the file its name, unless another file has taken it meanwhile.
    pub fn finish(self) -> Result<File> {
        let named = self.file.persist_noclobber(&self.path);
        named.context(format!("`{}`", self.path.display()))
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn private_files_are_private_and_never_overwritten() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("keys/key");
        private_dir(path.parent().expect("a parent")).expect("made");
        write_private(&path, b"secret").expect("written");
        let mode = std::fs::metadata(&path)
            .expect("there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        let error = write_private(&path, b"other").expect_err("exists");
        assert!(error.render().contains("exists"), "{}", error.render());
        assert_eq!(std::fs::read(&path).expect("readable"), b"secret");
    }

    #[test]
    fn a_partial_file_gets_its_name_only_when_it_is_complete() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("work.zip");
        let mut interrupted = Partial::create(&path).expect("made");
        interrupted.write(b"wh").expect("written");
        assert!(!path.exists());

        let mut repeated = Partial::create(&path).expect("the name is free");
        repeated.write(b"whole").expect("written");
        repeated.finish().expect("named");
        let refusals = [
            interrupted.finish().expect_err("never overwritten"),
            Partial::create(&path).expect_err("never overwritten"),
        ];
        for error in refusals {
            assert!(error.render().contains("exists"), "{error:?}");
        }
        assert_eq!(std::fs::read(&path).expect("kept"), b"whole");
        assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 1);
    }

    #[test]
    fn a_reserved_file_vanishes_when_nothing_comes() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("token");
        drop(Reserved::take(path.clone()).expect("made"));
        assert!(!path.exists());
        let place = Reserved::take(path.clone()).expect("made");
        assert_eq!(place.fill(b"secret").expect("filled"), path);
        assert_eq!(std::fs::read(&path).expect("kept"), b"secret");
        let error = Reserved::take(path).expect_err("never overwritten");
        assert!(error.render().contains("File exists"), "{error:?}");
    }
}
