//! Zip archives. A member is extracted on first use, which verifies its CRC.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom};
use std::rc::Rc;

use nube_disk::Refused;
use zip::ZipArchive;
use zip::result::ZipError;

use crate::error::{COPY_AGAIN, Error, InFile, Result};
use crate::part::{Part, Reader};
use crate::workspace::{self, Workspace};

/// The library keeps the whole central directory in memory.
const DIRECTORY_BYTES_MAX: u64 = 8 << 20;

pub struct Files {
    pub archive: Part,
    zip: RefCell<ZipArchive<Bounded>>,
    members: BTreeMap<String, usize>,
    extracted: RefCell<BTreeMap<usize, Part>>,
}

impl Files {
    pub fn open(archive: Part) -> Result<Self> {
        let bytes_left = Rc::new(Cell::new(DIRECTORY_BYTES_MAX));
        let mut zip = ZipArchive::new(Bounded {
            reader: archive.reader(),
            bytes_left: Rc::clone(&bytes_left),
        })
        .map_err(|_| {
            let mib_max = DIRECTORY_BYTES_MAX >> 20;
            Error::failed(format!(
                "{archive}: the zip archive is cut off, or its directory is damaged or larger \
                 than {mib_max} MiB"
            ))
            .hint(COPY_AGAIN)
        })?;
        // The limit applies only to the central directory, which has now been read.
        bytes_left.set(u64::MAX);
        if zip.len() > super::FILES_MAX {
            return Err(super::too_many(&archive));
        }
        let mut members = BTreeMap::new();
        for index in 0..zip.len() {
            let member = zip.by_index_raw(index);
            let member = member.map_err(|error| refusal(&archive, error))?;
            // Some Windows programs separate with backslashes.
            let raw = String::from_utf8_lossy(member.name_raw()).replace('\\', "/");
            let name = super::tar::plain_name(&raw).in_file(&archive)?;
            if member.is_symlink() {
                return Err(Refused::Archive("it holds links")).in_file(&archive);
            }
            if !member.is_dir() {
                members.insert(name, index);
            }
        }
        Ok(Self {
            archive,
            zip: RefCell::new(zip),
            members,
            extracted: RefCell::default(),
        })
    }

    pub fn names(&self) -> Vec<String> {
        self.members.keys().cloned().collect()
    }

    pub fn has(&self, name: &str) -> bool {
        self.members.contains_key(name)
    }

    pub fn head(&self, name: &str, len: usize) -> Result<Vec<u8>> {
        let mut zip = self.zip.borrow_mut();
        let member = zip.by_index(self.members[name]);
        let member = member.map_err(|error| refusal(&self.archive, error))?;
        let mut head = Vec::new();
        let read = member.take(len as u64).read_to_end(&mut head);
        read.map_err(|error| workspace::unreadable(&self.archive, &error))?;
        Ok(head)
    }

    pub fn extract(&self, work: &Workspace<'_>, name: &str, display_name: &str) -> Result<Part> {
        let index = self.members[name];
        if let Some(file) = self.extracted.borrow().get(&index) {
            return Ok(file.clone());
        }
        let mut zip = self.zip.borrow_mut();
        let member = zip.by_index(index);
        let member = member.map_err(|error| refusal(&self.archive, error))?;
        let meter = work.progress.meter("unpacking", member.size());
        let file = work.store(display_name, crate::progress::Counted::new(member, &*meter))?;
        self.extracted.borrow_mut().insert(index, file.clone());
        Ok(file)
    }
}

fn refusal(archive: &Part, error: ZipError) -> Error {
    match error {
        ZipError::Io(error) => workspace::unreadable(archive, &error),
        ZipError::InvalidArchive(_) => workspace::unreadable(archive, &io::Error::other(error)),
        error => Error::failed(format!("{archive}: {error}"))
            .hint("unpack it yourself, and import the result"),
    }
}

/// A reader that fails once it has read more than a number of bytes.
struct Bounded {
    reader: Reader,
    bytes_left: Rc<Cell<u64>>,
}

impl Read for Bounded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.reader.read(buffer)?;
        let left = self.bytes_left.get().checked_sub(count as u64);
        self.bytes_left
            .set(left.ok_or(io::ErrorKind::FileTooLarge)?);
        Ok(count)
    }
}

impl Seek for Bounded {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.reader.seek(to)
    }
}
