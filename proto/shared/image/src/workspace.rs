//! The intermediate files of one import, and the limits that stop a decompression bomb.
//!
//! The limits are relative to the bytes that the user supplied, and count all steps together,
//! so nesting gains nothing.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nube_types::limits::IMAGE_DISK_BYTES_MAX;

use crate::cache::{self, Scratch};
use crate::error::{COPY_AGAIN, Context, Error, Result};
use crate::part::Part;
use crate::progress::Progress;

/// The most that data may expand. Operating systems compress to about a fifth.
pub const DATA_RATIO_MAX: u64 = 64;
/// This much data is allowed on top of the ratio, so that small inputs pass.
const DATA_FREE_BYTES: u64 = 256 << 20;
/// Zeros take time but no space. gzip and zip reach a ratio of 1032 on them.
const TOTAL_RATIO_MAX: u64 = 1100;
const TOTAL_FREE_BYTES: u64 = 2 << 30;
const BUFFER_BYTES: usize = 1 << 20;
/// Runs of zeros of this length become holes.
const BLOCK_BYTES: usize = 4096;

pub struct Workspace<'a> {
    pub scratch: &'a Scratch,
    pub progress: &'a dyn Progress,
    /// How many disks besides the boot disk are wanted, and those that were found.
    pub data_disks_max: usize,
    pub data_disks: RefCell<Vec<Part>>,
    input_bytes: Cell<u64>,
    /// The files of a folder that `input_bytes` already includes.
    counted: RefCell<BTreeSet<Option<PathBuf>>>,
    /// The bytes written so far, without the runs of zeros.
    data_bytes: Cell<u64>,
    /// The bytes written so far, with the runs of zeros.
    total_bytes: Cell<u64>,
    files: Cell<u32>,
}

impl<'a> Workspace<'a> {
    pub fn new(scratch: &'a Scratch, progress: &'a dyn Progress) -> Self {
        Self {
            scratch,
            progress,
            data_disks_max: 0,
            data_disks: RefCell::default(),
            input_bytes: Cell::new(0),
            counted: RefCell::default(),
            data_bytes: Cell::new(0),
            total_bytes: Cell::new(0),
            files: Cell::new(0),
        }
    }

    /// Counts bytes that the user supplied.
    pub fn add_input(&self, bytes: u64) {
        self.input_bytes.update(|sum| sum.saturating_add(bytes));
    }

    /// Counts a file of a folder once, however often a descriptor names it.
    pub fn add_folder_input(&self, file: &Part) {
        let path = file.path().map(Path::to_owned);
        if self.counted.borrow_mut().insert(path) {
            self.add_input(file.len());
        }
    }

    pub fn input_bytes(&self) -> u64 {
        self.input_bytes.get()
    }

    /// An unused path in the scratch directory.
    pub fn new_path(&self) -> PathBuf {
        self.files.update(|count| count + 1);
        self.scratch.path().join(self.files.get().to_string())
    }

    /// A new file that errors call `name`.
    pub fn create(&self, name: impl Display) -> Result<Writer<'_>> {
        let path = self.new_path();
        let file = File::create_new(&path).context(path.display())?;
        Ok(Writer {
            work: self,
            file,
            path,
            name: name.to_string(),
            position: 0,
            is_input: false,
        })
    }

    pub fn store(&self, name: impl Display, content: impl Read) -> Result<Part> {
        let mut writer = self.create(name)?;
        writer.copy(content)?;
        writer.finish()
    }

    /// Stores what the user sends through a pipe.
    pub fn store_input(&self, name: impl Display, content: impl Read) -> Result<Part> {
        let mut writer = self.create(name)?;
        writer.is_input = true;
        writer.copy(content)?;
        writer.finish()
    }

    /// The part as a file of its own.
    pub fn whole(&self, part: &Part) -> Result<Part> {
        if part.path().is_some() {
            return Ok(part.clone());
        }
        let meter = self.progress.meter("unpacking", part.len());
        self.store(part, part.metered(&*meter))
    }

    /// Counts written bytes, without and with zeros, and fails if either sum passes its limit.
    fn spend(&self, name: &str, data: u64, total: u64) -> Result<()> {
        self.data_bytes.update(|sum| sum + data);
        self.total_bytes.update(|sum| sum + total);
        let limits = [
            (&self.data_bytes, DATA_RATIO_MAX, DATA_FREE_BYTES),
            (&self.total_bytes, TOTAL_RATIO_MAX, TOTAL_FREE_BYTES),
        ];
        for (spent, ratio, free) in limits {
            if spent.get().saturating_sub(free) > self.input_bytes().saturating_mul(ratio) {
                let free = free >> 20;
                let text = format!(
                    "{name} expands to more than {ratio} times the input plus {free} MiB, \
                     as a decompression bomb does"
                );
                let hint = "if you trust the file, unpack it yourself and import the result";
                return Err(Error::failed(text).hint(hint));
            }
        }
        Ok(())
    }
}

/// Writes a sparse file. No range may be written twice: zeros are skipped.
pub struct Writer<'a> {
    work: &'a Workspace<'a>,
    file: File,
    path: PathBuf,
    name: String,
    position: u64,
    is_input: bool,
}

impl Writer<'_> {
    pub fn position(&self) -> u64 {
        self.position
    }

    pub fn seek(&mut self, to: u64) -> Result<()> {
        if to > IMAGE_DISK_BYTES_MAX {
            let tib_max = IMAGE_DISK_BYTES_MAX >> 40;
            let text = format!("{} is larger than {tib_max} TiB", self.name);
            return Err(Error::failed(text));
        }
        self.position = to;
        Ok(())
    }

    /// Copies until the end of `from`, and returns the number of bytes.
    pub fn copy(&mut self, mut from: impl Read) -> Result<u64> {
        let start = self.position;
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let count = fill(&mut from, &mut buffer);
            match count.map_err(|error| unreadable(&self.name, &error))? {
                0 => return Ok(self.position - start),
                count => self.write(&buffer[..count])?,
            }
        }
    }

    /// Writes at the current position, and leaves holes for blocks of zeros.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let start = self.position;
        self.seek(start + bytes.len() as u64)?;
        // Adjacent blocks with data are joined into runs, which take one write each.
        let mut runs: Vec<std::ops::Range<usize>> = Vec::new();
        for (number, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
            if block == &[0; BLOCK_BYTES][..block.len()] {
                continue;
            }
            let at = number * BLOCK_BYTES;
            match runs.last_mut() {
                Some(run) if run.end == at => run.end += block.len(),
                _ => runs.push(at..at + block.len()),
            }
        }
        match self.is_input {
            true => self.work.add_input(bytes.len() as u64),
            false => {
                let data = runs.iter().map(|run| run.len() as u64).sum();
                self.work.spend(&self.name, data, bytes.len() as u64)?;
            }
        }
        if !runs.is_empty() {
            cache::check_space(&self.path, 0)?;
        }
        for run in runs {
            let at = start + run.start as u64;
            let written = self.file.write_all_at(&bytes[run], at);
            written.context(self.path.display())?;
        }
        Ok(())
    }

    /// Ends the file at the current position.
    pub fn finish(self) -> Result<Part> {
        let sized = self.file.set_len(self.position);
        sized.context(self.path.display())?;
        Part::temporary(&self.path, self.name)
    }
}

/// Reads until the buffer is full or the input ends.
pub fn fill(from: &mut impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut done = 0;
    while done < buffer.len() {
        match from.read(&mut buffer[done..]) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// A tar builder needs this.
impl io::Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = Writer::write(self, bytes);
        written.map_err(|error| io::Error::new(io::ErrorKind::FileTooLarge, error))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The error for a compressed stream or archive that cannot be read to its end.
pub fn unreadable(name: impl Display, error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            Error::failed(format!("{name}: the file is cut off ({error})")).hint(COPY_AGAIN)
        }
        io::ErrorKind::FileTooLarge => Error::failed(format!("{name}: {error}")),
        _ if error.raw_os_error().is_some() => Error::failed(format!("{name}: {error}")),
        _ => Error::failed(format!("{name}: the file is damaged ({error})")).hint(COPY_AGAIN),
    }
}
