//! Tar archives. One pass over the headers finds out what the archive is; members are then
//! read in place.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{BufReader, Read};

use nube_disk::Refused;
use nube_disk::sparse::Map;
use nube_types::limits::IMAGE_DISK_BYTES_MAX;
use tar::{Archive, EntryType};

use super::FILES_MAX;
use crate::archive::{self, Member};
use crate::error::{Context, Error, InFile, Result};
use crate::part::Part;
use crate::rootfs::{Root, RootFinder};
use crate::workspace::{self, Workspace};

/// Maximum length of a chain of links.
const LINKS_MAX: usize = 8;

pub enum Scan {
    Rootfs(Root),
    Files(Files),
}

pub struct Files {
    pub archive: Part,
    members: BTreeMap<String, Stored>,
    /// Why `names` refuses the archive: the first member that an export of a VM would not have.
    oddity: Option<Refused>,
    /// The sparse members that have been written out, by name.
    expanded: RefCell<BTreeMap<String, Part>>,
}

enum Stored {
    Plain(Part),
    /// GNU's sparse format: the archive from the member's header on.
    GnuSparse(Part),
    /// POSIX sparse format 1.0: the map and the data, and the length with holes.
    PaxSparse(Part, u64),
    /// `docker save` stores a layer that occurs twice as a link.
    Link(String),
}

/// Determines whether the archive is a root file system, and otherwise indexes its files.
pub fn scan(archive: &Part) -> Result<Scan> {
    let mut files = Files {
        archive: archive.clone(),
        members: BTreeMap::new(),
        oddity: None,
        expanded: RefCell::default(),
    };
    let mut finder = RootFinder::default();
    let has_end = archive::each_member(archive, |member| {
        finder.inspect(member)?;
        // A root file system has far more members, and needs no index.
        if files.members.len() <= FILES_MAX {
            files.add(member)?;
        }
        Ok(())
    })?;
    let Some(root) = finder.finish(archive)? else {
        return Ok(Scan::Files(files));
    };
    // Some OVA writers omit the end marker, but there a descriptor lists the files.
    match has_end {
        true => Ok(Scan::Rootfs(root)),
        false => Err(Refused::Cut("the archive's end marker")).in_file(archive),
    }
}

impl Files {
    /// Adds a member to the index, and records whether a VM's export could not contain it.
    fn add(&mut self, member: &Member<'_, impl Read>) -> Result<()> {
        let pax = |key: &str| member.pax(key).map(String::from_utf8_lossy);
        let path = String::from_utf8_lossy(&member.entry.path_bytes()).into_owned();
        let path = pax("GNU.sparse.name").map_or(path, Into::into);
        let kind = member.entry.header().entry_type();
        let name = match plain_name(&path) {
            Ok(name) => name,
            Err(refused) => {
                self.oddity.get_or_insert(refused);
                return Ok(());
            }
        };
        let target = member.entry.link_name_bytes().unwrap_or_default();
        let target = String::from_utf8_lossy(&target);
        let real_size = pax("GNU.sparse.realsize").and_then(|size| size.parse().ok());
        let stored = match (kind, real_size) {
            (EntryType::Directory, _) => return Ok(()),
            _ if member.pax("GNU.sparse.size").is_some() => {
                let text = format!("{}: `{name}` has an old sparse format", self.archive);
                let hint = "unpack it with `tar`, and import the result";
                return Err(Error::failed(text).hint(hint));
            }
            (EntryType::Regular, Some(len)) => Some(Stored::PaxSparse(member.data.clone(), len)),
            (EntryType::Regular, None) => Some(Stored::Plain(member.data.clone())),
            (EntryType::GNUSparse, _) => {
                let at = member.entry.raw_header_position();
                let rest = self.archive.slice(at, self.archive.len() - at);
                rest.map(Stored::GnuSparse)
            }
            (EntryType::Symlink, _) => symlink_target(&name, &target).map(Stored::Link),
            (EntryType::Link, _) => plain_name(&target).ok().map(Stored::Link),
            _ => None,
        };
        let oddity = match kind {
            EntryType::Symlink | EntryType::Link => Some("it holds links"),
            _ if stored.is_none() => Some("it holds more than plain files"),
            _ if self.members.contains_key(&name) => Some("it holds two files of one name"),
            _ => None,
        };
        self.oddity = self.oddity.take().or(oddity.map(Refused::Archive));
        self.members.extend(stored.map(|stored| (name, stored)));
        Ok(())
    }

    pub fn names(&self) -> Result<Vec<String>> {
        match &self.oddity {
            Some(refused) => Err(Error::refused(&self.archive, refused)),
            None => Ok(self.members.keys().cloned().collect()),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.members.contains_key(name)
    }

    pub fn is_link(&self, name: &str) -> bool {
        matches!(self.members.get(name), Some(Stored::Link(_)))
    }

    /// Opens a member, following links and expanding sparse files. A broken link gives `None`.
    pub fn open(
        &self,
        work: &Workspace<'_>,
        name: &str,
        display_name: &str,
    ) -> Result<Option<Part>> {
        if let Some(file) = self.expanded.borrow().get(name) {
            return Ok(Some(file.clone()));
        }
        let mut member = self.members.get(name);
        for _ in 0..LINKS_MAX {
            if let Some(Stored::Link(target)) = member {
                member = self.members.get(target);
            }
        }
        let file = match member {
            None | Some(Stored::Link(_)) => return Ok(None),
            Some(Stored::Plain(data)) => return Ok(Some(data.clone().named(display_name))),
            Some(Stored::GnuSparse(rest)) => expand_gnu(work, rest, display_name)?,
            Some(Stored::PaxSparse(data, len)) => expand_pax(work, data, *len, display_name)?,
        };
        let mut expanded = self.expanded.borrow_mut();
        Ok(Some(expanded.entry(name.into()).or_insert(file).clone()))
    }
}

fn expand_gnu(work: &Workspace<'_>, rest: &Part, display_name: &str) -> Result<Part> {
    let broken = |error| workspace::unreadable(display_name, &error);
    let meter = work.progress.meter("unpacking", rest.len());
    let mut archive = Archive::new(BufReader::with_capacity(1 << 20, rest.metered(&*meter)));
    let entry = archive.entries().map_err(broken)?.next();
    let mut entry = entry
        .ok_or("no header")
        .context(display_name)?
        .map_err(broken)?;
    if entry.size() > IMAGE_DISK_BYTES_MAX {
        let bytes = entry.size();
        let bytes_max = IMAGE_DISK_BYTES_MAX;
        return Err(Refused::TooLarge { bytes, bytes_max }).in_file(display_name);
    }
    let path = work.new_path();
    let data_bytes = entry.header().entry_size().map_err(broken)?;
    crate::cache::check_space(&path, data_bytes)?;
    // Unlike reading, this seeks over the holes.
    entry.unpack(&path).map_err(broken)?;
    let readable = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(&path, readable).context(display_name)?;
    Part::temporary(&path, display_name)
}

fn expand_pax(work: &Workspace<'_>, data: &Part, len: u64, display_name: &str) -> Result<Part> {
    let head = data.read(0, nube_disk::records::RECORDS_BYTES_MAX as usize)?;
    let map = Map::parse(&head, len).in_file(display_name)?;
    let meter = work.progress.meter("unpacking", data.len());
    let mut file = work.create(display_name)?;
    let mut at = map.data_at;
    for range in map.ranges {
        let piece = data.slice(at, range.end - range.start);
        let piece = piece
            .ok_or(Refused::Cut("a sparse member"))
            .in_file(display_name)?;
        file.seek(range.start)?;
        at += file.copy(piece.reader())?;
        meter.set(at);
    }
    file.seek(len)?;
    file.finish()
}

/// A member's name without `./`. Names never become paths here, but an archive with a name
/// that would leave its folder is not trusted.
pub fn plain_name(name: &str) -> Result<String, Refused> {
    let plain = archive::normalize(name.as_bytes()).filter(|_| !name.starts_with('/'));
    let plain = plain.ok_or_else(|| {
        Refused::MemberName(name.chars().take(archive::QUOTED_NAME_LEN_MAX).collect())
    })?;
    Ok(String::from_utf8_lossy(&plain).into_owned())
}

/// Returns the member that a symbolic link points to, or `None` if it is outside the archive.
fn symlink_target(link: &str, target: &str) -> Option<String> {
    if target.starts_with('/') || target.len() > archive::PATH_BYTES_MAX {
        return None;
    }
    let mut parts: Vec<&str> = link.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}
