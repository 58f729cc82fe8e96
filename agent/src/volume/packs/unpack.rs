//! Decompresses the chunks of a backup, verifies them, and writes them to a disk's file.
//!
//! The writes bypass the page cache where the file allows it. Filling the cache costs more CPU time
//! than the rest of a restore, and evicts what the guests need.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nube_proto::agent::v1::PackedChunk;
use ring::digest::{SHA256, digest};
use zstd::bulk::Decompressor;

use super::damaged;
use crate::host::direct_io;
use crate::volume::changes::{CHUNK_BYTES, offset};

/// Direct I/O needs addresses and lengths that are multiples of the disk's largest sector.
const ALIGNMENT_BYTES: usize = 4096;
/// A restore syncs after this many chunks, because the disk has a cache too. One sync at the end
/// would hold up the disk's other users, such as a controller, for seconds.
const CHUNKS_PER_SYNC: usize = (16 << 20) / CHUNK_BYTES;

/// The file that a restore fills.
pub struct Target {
    cached: Arc<File>,
    /// The same file, opened for direct I/O.
    direct: Option<File>,
    length: u64,
    writes: AtomicUsize,
}

impl Target {
    pub fn new(cached: Arc<File>) -> io::Result<Self> {
        Ok(Self {
            direct: open_direct(&cached)?,
            length: cached.metadata()?.len(),
            cached,
            writes: AtomicUsize::new(0),
        })
    }

    /// `bytes` must start at an aligned address.
    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        if at + bytes.len() as u64 > self.length {
            return Err(damaged("it is larger than the volume"));
        }
        // Only a disk's last chunk can have an odd length.
        let is_aligned = bytes.len().is_multiple_of(ALIGNMENT_BYTES);
        let direct = self.direct.as_ref().filter(|_| is_aligned);
        direct.unwrap_or(&self.cached).write_all_at(bytes, at)?;
        let count = self.writes.fetch_add(1, Ordering::Relaxed) + 1;
        match count.is_multiple_of(CHUNKS_PER_SYNC) {
            true => self.cached.sync_data(),
            false => Ok(()),
        }
    }
}

fn open_direct(file: &File) -> io::Result<Option<File>> {
    if !direct_io::is_safe(file)? {
        return Ok(None);
    }
    let opened = File::options()
        .write(true)
        .custom_flags(libc::O_DIRECT)
        .open(format!("/proc/self/fd/{}", file.as_raw_fd()));
    match opened {
        // ext4 refuses direct I/O if it journals data.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(None),
        opened => opened.map(Some),
    }
}

/// Handles one chunk at a time. It keeps its buffers, because new ones would cost page faults.
pub struct Unpacker {
    decompressor: Decompressor<'static>,
    stored: Vec<u8>,
    /// The decompressed chunk. It starts at the first aligned address of this buffer.
    plain: Vec<u8>,
}

impl Unpacker {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            decompressor: Decompressor::new()?,
            stored: Vec::new(),
            plain: vec![0; CHUNK_BYTES + ALIGNMENT_BYTES],
        })
    }

    /// Returns the buffer that the caller must fill with the chunk's stored form.
    pub fn input_for(&mut self, chunk: &PackedChunk) -> &mut [u8] {
        let length = (chunk.stored_bytes as usize).min(2 * CHUNK_BYTES);
        self.stored.resize(length, 0);
        &mut self.stored
    }

    /// Decompresses and verifies the chunk, and writes it at each of its positions.
    pub fn write(&mut self, chunk: &PackedChunk, disk: &Target) -> io::Result<()> {
        if chunk.positions.is_empty() {
            return Ok(());
        }
        let start = self.plain.as_ptr().align_offset(ALIGNMENT_BYTES);
        let buffer = &mut self.plain[start..start + CHUNK_BYTES];
        let length = self.decompressor.decompress_to_buffer(&self.stored, buffer);
        let bytes = length.ok().map(|length| &buffer[..length]);
        let bytes = bytes.filter(|bytes| digest(&SHA256, bytes).as_ref() == chunk.sha256);
        let bytes = bytes.ok_or_else(|| damaged("its data was altered"))?;
        let mut offsets = chunk.positions.iter().copied().map(offset);
        offsets.try_for_each(|at| disk.write(bytes, at))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn write(data: &[u8], digested: &[u8], positions: &[u32], disk: &Target) -> io::Result<()> {
        let stored = zstd::bulk::compress(data, 1)?;
        let chunk = PackedChunk {
            sha256: digest(&SHA256, digested).as_ref().to_vec().into(),
            stored_bytes: stored.len() as u32,
            positions: positions.to_vec(),
        };
        let mut unpacker = Unpacker::new()?;
        unpacker.input_for(&chunk).copy_from_slice(&stored);
        unpacker.write(&chunk, disk)
    }

    #[test]
    fn whole_and_short_chunks_arrive_and_altered_ones_do_not() -> io::Result<()> {
        let (whole, short) = (vec![7; CHUNK_BYTES], vec![9; 513]);
        let file = Arc::new(tempfile::tempfile()?);
        file.set_len((2 * CHUNK_BYTES + short.len()) as u64)?;
        let disk = Target::new(Arc::clone(&file))?;
        write(&whole, &whole, &[0, 1], &disk)?;
        write(&short, &short, &[2], &disk)?;

        let altered = write(&short, &whole, &[0], &disk).expect_err("altered");
        assert!(altered.to_string().contains("was altered"), "{altered}");
        let beyond = write(&whole, &whole, &[2], &disk).expect_err("too large");
        assert!(beyond.to_string().contains("larger than"), "{beyond}");

        let expected = [&whole[..], &whole, &short].concat();
        let mut contents = vec![0; expected.len()];
        file.read_exact_at(&mut contents, 0)?;
        assert!(contents == expected);
        Ok(())
    }
}
