//! Reads and writes tar entries, for archives of all kinds.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;

use nube_disk::Refused;
use nube_disk::records::{Record, Stream};
use tar::{Archive, Builder, Entry, EntryType, Header};

use crate::error::{Error, InFile, Result};
use crate::part::{Part, Reader};
use crate::workspace::unreadable;

/// Linux's PATH_MAX.
pub const PATH_BYTES_MAX: usize = 4096;
/// An error quotes at most this much of an untrusted name.
pub const QUOTED_NAME_LEN_MAX: usize = 200;
const BLOCK_BYTES: u64 = 512;

pub struct Member<'a, R: Read> {
    pub entry: Entry<'a, R>,
    pub records: Vec<Record>,
    /// The content as stored.
    pub data: Part,
}

impl<R: Read> Member<'_, R> {
    /// Returns the value of a PAX record. If the key is repeated, the last one counts.
    pub fn pax(&self, key: &str) -> Option<&[u8]> {
        let mut records = self.records.iter();
        let (_, value) = records.rfind(|(record_key, _)| record_key == key)?;
        Some(value)
    }
}

/// Whether these are the records of a sparse file in one of the POSIX formats. The library
/// takes its map for content, under a made-up name.
pub fn is_pax_sparse(records: &[Record]) -> bool {
    let mut keys = records.iter().map(|(key, _)| key);
    keys.any(|key| key.starts_with("GNU.sparse."))
}

/// Refuses a path or link target with a line break in a PAX record. The library would take the
/// shortened name in the header instead, and miss the records that follow.
pub fn check_pax_paths(archive: impl std::fmt::Display, records: &[Record]) -> Result<()> {
    for (key, path) in records {
        if matches!(key.as_str(), "path" | "linkpath") && path.contains(&b'\n') {
            let shown = path[..path.len().min(QUOTED_NAME_LEN_MAX)].escape_ascii();
            let text = format!("{archive}: the path `{shown}` has a line break");
            return Err(Error::failed(text).hint("rename that file, and make the archive again"));
        }
    }
    Ok(())
}

/// Visits the members of an archive, and returns whether it has its end marker. An archive
/// that ends inside a member is refused.
pub fn each_member(
    archive: &Part,
    mut visit: impl FnMut(&mut Member<'_, Stream<Reader>>) -> Result<()>,
) -> Result<bool> {
    let truncated = || Error::refused(archive, &Refused::Cut("a member of the archive"));
    // The tar library's errors have no kinds and quote raw header bytes, so they are replaced.
    let translate_error = |error: io::Error| match error.to_string() {
        text if text.contains("checksum") || text.contains("cksum") => {
            let refused = Refused::Archive("the checksum of a member is wrong");
            Error::refused(archive, &refused).hint(crate::error::COPY_AGAIN)
        }
        text if ["entire block", "overflow", "future member"]
            .iter()
            .any(|phrase| text.contains(phrase)) =>
        {
            truncated()
        }
        _ => unreadable(archive, &error),
    };
    let (stream, records) = Stream::of_file(archive.reader());
    let mut tar = Archive::new(stream);
    let mut end = 0;
    for entry in records.bound(tar.entries_with_seek().map_err(translate_error)?) {
        let entry = entry.map_err(translate_error)?;
        let len = match entry.header().entry_type() {
            EntryType::GNUSparse => entry.header().entry_size().map_err(translate_error)?,
            _ => entry.size(),
        };
        // The entry's own position would be wrong: for a sparse file, it is that of its map.
        let at = records.position();
        let data = archive.slice(at, len).ok_or_else(truncated)?;
        end = (at + len).next_multiple_of(BLOCK_BYTES);
        if !entry.header().entry_type().is_pax_global_extensions() {
            let records = records.pax();
            check_pax_paths(archive, &records)?;
            visit(&mut Member {
                entry,
                records,
                data,
            })?;
        }
    }
    Ok(end + BLOCK_BYTES <= archive.len())
}

/// A path below the root, without empty and `.` components. `None` if it contains `..` or is
/// too long.
pub fn normalize(path: &[u8]) -> Option<Vec<u8>> {
    let parts = path.split(|byte| *byte == b'/');
    let parts = parts.filter(|part| !matches!(*part, b"" | b"."));
    let parts: Vec<&[u8]> = (path.len() <= PATH_BYTES_MAX).then(|| parts.collect())?;
    (!parts.contains(&&b".."[..])).then(|| parts.join(&b'/'))
}

/// As [`normalize`], with an error that names the archive.
pub fn path_in(archive: impl std::fmt::Display, path: &[u8]) -> Result<Vec<u8>> {
    let shown =
        || String::from_utf8_lossy(&path[..path.len().min(QUOTED_NAME_LEN_MAX)]).into_owned();
    let path = normalize(path).ok_or_else(|| Refused::MemberName(shown()));
    path.in_file(archive)
}

/// Copies an entry to another archive, with its extended attributes. With `link_to` it
/// becomes a hard link to that path.
pub fn copy(
    (entry, mut header): (&mut Entry<'_, impl Read>, Header),
    records: &[Record],
    (path, link_to): (&[u8], Option<&[u8]>),
    to: &mut Builder<impl Write>,
) -> io::Result<()> {
    let is_attribute = |key: &str| {
        let mut prefixes = ["SCHILY.xattr.", "LIBARCHIVE.xattr."].iter();
        prefixes.any(|prefix| key.starts_with(prefix))
    };
    let attributes = records.iter().filter(|(key, _)| is_attribute(key));
    to.append_pax_extensions(attributes.map(|(key, value)| (key.as_str(), &value[..])))?;
    // The library leaves the old path's prefix field in place when the new path is short.
    if let Some(ustar) = header.as_ustar_mut() {
        ustar.prefix.fill(0);
    }
    let path = OsStr::from_bytes(path);
    let target = match (link_to, header.entry_type()) {
        (Some(target), _) => {
            header.set_entry_type(EntryType::Link);
            Some(target.to_vec())
        }
        (None, EntryType::Symlink) => entry.link_name_bytes().map(Into::into),
        (None, _) => None,
    };
    if header.entry_type() == EntryType::GNUSparse {
        header.set_entry_type(EntryType::Regular);
    }
    // The content must match the size in the header, or it would be read as headers.
    header.set_size(if target.is_some() { 0 } else { entry.size() });
    match target {
        Some(target) => to.append_link(&mut header, path, OsStr::from_bytes(&target)),
        None => to.append_data(&mut header, path, entry),
    }
}

/// A header for something that the importer adds, owned by root.
pub fn header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    if kind != EntryType::Regular {
        header.set_entry_type(kind);
    }
    header.set_size(size);
    header.set_mode(mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}
