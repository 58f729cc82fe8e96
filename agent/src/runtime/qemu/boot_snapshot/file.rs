//! Stores boot snapshots on disk, so that a restarted agent need not rebuild them.
//!
//! ```text
//!  length of the header │ header (JSON) │ devices │ page number, page │ … │ SHA-256
//! ```
//! Zero pages are left out. The snapshot's disk is a separate file, whose digest is in the header.
//! A snapshot that fails verification is not used.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::SystemTime;

use nube_os::durable;
use ring::digest;
use serde::{Deserialize, Serialize};

use super::ids::Mark;
use super::{BootSnapshot, memory_file, reopen, seal};

const PAGE: usize = 4096;
/// Disk budget for all snapshots. The least recently used ones are evicted.
const BYTES_MAX: u64 = 4 << 30;
/// Devices take half a megabyte.
const DEVICES_BYTES_MAX: u64 = 64 << 20;
const HEADER_BYTES_MAX: u32 = 1 << 20;
const ENDING: &str = "moment";
const DISK_ENDING: &str = "disk";

#[derive(Serialize, Deserialize)]
struct Header {
    memory_mib: u64,
    devices_bytes: u64,
    pages: u64,
    marks: Vec<Mark>,
    disk_sha256: Option<String>,
}

fn path(directory: &Path, key: &str) -> PathBuf {
    directory.join(key).with_extension(ENDING)
}

fn disk_path(directory: &Path, key: &str) -> PathBuf {
    directory.join(key).with_extension(DISK_ENDING)
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Loads and verifies a stored snapshot. Returns `None` if there is no file for the key.
pub fn read(directory: &Path, key: &str) -> io::Result<Option<BootSnapshot>> {
    let file = match File::open(path(directory, key)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    // Best effort: the time only orders what is removed first.
    let _ = file.set_modified(SystemTime::now());
    let mut reader = Digesting::new(BufReader::with_capacity(1 << 20, file));
    let mut length = [0; 4];
    reader.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    if length > HEADER_BYTES_MAX {
        return Err(invalid("its header is too long"));
    }
    let mut header = vec![0; length as usize];
    reader.read_exact(&mut header)?;
    let header: Header = serde_json::from_slice(&header)?;
    if header.devices_bytes > DEVICES_BYTES_MAX {
        return Err(invalid("its devices are too large"));
    }
    let mut devices = vec![0; header.devices_bytes as usize];
    reader.read_exact(&mut devices)?;
    let memory = File::from(memory_file(super::MEMORY_NAME, header.memory_mib << 20)?);
    let mut page = [0; PAGE];
    for _ in 0..header.pages {
        let mut number = [0; 8];
        reader.read_exact(&mut number)?;
        reader.read_exact(&mut page)?;
        let number = u64::from_le_bytes(number);
        if number >= (header.memory_mib << 20) / PAGE as u64 {
            return Err(invalid("a page lies outside of its memory"));
        }
        memory.write_all_at(&page, number * PAGE as u64)?;
    }
    // The checksum at the end covers everything before it, so it is read past the hasher.
    let computed = reader.digest.finish();
    let mut stored = [0; digest::SHA256_OUTPUT_LEN];
    reader.inner.read_exact(&mut stored)?;
    if computed.as_ref() != stored {
        return Err(invalid("its checksum does not match"));
    }
    let memory = memory.into();
    seal(&memory)?;
    let disk = match &header.disk_sha256 {
        None => None,
        Some(expected) => {
            let disk = File::open(disk_path(directory, key))?;
            if &digest_of(&disk)? != expected {
                return Err(invalid("the checksum of its disk does not match"));
            }
            Some(disk)
        }
    };
    Ok(Some(BootSnapshot {
        memory,
        memory_mib: header.memory_mib,
        devices: devices_file(&devices)?,
        marks: header.marks,
        disk,
        has_served: AtomicBool::new(false),
    }))
}

fn digest_of(file: &File) -> io::Result<String> {
    let mut context = digest::Context::new(&digest::SHA256);
    let mut piece = vec![0; 1 << 20];
    let mut at = 0;
    loop {
        let count = file.read_at(&mut piece, at)?;
        if count == 0 {
            return Ok(hex::encode(context.finish()));
        }
        context.update(&piece[..count]);
        at += count as u64;
    }
}

/// Moves the builder VM's disk next to the snapshot file, which is written afterwards.
pub fn keep_disk(directory: &Path, key: &str, disk: &Path) -> io::Result<File> {
    let path = disk_path(directory, key);
    fs::rename(disk, &path)?;
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(file)
}

/// A sealed memfd with a VM's device state.
pub fn devices_file(bytes: &[u8]) -> io::Result<std::os::fd::OwnedFd> {
    let file = File::from(memory_file("nube-devices", bytes.len() as u64)?);
    file.write_all_at(bytes, 0)?;
    let file = file.into();
    seal(&file)?;
    Ok(file)
}

/// Evicts old snapshots as needed, and writes this one atomically. Blocks.
pub fn write(directory: &Path, key: &str, snapshot: &BootSnapshot) -> io::Result<()> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    let memory = File::from(reopen(&snapshot.memory)?);
    let mut devices = Vec::new();
    File::from(reopen(&snapshot.devices)?).read_to_end(&mut devices)?;
    let pages = used_pages(&memory)?;
    make_room(directory, (pages.len() * PAGE) as u64)?;
    let header = serde_json::to_vec(&Header {
        memory_mib: snapshot.memory_mib,
        devices_bytes: devices.len() as u64,
        pages: pages.len() as u64,
        marks: snapshot.marks.clone(),
        disk_sha256: snapshot.disk.as_ref().map(digest_of).transpose()?,
    })?;
    let length = u32::try_from(header.len()).map_err(io::Error::other)?;
    durable::write_with(&path(directory, key), 0o600, |file| {
        let mut writer = Digesting::new(BufWriter::with_capacity(1 << 20, file));
        writer.write_all(&length.to_le_bytes())?;
        writer.write_all(&header)?;
        writer.write_all(&devices)?;
        let mut page = [0; PAGE];
        for number in &pages {
            memory.read_exact_at(&mut page, number * PAGE as u64)?;
            writer.write_all(&number.to_le_bytes())?;
            writer.write_all(&page)?;
        }
        let digest = writer.digest.finish();
        writer.inner.write_all(digest.as_ref())?;
        writer.inner.flush()
    })
}

/// Numbers of the pages that hold anything.
fn used_pages(memory: &File) -> io::Result<Vec<u64>> {
    let length = memory.metadata()?.len();
    let mut used = Vec::new();
    let mut piece = vec![0; 256 * PAGE];
    let mut at = 0;
    while at < length {
        let count = memory.read_at(&mut piece, at)?;
        if count == 0 {
            break;
        }
        for (index, page) in piece[..count].chunks(PAGE).enumerate() {
            // A slice comparison is fast in debug builds too.
            if page != &[0; PAGE][..page.len()] {
                used.push(at / PAGE as u64 + index as u64);
            }
        }
        at += count as u64;
    }
    Ok(used)
}

/// Evicts the least recently used snapshots until this many more bytes fit.
fn make_room(directory: &Path, bytes: u64) -> io::Result<()> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        // Skips the directory of a build in progress.
        if path.extension().is_some_and(|ending| ending == ENDING) {
            let size = |path: &Path| fs::metadata(path).map_or(0, |metadata| metadata.len());
            let disk = path.with_extension(DISK_ENDING);
            let last_used = fs::metadata(&path)?.modified()?;
            files.push((last_used, size(&path) + size(&disk), path));
        }
    }
    files.sort();
    let mut total_bytes: u64 = files.iter().map(|(_, size, _)| size).sum();
    for (_, size, path) in files {
        if total_bytes.saturating_add(bytes) <= BYTES_MAX {
            break;
        }
        fs::remove_file(&path)?;
        let _ = fs::remove_file(path.with_extension(DISK_ENDING));
        total_bytes -= size;
    }
    Ok(())
}

/// Removes what an earlier agent left unfinished: builder directories, and files that belong to no
/// snapshot.
pub fn sweep(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        let _ = match path.extension().and_then(|ending| ending.to_str()) {
            _ if path.is_dir() => fs::remove_dir_all(path),
            Some(ENDING) => Ok(()),
            Some(DISK_ENDING) if path.with_extension(ENDING).exists() => Ok(()),
            _ => fs::remove_file(path),
        };
    }
}

/// Best effort: anything left over is verified when it is read.
pub fn remove(directory: &Path, key: &str) {
    for path in [path(directory, key), disk_path(directory, key)] {
        if let Err(error) = fs::remove_file(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove a boot snapshot");
        }
    }
}

/// Passes bytes on and takes their digest.
struct Digesting<T> {
    inner: T,
    digest: digest::Context,
}

impl<T> Digesting<T> {
    fn new(inner: T) -> Self {
        Self {
            inner,
            digest: digest::Context::new(&digest::SHA256),
        }
    }
}

impl<T: Read> Read for Digesting<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.digest.update(&buffer[..count]);
        Ok(count)
    }
}

impl<T: Write> Write for Digesting<T> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(buffer)?;
        self.digest.update(&buffer[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
