//! A byte range of a file: the whole file, or a member of an archive read in place.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nube_disk::{HEAD_BYTES_MAX, Pieces, Refused, TAIL_BYTES_MAX};
use rustix::fs::OFlags;

use crate::error::{Context, Error, InFile, Result};
use crate::progress::{Counted, Meter};

/// Displays as the user knows it, such as "`disk.vmdk` in `vm.ova`".
#[derive(Debug, Clone)]
pub struct Part {
    backing: Arc<Backing>,
    at: u64,
    len: u64,
    name: String,
}

#[derive(Debug)]
struct Backing {
    file: File,
    path: PathBuf,
    len: u64,
    /// Removed with its last part, so that an import holds few intermediate files at once.
    is_temporary: bool,
}

impl Drop for Backing {
    fn drop(&mut self) {
        if self.is_temporary {
            // If this fails, the file goes with the scratch directory.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

impl Part {
    /// A whole regular file.
    pub fn open(path: &Path) -> Result<Self> {
        Self::with(path, format!("`{}`", path.display()), false)
    }

    /// A whole file in the scratch directory.
    pub fn temporary(path: &Path, name: impl fmt::Display) -> Result<Self> {
        Self::with(path, name.to_string(), true)
    }

    fn with(path: &Path, name: String, is_temporary: bool) -> Result<Self> {
        // Opening a FIFO must not block.
        let flags = OFlags::NONBLOCK.bits().cast_signed();
        let file = File::options().read(true).custom_flags(flags).open(path);
        let file = file.context(&name)?;
        let metadata = file.metadata().context(&name)?;
        if !metadata.is_file() {
            return Err(Error::failed(format!("{name} is not a regular file")));
        }
        let path = path.to_owned();
        let len = metadata.len();
        let backing = Arc::new(Backing {
            file,
            path,
            len,
            is_temporary,
        });
        Ok(Self {
            backing,
            at: 0,
            len,
            name,
        })
    }

    pub fn named(self, name: impl fmt::Display) -> Self {
        let name = name.to_string();
        Self { name, ..self }
    }

    /// Returns `None` if the range ends after this part.
    pub fn slice(&self, at: u64, len: u64) -> Option<Self> {
        (at.checked_add(len)? <= self.len).then(|| Self {
            at: self.at + at,
            len,
            ..self.clone()
        })
    }

    pub fn len(&self) -> u64 {
        self.len
    }

    /// The length without holes, as far as the file system reports them.
    pub fn allocated(&self) -> Result<u64> {
        let blocks = self.backing.file.metadata().context(self)?.blocks();
        Ok(self
            .len
            .min(blocks.saturating_mul(crate::convert::SECTOR_BYTES)))
    }

    /// The file, and the offset of this part in it.
    pub fn file(&self) -> (&File, u64) {
        (&self.backing.file, self.at)
    }

    /// Returns `None` if this is less than a whole file.
    pub fn path(&self) -> Option<&Path> {
        (self.len == self.backing.len).then_some(&self.backing.path)
    }

    /// Up to `len` bytes: fewer only at the end of the part.
    pub fn read(&self, at: u64, len: usize) -> Result<Vec<u8>> {
        let rest = usize::try_from(self.len.saturating_sub(at)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; len.min(rest)];
        let at = self.at + at.min(self.len);
        let read = self.backing.file.read_exact_at(&mut bytes, at);
        read.context(self)?;
        Ok(bytes)
    }

    /// Reads the whole part into memory, and fails if it is longer than `bytes_max`.
    pub fn text(&self, bytes_max: usize) -> Result<Vec<u8>> {
        if self.len > bytes_max as u64 {
            let text = format!("{self} is longer than {bytes_max} bytes");
            return Err(Error::failed(text));
        }
        self.read(0, bytes_max)
    }

    /// Runs a check of the first and last bytes.
    pub fn inspect<T>(&self, check: impl FnOnce(Pieces<'_>) -> Result<T, Refused>) -> Result<T> {
        let head = self.read(0, HEAD_BYTES_MAX)?;
        let tail_at = self.len.saturating_sub(TAIL_BYTES_MAX as u64);
        let pieces = Pieces {
            head: &head,
            tail: &self.read(tail_at, TAIL_BYTES_MAX)?,
            len: self.len,
        };
        check(pieces).in_file(self)
    }

    pub fn reader(&self) -> Reader {
        Reader {
            part: self.clone(),
            position: 0,
        }
    }

    pub fn metered<'a>(&self, meter: &'a dyn Meter) -> impl Read + use<'a> {
        Counted::new(self.reader(), meter)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl nube_disk::tables::ReadAt for Part {
    fn len(&self) -> u64 {
        self.len
    }

    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.backing.file.read_exact_at(buffer, self.at + at)
    }
}

pub struct Reader {
    part: Part,
    position: u64,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let rest = self.part.len.saturating_sub(self.position);
        if rest == 0 {
            return Ok(0);
        }
        let len = usize::try_from(rest).map_or(buffer.len(), |rest| rest.min(buffer.len()));
        let (file, at) = self.part.file();
        let count = file.read_at(&mut buffer[..len], at + self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Reader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(at) => Some(at),
            SeekFrom::End(by) => self.part.len.checked_add_signed(by),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
