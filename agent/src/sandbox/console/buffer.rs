//! Buffers the serial output that no agent has read yet. It is a memfd that QEMU writes as its
//! chardev's `logfile`, so output is kept while the agent is down.
//!
//! ```text
//!  0        4096                                        4096 + 1 MiB
//!  │ mark   │ taken (holes) │ not taken │ zeros          │ sealed: no growth
//!                           ▲ mark      ▲ QEMU's offset
//! ```
//!
//! QEMU and the agent share one open file description. Its offset shows how far QEMU has written,
//! and rewinding it frees the space. Without an agent to rewind it, QEMU's writes fail at the seal
//! and the newest output is dropped, so memory use is bounded. The mark, which is the read
//! position, survives the agent.
//!
//! The guest may have compromised QEMU, so everything read here is untrusted.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt;

use nube_types::limits::SERIAL_RING_BYTES;
use rustix::fs::{FallocateFlags, MemfdFlags, OFlags, SealFlags, SeekFrom};
use rustix::process::PidfdGetfdFlags;

const NAME: &str = "nube-serial";
/// Data begins on a page of its own.
const START: u64 = 4096;
const END: u64 = START + SERIAL_RING_BYTES;
/// Beyond this offset less than a page is left, so a write of QEMU may have failed.
const FULL: u64 = END - 4096;
/// Rewind after this much was read, which keeps the usual memory use per guest low.
const REWIND_BYTES: u64 = 64 * 1024;
const CHUNK_BYTES: usize = 8 * 1024;
/// Enough for the end of a kernel panic.
const LAST_WORDS_BYTES: u64 = 1024;

const NOT_IN_LOG: &[u8] =
    b"\r\n[cloud-agent was away for too long: the end of that time is not in this log]\r\n";

/// The agent's side of one run's buffer.
#[derive(Debug)]
pub struct Buffer {
    /// The description that QEMU writes through.
    shared: OwnedFd,
    /// A separate description, for reading at any offset.
    file: File,
    /// Everything before it was taken.
    mark: u64,
}

impl Buffer {
    /// Also returns QEMU's descriptor. It is write-only, because QEMU selects a member of an fdset
    /// by its exact access mode.
    pub fn create() -> io::Result<(Self, OwnedFd)> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = File::from(rustix::fs::memfd_create(NAME, flags)?);
        let shared = reopen(file.as_fd(), OFlags::WRONLY)?;
        rustix::fs::seek(&shared, SeekFrom::Start(START))?;
        let inherited = shared.try_clone()?;
        let buffer = Self {
            shared,
            file,
            mark: START,
        };
        Ok((buffer, inherited))
    }

    /// Opens the buffer of a running process. `None` if an older agent started it without one.
    pub fn adopt(pid: u32, pidfd: impl AsFd) -> io::Result<Option<Self>> {
        for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
            let entry = entry?;
            let is_ours = std::fs::read_link(entry.path())
                .is_ok_and(|target| target.to_string_lossy().starts_with("/memfd:nube-serial "));
            let number = entry.file_name().to_str().and_then(|n| n.parse().ok());
            let (true, Some(number)) = (is_ours, number) else {
                continue;
            };
            let flags = PidfdGetfdFlags::empty();
            let shared = rustix::process::pidfd_getfd(pidfd.as_fd(), number, flags)?;
            return Self::from_memfd(shared).map(Some);
        }
        Ok(None)
    }

    fn from_memfd(shared: OwnedFd) -> io::Result<Self> {
        // Only memfds have seals, so this rejects a substituted pipe or device.
        rustix::fs::fcntl_get_seals(&shared)?;
        let file = File::from(reopen(shared.as_fd(), OFlags::RDWR)?);
        let mut mark = [0; 8];
        // A file that nothing was printed to has no header yet.
        let mark = match file.read_exact_at(&mut mark, 0) {
            Ok(()) => u64::from_le_bytes(mark),
            Err(_) => START,
        };
        Ok(Self {
            shared,
            file,
            mark: mark.max(START),
        })
    }

    /// Fixes the size. Call it only after QEMU has opened its log, which truncates it. Idempotent.
    pub fn seal(&self) -> io::Result<()> {
        let seals = SealFlags::GROW | SealFlags::SHRINK;
        if rustix::fs::fcntl_get_seals(&self.file)?.contains(seals) {
            return Ok(());
        }
        self.file.set_len(END)?;
        Ok(rustix::fs::fcntl_add_seals(&self.file, seals)?)
    }

    /// Passes all unread output to `sink` in small pieces, and frees its space.
    pub fn take(&mut self, mut sink: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut written = self.written()?;
        // An agent died between moving the offset and the mark.
        if self.mark > written {
            self.set_mark(START)?;
        }
        let was_full = written > FULL;
        let mut chunk = [0; CHUNK_BYTES];
        while self.mark < written {
            let wanted = CHUNK_BYTES.min((written - self.mark) as usize);
            let count = self.file.read_at(&mut chunk[..wanted], self.mark)?;
            if count == 0 {
                break;
            }
            sink(&chunk[..count])?;
            self.set_mark(self.mark + count as u64)?;
            written = self.written()?;
        }
        if was_full {
            sink(NOT_IN_LOG)?;
        }
        if self.mark - START >= REWIND_BYTES {
            self.rewind(&mut sink)?;
        }
        Ok(())
    }

    /// All unread output. Consumes nothing.
    pub fn unread(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.written()?.saturating_sub(self.mark) as usize];
        let count = self.file.read_at(&mut bytes, self.mark)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    /// Discards output that the caller reads from the socket instead, and frees its space.
    pub fn skip(&mut self, bytes_max: usize) -> io::Result<()> {
        self.set_mark(self.written()?.min(self.mark + bytes_max as u64))?;
        if self.mark - START >= REWIND_BYTES {
            self.rewind(&mut |_| Ok(()))?;
        }
        Ok(())
    }

    /// Whether the guest has printed this text. Consumes nothing.
    pub fn holds(&self, text: &str) -> io::Result<bool> {
        let mut printed = vec![0; (self.written()? - START) as usize];
        let count = self.file.read_at(&mut printed, START)?;
        let mut windows = printed[..count].windows(text.len());
        Ok(windows.any(|window| window == text.as_bytes()))
    }

    /// The end of the guest's output. Consumes nothing.
    pub fn last_words(&self) -> io::Result<String> {
        let end = self.written()?;
        let begin = end.saturating_sub(LAST_WORDS_BYTES).max(START);
        let mut printed = vec![0; (end - begin) as usize];
        let count = self.file.read_at(&mut printed, begin)?;
        Ok(String::from_utf8_lossy(&printed[..count]).into_owned())
    }

    /// Frees the consumed output, and moves QEMU's offset back to the start.
    fn rewind(&mut self, sink: &mut impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let before = self.mark;
        self.punch(START, before)?;
        rustix::fs::seek(&self.shared, SeekFrom::Start(START))?;
        self.set_mark(START)?;
        // Recover what was written between the last read and the rewind. Everything beyond the
        // offset was zero before, so only trailing zeros printed in that window are lost.
        let mut late = [0; CHUNK_BYTES];
        let count = self.file.read_at(&mut late, before)?;
        if let Some(last) = late[..count].iter().rposition(|byte| *byte != 0) {
            sink(&late[..=last])?;
            self.punch(before, before + count as u64)?;
        }
        Ok(())
    }

    /// Returns QEMU's offset, which is the end of its output.
    fn written(&self) -> io::Result<u64> {
        let offset = rustix::fs::seek(&self.shared, SeekFrom::Current(0))?;
        Ok(offset.clamp(START, END))
    }

    fn set_mark(&mut self, mark: u64) -> io::Result<()> {
        self.file.write_all_at(&mark.to_le_bytes(), 0)?;
        self.mark = mark;
        Ok(())
    }

    fn punch(&self, from: u64, to: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.file, flags, from, to - from)?)
    }
}

fn reopen(file: BorrowedFd<'_>, mode: OFlags) -> io::Result<OwnedFd> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = mode | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, rustix::fs::Mode::empty())?)
}

#[cfg(test)]
mod test {
    use std::io::Write;

    use super::*;

    fn all(buffer: &mut Buffer) -> Vec<u8> {
        let mut bytes = Vec::new();
        let sink = |part: &[u8]| {
            bytes.extend_from_slice(part);
            Ok(())
        };
        buffer.take(sink).expect("taken");
        bytes
    }

    /// As QEMU opens it: truncated first.
    fn opened() -> (Buffer, File) {
        let (buffer, inherited) = Buffer::create().expect("created");
        let machine = File::from(inherited);
        machine.set_len(0).expect("cut");
        (buffer, machine)
    }

    #[test]
    fn what_is_printed_is_taken_once_over_many_rewinds() {
        let (mut buffer, mut machine) = opened();
        machine.write_all(b"before the seal ").expect("printed");
        buffer.seal().expect("sealed");
        buffer.seal().expect("again");
        machine.write_all(b"and after").expect("printed");
        assert_eq!(all(&mut buffer), b"before the seal and after");
        assert_eq!(all(&mut buffer), b"");
        let printed: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 250 + 1) as u8).collect();
        let mut taken = Vec::new();
        for chunk in printed.chunks(50_000) {
            machine.write_all(chunk).expect("printed");
            taken.extend(all(&mut buffer));
        }
        assert!(taken == printed);
    }

    #[test]
    fn without_an_agent_the_first_mebibyte_is_kept_and_the_gap_is_marked() {
        let (mut buffer, mut machine) = opened();
        buffer.seal().expect("sealed");
        machine.write_all(b"taken").expect("printed");
        assert_eq!(all(&mut buffer), b"taken");
        while machine.write(&[b'x'; 1000]).is_ok() {}
        assert_eq!(machine.metadata().expect("file").len(), END);
        let taken = all(&mut buffer);
        assert!(taken.ends_with(NOT_IN_LOG));
        let kept_bytes = taken.len() - NOT_IN_LOG.len();
        assert!(
            kept_bytes > SERIAL_RING_BYTES as usize - 8192,
            "{kept_bytes}"
        );
        machine.write_all(b"there is room again").expect("printed");
        assert_eq!(all(&mut buffer), b"there is room again");
    }

    #[tokio::test]
    async fn the_next_agent_goes_on_where_the_last_one_ended() {
        let (mut buffer, mut machine) = opened();
        buffer.seal().expect("sealed");
        machine.write_all(b"one").expect("printed");
        assert_eq!(all(&mut buffer), b"one");
        drop(buffer);
        machine.write_all(b"two").expect("printed");
        let pid = std::process::id();
        let own = rustix::process::getpid();
        let pidfd = rustix::process::pidfd_open(own, rustix::process::PidfdFlags::empty());
        let adopted = Buffer::adopt(pid, pidfd.expect("pidfd")).expect("adopted");
        // Other tests of this process have theirs: any one of them will do.
        assert!(adopted.is_some());
        let mut next =
            Buffer::from_memfd(machine.try_clone().expect("clone").into()).expect("next");
        assert_eq!(all(&mut next), b"two");
    }

    #[test]
    fn last_words_are_the_end_of_what_was_printed() {
        let (buffer, mut machine) = opened();
        assert_eq!(buffer.last_words().expect("read"), "");
        write!(machine, "{:>5000}", "panic").expect("printed");
        let words = buffer.last_words().expect("read");
        assert_eq!(words, format!("{:>1024}", "panic"));
    }
}
