//! A FUSE file system with a few files that are generated on each read. The shim serves it itself,
//! so there is no shared daemon whose death would break all containers.
//!
//! Requests and replies are the structures of the kernel's `fuse.h`, encoded by hand. The kernel
//! builds every request, even when a container causes it.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use rustix::fs::OFlags;
use rustix::mount::MountFlags;

pub const DEVICE: &str = "/dev/fuse";
/// The smallest buffer that the kernel accepts.
const REQUEST_BYTES: usize = 8192;
const HEADER_BYTES: usize = 40;
/// Version 7.31 of the protocol; each newer kernel speaks it.
const VERSION: [u32; 2] = [7, 31];
/// How long the kernel may cache names and attributes, which never change.
const REMEMBERED_S: u64 = 1 << 30;
/// `FOPEN_DIRECT_IO`: reads bypass the page cache.
const DIRECT: u32 = 1;
const DIRECTORY: u32 = 0o040_555;
const FILE: u32 = 0o100_444;
const ROOT: u64 = 1;

// Opcodes from `fuse.h`.
const LOOK_UP: u32 = 1;
const FORGET: u32 = 2;
const GET_ATTRIBUTES: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const INITIALISE: u32 = 26;
const INTERRUPT: u32 = 36;
const DESTROY: u32 = 38;
const FORGET_MANY: u32 = 42;

/// The server side of the file system.
pub struct Files {
    device: File,
    /// Names and sizes. `sendfile` stops at the size, so each file's length must never change.
    files: Vec<(&'static str, u64)>,
    owner: u32,
    /// The last content of each file, so that a read in several parts is consistent.
    texts: Vec<Vec<u8>>,
}

enum Answer {
    Nothing,
    Refusal(i32),
    Bytes(Vec<u8>),
}

/// A FUSE request.
struct Question<'a> {
    kind: u32,
    number: u64,
    node: u64,
    body: &'a [u8],
}

impl Files {
    /// Mounts the files at a directory. `owner` is their uid and gid.
    pub fn mount(at: &str, files: Vec<(&'static str, u64)>, owner: u32) -> io::Result<Self> {
        let device = File::options().read(true).write(true).open(DEVICE)?;
        rustix::fs::fcntl_setfl(&device, OFlags::NONBLOCK)?;
        let number = device.as_raw_fd();
        let data = format!("fd={number},rootmode=40000,user_id=0,group_id=0,allow_other");
        let data = std::ffi::CString::new(data)?;
        let flags =
            MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOEXEC | MountFlags::RDONLY;
        rustix::mount::mount("nube", at, "fuse", flags, Some(data.as_c_str()))?;
        let texts = vec![Vec::new(); files.len()];
        Ok(Self {
            device,
            files,
            owner,
            texts,
        })
    }

    /// Serves one request, if there is one. `make` generates a file's content.
    pub fn answer(&mut self, make: impl FnOnce(&str) -> io::Result<String>) -> io::Result<()> {
        let mut request = [0; REQUEST_BYTES];
        let length = match self.device.read(&mut request) {
            Ok(length) => length,
            // There is no request, or it was interrupted.
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => return Ok(()),
            Err(error) => return Err(error),
        };
        let Some(question) = Question::parse(&request[..length]) else {
            return Ok(());
        };
        let (error, body) = match self.think(&question, make) {
            Answer::Nothing => return Ok(()),
            Answer::Refusal(error) => (-error, Vec::new()),
            Answer::Bytes(body) => (0, body),
        };
        let length = u32::try_from(16 + body.len()).unwrap_or(u32::MAX);
        let mut answer = Bytes::default().u32(length).u32(error.cast_unsigned());
        answer = answer.u64(question.number);
        answer.0.extend(body);
        // The request may have been interrupted. A rejected reply fails only that request.
        let _ = self.device.write(&answer.0);
        Ok(())
    }

    fn think(
        &mut self,
        question: &Question<'_>,
        make: impl FnOnce(&str) -> io::Result<String>,
    ) -> Answer {
        let answer = match question.kind {
            // These requests have no reply.
            FORGET | FORGET_MANY | INTERRUPT => return Answer::Nothing,
            // No optional features, and the smallest write size.
            INITIALISE => {
                let version = Bytes::default().u32(VERSION[0]).u32(VERSION[1]);
                version.zeros(12).u32(4096).zeros(40)
            }
            LOOK_UP => {
                let name = question.body.split(|byte| *byte == 0).next();
                let mut files = (ROOT + 1..).zip(&self.files);
                let file = files.find(|(_, (file_name, _))| Some(file_name.as_bytes()) == name);
                let Some((node, _)) = file else {
                    return Answer::Refusal(libc::ENOENT);
                };
                let entry = Bytes::default().u64(node).u64(0);
                let entry = entry.u64(REMEMBERED_S).u64(REMEMBERED_S).zeros(8);
                self.attributes(entry, node)
            }
            GET_ATTRIBUTES => {
                let valid = Bytes::default().u64(REMEMBERED_S).zeros(8);
                self.attributes(valid, question.node)
            }
            OPEN => Bytes::default().u64(0).u32(DIRECT).zeros(4),
            READ => return self.read(question, make),
            // No size, and names of up to 255 bytes.
            STATFS => Bytes::default().zeros(40).u32(4096).u32(255).zeros(32),
            RELEASE | DESTROY => Bytes::default(),
            _ => return Answer::Refusal(libc::ENOSYS),
        };
        Answer::Bytes(answer.0)
    }

    fn read(
        &mut self,
        question: &Question<'_>,
        make: impl FnOnce(&str) -> io::Result<String>,
    ) -> Answer {
        let mut files = (ROOT + 1..).zip(self.files.iter().zip(&mut self.texts));
        let Some((_, ((name, _), text))) = files.find(|(node, _)| *node == question.node) else {
            return Answer::Refusal(libc::EISDIR);
        };
        let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let from = size(long(question.body, 8));
        let count = size(short(question.body, 16).into());
        if from == 0 || text.is_empty() {
            match make(name) {
                Ok(new) => *text = new.into_bytes(),
                Err(_) => return Answer::Refusal(libc::EIO),
            }
        }
        let rest = text.get(from..).unwrap_or_default();
        Answer::Bytes(rest[..count.min(rest.len())].to_vec())
    }

    /// Appends a `fuse_attr` with read-only modes and zero timestamps.
    fn attributes(&self, before: Bytes, node: u64) -> Bytes {
        let mut files = (ROOT + 1..).zip(&self.files);
        let size = files.find(|(known, _)| *known == node);
        let size = size.map_or(0, |(_, (_, size))| *size);
        let mode = if node == ROOT { DIRECTORY } else { FILE };
        let times = before.u64(node).u64(size).zeros(44);
        let owned = times.u32(mode).u32(1).u32(self.owner).u32(self.owner);
        owned.zeros(4).u32(4096).zeros(4)
    }
}

impl AsFd for Files {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.device.as_fd()
    }
}

impl<'a> Question<'a> {
    fn parse(request: &'a [u8]) -> Option<Self> {
        let body = request.get(HEADER_BYTES..)?;
        Some(Self {
            kind: short(request, 4),
            number: long(request, 8),
            node: long(request, 16),
            body,
        })
    }
}

/// The number at an offset, or 0 beyond the end.
fn short(bytes: &[u8], at: usize) -> u32 {
    let four = bytes
        .get(at..at + 4)
        .and_then(|bytes| bytes.try_into().ok());
    four.map_or(0, u32::from_ne_bytes)
}

fn long(bytes: &[u8], at: usize) -> u64 {
    let eight = bytes
        .get(at..at + 8)
        .and_then(|bytes| bytes.try_into().ok());
    eight.map_or(0, u64::from_ne_bytes)
}

/// Builds a kernel structure field by field.
#[derive(Default)]
struct Bytes(Vec<u8>);

impl Bytes {
    fn u32(mut self, value: u32) -> Self {
        self.0.extend(value.to_ne_bytes());
        self
    }

    fn u64(mut self, value: u64) -> Self {
        self.0.extend(value.to_ne_bytes());
        self
    }

    fn zeros(mut self, count: usize) -> Self {
        self.0.resize(self.0.len() + count, 0);
        self
    }
}

#[cfg(test)]
mod test {
    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;

    #[test]
    #[ignore = "tests/run"]
    fn files_are_made_when_they_are_read() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        // The thread's mount namespace is destroyed when it exits.
        std::thread::spawn(read_and_write)
            .join()
            .expect("as it should");
    }

    fn read_and_write() {
        // SAFETY: this thread shares no directory or descriptor table that others rely on.
        unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNS) }
            .expect("a namespace");
        super::super::root::keep_mounts_here().expect("own mounts");
        let dir = tempfile::tempdir().expect("directory");
        let at = dir.path().to_str().expect("UTF-8").to_owned();
        let mut files =
            Files::mount(&at, vec![("short", 11), ("long", 400_000)], 7).expect("mounted");
        let (is_done, done) = io::pipe().expect("a pipe");
        let server = std::thread::spawn(move || {
            let mut made = 0;
            loop {
                let mut ready = [
                    PollFd::new(&files, PollFlags::IN),
                    PollFd::new(&is_done, PollFlags::IN),
                ];
                poll(&mut ready, None).expect("waited");
                if !ready[1].revents().is_empty() {
                    return;
                }
                let make = |name: &str| {
                    made += 1;
                    let line = format!("{name} {made:04}\n");
                    Ok(line.repeat(if name == "long" { 40_000 } else { 1 }))
                };
                files.answer(make).expect("answered");
            }
        });
        let read = |name: &str| std::fs::read_to_string(format!("{at}/{name}"));
        assert_eq!(read("short").expect("read"), "short 0001\n");
        assert_eq!(read("short").expect("read"), "short 0002\n");
        let long = read("long").expect("read");
        assert_eq!(long, "long 0003\n".repeat(40_000), "one text in many parts");
        // As `cat` of busybox reads.
        let sent = |name: &str| {
            let from = File::open(format!("{at}/{name}")).expect("opened");
            let mut to = tempfile::tempfile().expect("a file");
            while rustix::fs::sendfile(&to, &from, None, 1 << 20).expect("sent") > 0 {}
            io::Seek::rewind(&mut to).expect("rewound");
            io::read_to_string(to).expect("read")
        };
        assert_eq!(sent("short"), "short 0004\n");
        assert_eq!(sent("short"), "short 0005\n");
        assert_eq!(sent("long"), "long 0006\n".repeat(40_000));
        assert!(read("absent").is_err());
        assert!(std::fs::write(format!("{at}/short"), "x").is_err());
        let there = std::fs::metadata(format!("{at}/short")).expect("there");
        assert_eq!(std::os::unix::fs::MetadataExt::uid(&there), 7);
        drop(done);
        server.join().expect("ended");
        rustix::mount::unmount(&*at, rustix::mount::UnmountFlags::DETACH).expect("unmounted");
    }
}
