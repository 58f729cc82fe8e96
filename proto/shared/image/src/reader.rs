//! Reads the files of a backup, in a host's sandbox. It asks a controller for each chunk of the disk
//! that it needs, and answers with a listing or with the contents of a path.

mod disk;
#[cfg(test)]
mod test;

use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixStream;

use ext4_view::{Ext4, Ext4Error, FileType, Metadata, PathBuf};
use nube_proto::agent::v1::reader_end::Result as Outcome;
use nube_proto::agent::v1::reader_message::Message;
use nube_proto::agent::v1::{ReaderEnd, ReaderRequest};
use nube_proto::host::reader::WORD;
use nube_proto::v1::{BackupFile, BackupFileKind, BackupFiles};
use nube_types::limits::{
    BACKUP_DOWNLOAD_BYTES_MAX, BACKUP_DOWNLOAD_ENTRIES_MAX, BACKUP_LISTING_MAX,
    BACKUP_PATH_BYTES_MAX, CHUNK_BYTES,
};

use self::disk::Link;

/// A container's disk keeps its files in this folder.
const UPPER_LAYER: &str = "/upper";
/// A listing shows this much of a link's target.
const LINK_CHARS_MAX: usize = 120;
/// A path is given up after this many names, including those in its links, which may form a loop.
const LOOKUPS_MAX: usize = 1000;

type Result<T> = std::result::Result<T, ReaderEnd>;

fn failure(outcome: Outcome, cause: impl ToString) -> ReaderEnd {
    ReaderEnd {
        result: outcome.into(),
        cause: cause.to_string(),
    }
}

fn unreadable(cause: impl ToString) -> ReaderEnd {
    failure(Outcome::Unreadable, cause)
}

fn ext4_failure(error: Ext4Error) -> ReaderEnd {
    match error {
        Ext4Error::NotFound | Ext4Error::NotADirectory => failure(Outcome::NotFound, ""),
        Ext4Error::Io(cause) => unreadable(cause),
        other => unreadable(format!("its file system cannot be read: {other}")),
    }
}

/// Call this first in `main`. It returns an exit code if an agent has started this process.
pub fn enter() -> Option<u8> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != WORD {
        return None;
    }
    let descriptor: RawFd = arguments.next()?.to_str()?.parse().ok()?;
    // SAFETY: the agent has passed this descriptor, and nothing else in the process uses it.
    let socket = unsafe { UnixStream::from_raw_fd(descriptor) };
    Some(u8::from(serve(socket).is_err()))
}

/// Answers one request. It fails only if the controller has left.
fn serve(socket: UnixStream) -> Result<()> {
    let link = Link::new(socket);
    let request = link.receive()?;
    let end = answer(&link, &request).err().unwrap_or_default();
    link.send(Message::End(end))
}

fn answer(link: &Link, request: &ReaderRequest) -> Result<()> {
    let (system, mut listing) = disk::open(link, request)?;
    let tree = Tree {
        system,
        link,
        is_container_root: request.is_container_root,
    };
    let path = PathBuf::try_from(request.path.as_str());
    let path = path.map_err(|_| failure(Outcome::NotFound, ""))?;
    let path = tree.resolve(&path)?;
    let metadata = tree.system.metadata(&path).map_err(ext4_failure)?;
    if tree.is_deleted(&metadata) {
        return Err(failure(Outcome::NotFound, ""));
    }
    let name = request.path.rsplit('/').find(|part| !part.is_empty());
    let top = Entry {
        name: name.unwrap_or_default().to_owned(),
        path,
        metadata,
    };
    if request.wants_contents {
        return tree.send_contents(top, request.takes_what_fits);
    }
    listing.is_folder = top.metadata.is_dir();
    tree.send_listing(top, listing)
}

struct Entry {
    /// The path below the one that was asked for.
    name: String,
    path: PathBuf,
    metadata: Metadata,
}

impl Entry {
    fn size_bytes(&self) -> u64 {
        let is_file = self.metadata.file_type().is_regular_file();
        if is_file { self.metadata.len() } else { 0 }
    }
}

/// Drops the deepest entries and the largest files, until the rest fits a download. Returns which
/// limit was exceeded. The first entry is the one that was asked for, and is not counted.
fn cut_to_limits(entries: &mut Vec<Entry>) -> Option<String> {
    let too_many = (entries.len() > BACKUP_DOWNLOAD_ENTRIES_MAX + 1)
        .then(|| format!("has more than {BACKUP_DOWNLOAD_ENTRIES_MAX} files and folders"));
    entries.truncate(BACKUP_DOWNLOAD_ENTRIES_MAX + 1);
    let mut sizes = Vec::from_iter(entries.iter().map(Entry::size_bytes));
    sizes.sort_unstable();
    let mut total_bytes = 0u64;
    let Some(dropped_bytes_min) = sizes.into_iter().find(|size_bytes| {
        total_bytes = total_bytes.saturating_add(*size_bytes);
        total_bytes > BACKUP_DOWNLOAD_BYTES_MAX
    }) else {
        return too_many;
    };
    entries.retain(|entry| entry.size_bytes() < dropped_bytes_min);
    Some(format!(
        "has more than {} MiB, with files of {} MiB or more",
        BACKUP_DOWNLOAD_BYTES_MAX >> 20,
        dropped_bytes_min >> 20
    ))
}

/// Returns the names in a path, the last one first.
fn names_backwards(path: &PathBuf) -> Vec<Vec<u8>> {
    let bytes: &[u8] = path.as_ref();
    let names = bytes.rsplit(|byte| *byte == b'/');
    names
        .filter(|name| !matches!(*name, b"" | b"."))
        .map(<[u8]>::to_vec)
        .collect()
}

struct Tree<'a> {
    system: Ext4,
    link: &'a Link,
    is_container_root: bool,
}

impl Tree<'_> {
    /// Returns where a guest's path is on the disk. Links and `..` are followed as in the guest, so
    /// they never lead out of a container's upper layer.
    fn resolve(&self, path: &PathBuf) -> Result<PathBuf> {
        let root = match self.is_container_root {
            true => PathBuf::new(UPPER_LAYER),
            false => PathBuf::new("/"),
        };
        let mut pending = names_backwards(path);
        // These are the steps from the root to the current place, with all links resolved.
        let mut entered: Vec<PathBuf> = Vec::new();
        for _ in 0..LOOKUPS_MAX {
            let Some(name) = pending.pop() else {
                return Ok(entered.pop().unwrap_or(root));
            };
            if name == b".." {
                entered.pop();
                continue;
            }
            let next = entered.last().unwrap_or(&root).join(name);
            let metadata = self.system.symlink_metadata(&next).map_err(ext4_failure)?;
            if !metadata.is_symlink() {
                entered.push(next);
                continue;
            }
            let target = self.system.read_link(&next).map_err(ext4_failure)?;
            if target.is_absolute() {
                entered.clear();
            }
            pending.extend(names_backwards(&target));
        }
        Err(unreadable("the path has too many folders or links"))
    }

    /// An overlay marks a deleted file of the image with a character device.
    fn is_deleted(&self, metadata: &Metadata) -> bool {
        self.is_container_root && metadata.file_type().is_char_dev()
    }

    /// Returns up to `count_max` entries of a folder, by name. Their names start with `prefix`.
    fn children(&self, folder: &PathBuf, prefix: &str, count_max: usize) -> Result<Vec<Entry>> {
        let mut children = Vec::new();
        for child in self.system.read_dir(folder).map_err(ext4_failure)? {
            let child = child.map_err(ext4_failure)?;
            let name = child.file_name().display().to_string();
            let name = child.file_name().as_str().map_or(name, str::to_owned);
            let metadata = child.metadata().map_err(ext4_failure)?;
            if name == "." || name == ".." || self.is_deleted(&metadata) {
                continue;
            }
            if children.len() == count_max {
                break;
            }
            children.push(Entry {
                name: format!("{prefix}{name}"),
                path: child.path(),
                metadata,
            });
        }
        children.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(children)
    }

    fn describe(&self, entry: &Entry) -> BackupFile {
        let kind = match entry.metadata.file_type() {
            FileType::Regular => BackupFileKind::File,
            FileType::Directory => BackupFileKind::Folder,
            FileType::Symlink => BackupFileKind::Link,
            _ => BackupFileKind::Special,
        };
        let target = (kind == BackupFileKind::Link).then(|| self.system.read_link(&entry.path));
        let target = match target {
            Some(Ok(target)) => target.display().to_string(),
            Some(Err(error)) => format!("({error})"),
            None => String::new(),
        };
        let modified_s = u64::try_from(entry.metadata.modified().seconds()).unwrap_or(0);
        BackupFile {
            name: entry.name.clone(),
            kind: kind.into(),
            size_bytes: entry.size_bytes(),
            modified_at_ms: modified_s.saturating_mul(1000),
            mode: entry.metadata.mode().into(),
            link_target: target.chars().take(LINK_CHARS_MAX).collect(),
        }
    }

    fn send_listing(&self, top: Entry, mut listing: BackupFiles) -> Result<()> {
        let mut entries = match listing.is_folder {
            true => self.children(&top.path, "", BACKUP_LISTING_MAX + 1)?,
            false => vec![top],
        };
        listing.truncated = entries.len() > BACKUP_LISTING_MAX;
        entries.truncate(BACKUP_LISTING_MAX);
        listing.files = entries.iter().map(|entry| self.describe(entry)).collect();
        self.link.send(Message::Listing(listing))
    }

    /// Returns all entries below a folder, each folder before its own, and what was left out. It
    /// reads no file's data, and stops at one entry more than a download can have.
    fn walk(&self, top: &Entry) -> Result<(Vec<Entry>, Vec<String>)> {
        let mut entries = self.children(&top.path, "", BACKUP_DOWNLOAD_ENTRIES_MAX + 1)?;
        let mut left_out = Vec::new();
        let mut next = 0;
        while let Some(entry) = entries.get(next) {
            if entries.len() > BACKUP_DOWNLOAD_ENTRIES_MAX {
                break;
            }
            next += 1;
            if !entry.metadata.is_dir() {
                continue;
            }
            let room = BACKUP_DOWNLOAD_ENTRIES_MAX + 1 - entries.len();
            match self.children(&entry.path, &format!("{}/", entry.name), room) {
                Ok(children) => {
                    let is_short = |child: &Entry| child.name.len() <= BACKUP_PATH_BYTES_MAX;
                    if !children.iter().all(is_short) {
                        left_out.push(format!("{}: some of its paths are too long", entry.name));
                    }
                    entries.extend(children.into_iter().filter(is_short));
                }
                Err(end) => left_out.push(format!("{}: {}", entry.name, end.cause)),
            }
        }
        Ok((entries, left_out))
    }

    fn send_contents(&self, top: Entry, takes_what_fits: bool) -> Result<()> {
        let (below, left_out) = match top.metadata.file_type() {
            FileType::Directory => self.walk(&top)?,
            FileType::Regular => Default::default(),
            _ => return Err(unreadable("that is a device, a pipe or a socket")),
        };
        let mut entries = Vec::from_iter(std::iter::once(top).chain(below));
        let excess = cut_to_limits(&mut entries).map(|cause| failure(Outcome::TooLarge, cause));
        if let Some(end) = excess
            .clone()
            .filter(|_| !takes_what_fits || entries.is_empty())
        {
            return Err(end);
        }
        for entry in &entries {
            let file = self.describe(entry);
            let kind = file.kind();
            match kind {
                // A link could lead outside the folder in which the archive is unpacked.
                BackupFileKind::Link => {
                    let text = format!("{}: it is a link to {}", file.name, file.link_target);
                    self.link.send(Message::LeftOut(text))?;
                }
                BackupFileKind::File | BackupFileKind::Folder => {
                    self.link.send(Message::Entry(file))?
                }
                _ => {
                    let text = format!("{}: it is a device, a pipe or a socket", file.name);
                    self.link.send(Message::LeftOut(text))?;
                }
            }
            if kind == BackupFileKind::File {
                self.send_data(&entry.path)?;
            }
        }
        left_out
            .into_iter()
            .try_for_each(|text| self.link.send(Message::LeftOut(text)))?;
        excess.map_or(Ok(()), Err)
    }

    fn send_data(&self, path: &PathBuf) -> Result<()> {
        let mut file = self.system.open(path).map_err(ext4_failure)?;
        let mut left_bytes = file.metadata().len();
        while left_bytes > 0 {
            let mut data = vec![0; left_bytes.min(CHUNK_BYTES as u64) as usize];
            std::io::Read::read_exact(&mut file, &mut data).map_err(unreadable)?;
            left_bytes -= data.len() as u64;
            self.link.send(Message::Data(data.into()))?;
        }
        Ok(())
    }
}
