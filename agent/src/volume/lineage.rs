//! Keeps the lineage of a local disk in an extended attribute of its file. It thus follows the file
//! through a rename, and a new file has none. A disk gets a mark before a guest may write to it.

use std::fs::File;
use std::io;
use std::path::Path;

use nube_types::lineage::Lineage;
use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

const ATTRIBUTE: &str = "user.nube.lineage";
/// A full lineage takes about 750 bytes.
const BYTES_MAX: usize = 2048;

#[derive(Serialize, Deserialize)]
struct Stored {
    lineage: Lineage,
    /// The file comes from a move that has not finished, so it may be incomplete.
    is_arriving: bool,
}

/// Returns `None` also for a damaged attribute, and on a file system that has none.
fn load(file: &File) -> io::Result<Option<Stored>> {
    let mut bytes = [0; BYTES_MAX];
    match fgetxattr(file, ATTRIBUTE, &mut bytes[..]) {
        Ok(length) => Ok(serde_json::from_slice(&bytes[..length]).ok()),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::RANGE) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// A lineage that cannot be stored is removed, because an outdated one would hide later writes.
fn store(file: &File, stored: &Stored) -> io::Result<()> {
    let bytes = serde_json::to_vec(stored)?;
    match fsetxattr(file, ATTRIBUTE, &bytes, XattrFlags::empty()) {
        Err(Errno::NOSPC | Errno::DQUOT | Errno::NOTSUP) => match fremovexattr(file, ATTRIBUTE) {
            Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
            Err(error) => Err(error.into()),
        },
        result => Ok(result?),
    }
}

fn open(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => file.map(Some),
    }
}

/// Returns the lineage of a complete disk.
pub fn read(path: &Path) -> io::Result<Option<Lineage>> {
    let stored = open(path)?.as_ref().map(load).transpose()?.flatten();
    let complete = stored.filter(|stored| !stored.is_arriving);
    Ok(complete.map(|stored| stored.lineage))
}

/// Adds a mark, which also declares an arrival complete. It does nothing if the file is missing.
pub fn extend(path: &Path) -> io::Result<()> {
    let Some(file) = open(path)? else {
        return Ok(());
    };
    let previous = load(&file)?.map(|stored| stored.lineage);
    let had_lineage = previous.is_some();
    let stored = Stored {
        lineage: Lineage::extended(previous, rand::random()),
        is_arriving: false,
    };
    store(&file, &stored)?;
    // A first mark that is lost only makes a comparison unknown, so a launch does not wait for it.
    match had_lineage {
        true => file.sync_all(),
        false => Ok(()),
    }
}

/// Gives a disk that a move is bringing the lineage of its source.
pub fn inherit(path: &Path, lineage: Option<Lineage>) -> io::Result<()> {
    let (Some(file), Some(lineage)) = (open(path)?, lineage) else {
        return Ok(());
    };
    let stored = Stored {
        lineage,
        is_arriving: true,
    };
    store(&file, &stored)
}

#[cfg(test)]
mod test {
    use nube_types::lineage::{Relation, compare};

    use super::*;

    #[test]
    #[ignore = "tests/run"]
    fn a_moved_disk_is_unknown_until_it_has_arrived_and_then_newer() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let [source, target] = ["source", "target"].map(|name| directory.path().join(name));
        let relation = || io::Result::Ok(compare(read(&target)?.as_ref(), read(&source)?.as_ref()));
        File::create(&source)?;
        File::create(&target)?;
        extend(&source)?;
        inherit(&target, read(&source)?)?;
        assert_eq!(relation()?, Relation::Unknown);
        extend(&target)?;
        assert_eq!(relation()?, Relation::Newer);
        extend(&source)?;
        assert_eq!(relation()?, Relation::Diverged);
        Ok(())
    }
}
