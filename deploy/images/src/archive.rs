//! Packs a root file system into the tar archive of a container image.

use super::recipe::ARCHIVE_FILE;
use super::tree;
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::io::BufWriter;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use tar::{Builder, EntryType, Header};

/// File ownership in the archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Owners {
    /// Everything is owned by root and dated 1970, so that the archive is reproducible.
    Root,
    /// Owners and times as in the tree. Python checks the modification times of its files.
    Kept,
}

/// Packs the tree at `root` into the directory `result`.
pub fn build(root: &Path, owners: Owners, result: &Path) -> Result<()> {
    let file = File::create(result.join(ARCHIVE_FILE)).context("create the archive")?;
    let mut archive = Builder::new(BufWriter::new(file));
    for path in tree::entries(root)? {
        let name = path
            .strip_prefix(root)
            .context("path outside its own tree")?;
        add(&mut archive, &path, name, owners)
            .with_context(|| format!("pack `{}`", name.display()))?;
    }
    let file = archive.into_inner().context("write the archive")?;
    let file = file.into_inner().context("write the archive")?;
    file.sync_all().context("write the archive")
}

fn add(
    archive: &mut Builder<BufWriter<File>>,
    path: &Path,
    name: &Path,
    owners: Owners,
) -> Result<()> {
    let found = fs::symlink_metadata(path)?;
    let mut header = Header::new_gnu();
    header.set_mode(found.permissions().mode() & 0o7777);
    let (uid, gid, date) = match owners {
        Owners::Root => (0, 0, 0),
        Owners::Kept => (found.uid(), found.gid(), found.mtime().unsigned_abs()),
    };
    header.set_mtime(date);
    header.set_uid(uid.into());
    header.set_gid(gid.into());
    header.set_size(0);
    if found.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        return Ok(archive.append_link(&mut header, name, fs::read_link(path)?)?);
    }
    if found.is_dir() {
        header.set_entry_type(EntryType::Directory);
        return Ok(archive.append_data(&mut header, name, std::io::empty())?);
    }
    if !found.is_file() {
        // Hosts give each container the usual devices.
        return Ok(());
    }
    header.set_size(found.len());
    Ok(archive.append_data(&mut header, name, File::open(path)?)?)
}
