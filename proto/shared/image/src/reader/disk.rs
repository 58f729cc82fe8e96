//! The disk of a backup, as a reader gets it chunk by chunk, and its partitions.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{Read, Write};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::rc::Rc;

use ext4_view::{Ext4, Ext4Read};
use nube_disk::boot;
use nube_proto::agent::v1::reader_message::Message;
use nube_proto::agent::v1::{ReaderChunk, ReaderMessage, ReaderRequest};
use nube_proto::host::reader::{CHUNK_BYTES, MESSAGE_BYTES_MAX, framed};
use nube_proto::v1::{BackupFiles, BackupPartition};
use ring::digest::{SHA256, digest};

use super::{Result, ext4_failure, unreadable};

/// A file system's tables are spread over its disk, and are read again for each file.
const CACHED_CHUNKS: usize = 64;
const EXT4: &str = "ext4";
/// The bytes by which a partition's contents are recognized, and their offset in it.
const SIGNATURES: [(&str, u64, &[u8]); 9] = [
    ("LUKS", 0, b"LUKS\xba\xbe"),
    ("XFS", 0, b"XFSB"),
    ("NTFS", 3, b"NTFS    "),
    ("FAT", 54, b"FAT1"),
    ("FAT", 82, b"FAT32"),
    ("LVM", 512, b"LABELONE"),
    ("swap", 4086, b"SWAPSPACE2"),
    ("Btrfs", 65_600, b"_BHRfS_M"),
    (EXT4, 1080, b"\x53\xef"),
];

type Chunk = Rc<[u8]>;

/// The connection to the controller, with the chunks that it has sent last.
#[derive(Clone)]
pub struct Link {
    socket: Rc<UnixStream>,
    /// The chunk that was used last comes first.
    chunks: Rc<RefCell<VecDeque<(u32, Chunk)>>>,
}

impl Link {
    pub fn new(socket: UnixStream) -> Self {
        Self {
            socket: Rc::new(socket),
            chunks: Rc::default(),
        }
    }

    pub fn send(&self, message: Message) -> Result<()> {
        let message = ReaderMessage {
            message: Some(message),
        };
        (&*self.socket)
            .write_all(&framed(&message))
            .map_err(unreadable)
    }

    pub fn receive<M: prost::Message + Default>(&self) -> Result<M> {
        let mut socket = &*self.socket;
        let mut length = [0; 4];
        socket.read_exact(&mut length).map_err(unreadable)?;
        let mut bytes = vec![0; (u32::from_be_bytes(length) as usize).min(MESSAGE_BYTES_MAX)];
        socket.read_exact(&mut bytes).map_err(unreadable)?;
        M::decode(&*bytes).map_err(unreadable)
    }

    /// Returns a chunk, which is empty if it has only zeros.
    fn chunk(&self, position: u32) -> Result<Chunk> {
        let mut chunks = self.chunks.borrow_mut();
        let cached = chunks.iter().position(|(cached, _)| *cached == position);
        let bytes = match cached.and_then(|index| chunks.remove(index)) {
            Some((_, bytes)) => bytes,
            None => self.fetch(position)?.into(),
        };
        chunks.push_front((position, Rc::clone(&bytes)));
        chunks.truncate(CACHED_CHUNKS);
        Ok(bytes)
    }

    fn fetch(&self, position: u32) -> Result<Vec<u8>> {
        self.send(Message::NeedsChunk(position))?;
        let chunk: ReaderChunk = self.receive()?;
        if chunk.sha256.is_empty() {
            return Ok(Vec::new());
        }
        let bytes = zstd::bulk::decompress(&chunk.stored, CHUNK_BYTES).ok();
        let intact = bytes.filter(|bytes| digest(&SHA256, bytes).as_ref() == chunk.sha256);
        intact.ok_or_else(|| {
            unreadable("its data was altered; `cloudctl backup verify` repairs it if it can")
        })
    }

    fn read(&self, mut at: u64, mut to: &mut [u8]) -> Result<()> {
        while !to.is_empty() {
            let position = u32::try_from(at / CHUNK_BYTES as u64).map_err(unreadable)?;
            let start = (at % CHUNK_BYTES as u64) as usize;
            let (part, rest) = to.split_at_mut(to.len().min(CHUNK_BYTES - start));
            let chunk = self.chunk(position)?;
            let stored = chunk.get(start..).unwrap_or_default();
            let count = stored.len().min(part.len());
            part[..count].copy_from_slice(&stored[..count]);
            part[count..].fill(0);
            at += part.len() as u64;
            to = rest;
        }
        Ok(())
    }
}

struct Partition {
    link: Link,
    bytes: Range<u64>,
}

impl Partition {
    fn read_at(&self, offset: u64, to: &mut [u8]) -> Result<()> {
        let start = self.bytes.start.saturating_add(offset);
        if start.saturating_add(to.len() as u64) > self.bytes.end {
            return Err(unreadable("its file system reaches beyond its partition"));
        }
        self.link.read(start, to)
    }

    fn file_system(&self) -> Result<&'static str> {
        for (name, offset, signature) in SIGNATURES {
            let mut bytes = vec![0; signature.len()];
            if self.size_bytes() >= offset + signature.len() as u64 {
                self.read_at(offset, &mut bytes)?;
            }
            if bytes == signature {
                return Ok(name);
            }
        }
        Ok("unknown")
    }

    fn size_bytes(&self) -> u64 {
        self.bytes.end.saturating_sub(self.bytes.start)
    }
}

impl Ext4Read for Partition {
    fn read(
        &mut self,
        at: u64,
        to: &mut [u8],
    ) -> std::result::Result<(), Box<dyn std::error::Error + Send + Sync>> {
        self.read_at(at, to).map_err(|end| end.cause.into())
    }
}

/// Opens the file system that the request wants. The listing has only the partitions so far.
pub fn open(link: &Link, request: &ReaderRequest) -> Result<(Ext4, BackupFiles)> {
    let mut start = vec![0; boot::BYTES];
    link.read(0, &mut start)?;
    let table = boot::partitions(&start).into_iter();
    let mut ranges = Vec::from_iter(table.map(|partition| partition.bytes));
    if ranges.is_empty() {
        ranges.push(0..request.disk_bytes);
    }
    let mut partitions = Vec::new();
    let mut listing = BackupFiles::default();
    for (number, bytes) in (1..).zip(ranges) {
        let partition = Partition {
            link: link.clone(),
            bytes: bytes.start..bytes.end.min(request.disk_bytes),
        };
        listing.partitions.push(BackupPartition {
            number,
            size_bytes: partition.size_bytes(),
            file_system: partition.file_system()?.to_owned(),
        });
        partitions.push(partition);
    }

    let readable = listing.partitions.iter().filter(|partition| {
        partition.file_system == EXT4 && [0, partition.number].contains(&request.partition)
    });
    let Some(chosen) = readable.max_by_key(|partition| partition.size_bytes) else {
        let describe = |partition: &BackupPartition| {
            format!("{}: {}", partition.number, partition.file_system)
        };
        return Err(unreadable(format!(
            "only ext4 can be read, and its partitions are {}; restore it as a volume with `cloudctl backup restore`",
            Vec::from_iter(listing.partitions.iter().map(describe)).join(", ")
        )));
    };
    listing.partition = chosen.number;
    let partition = partitions.swap_remove(chosen.number as usize - 1);
    Ok((
        Ext4::load(Box::new(partition)).map_err(ext4_failure)?,
        listing,
    ))
}
