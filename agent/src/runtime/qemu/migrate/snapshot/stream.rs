//! Takes the pages of a VM's main memory out of QEMU's migration stream. The rest is a valid stream
//! for a QEMU that already has them.
//!
//! The stream has a header, sections of memory, and then the devices' state, which is copied unread.
//! A guest may have compromised the QEMU that wrote it, so no number in it is trusted.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use crate::runtime::qemu::boot_snapshot::MEMORY_ID;

/// The magic number, version 3, and the type of the section that names the machine.
const HEADER: [u8; 9] = *b"QEVM\0\0\0\x03\x07";
const SECTION_START: u8 = 0x01;
const SECTION_PART: u8 = 0x02;
const SECTION_END: u8 = 0x03;
const SECTION_FOOTER: u8 = 0x7e;
const RAM_VERSION: u32 = 4;

// A record begins with an offset in a block of memory, whose low bits are these flags.
const ZERO: u64 = 0x02;
const TOTAL_SIZE: u64 = 0x04;
const PAGE: u64 = 0x08;
const END_OF_SECTION: u64 = 0x10;
const SAME_BLOCK: u64 = 0x20;
const FLUSH: u64 = 0x200;
const FLAGS: u64 = PAGE_BYTES as u64 - 1;

const PAGE_BYTES: usize = 4096;
/// Video memory, firmware and devices take about 20 MiB at most.
const REST_BYTES_MAX: usize = 128 << 20;

enum Error {
    UnknownForm,
    Io(io::Error),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::UnknownForm,
            _ => Self::Io(error),
        }
    }
}

fn expect(condition: bool) -> Result<(), Error> {
    condition.then_some(()).ok_or(Error::UnknownForm)
}

/// Writes the main memory to `pages`, which has its size and reads as zeros. Returns the rest of the
/// stream, or `None` if it has another form than this module knows.
pub fn split(stream: impl Read, pages: &File) -> io::Result<Option<Vec<u8>>> {
    let page_count = pages.metadata()?.len() / PAGE_BYTES as u64;
    let mut splitter = Splitter {
        stream,
        pages,
        is_written: vec![false; usize::try_from(page_count).map_err(io::Error::other)?],
        block: Vec::new(),
        rest: Vec::new(),
    };
    match splitter.run() {
        Ok(()) => Ok(Some(splitter.rest)),
        Err(Error::UnknownForm) => Ok(None),
        Err(Error::Io(error)) => Err(error),
    }
}

struct Splitter<'a, R> {
    stream: R,
    pages: &'a File,
    /// A page of zeros stays a hole, unless an earlier pass has written it.
    is_written: Vec<bool>,
    /// The name of the block that the last page belonged to.
    block: Vec<u8>,
    rest: Vec<u8>,
}

impl<R: Read> Splitter<'_, R> {
    fn run(&mut self) -> Result<(), Error> {
        expect(self.keep()? == HEADER)?;
        let machine_type_bytes = u32::from_be_bytes(self.keep()?);
        self.keep_up_to(machine_type_bytes.into())?;

        expect(self.keep()? == [SECTION_START])?;
        let section: [u8; 4] = self.keep()?;
        expect(self.keep()? == *b"\x03ram")?;
        let _instance: [u8; 4] = self.keep()?;
        expect(u32::from_be_bytes(self.keep()?) == RAM_VERSION)?;
        self.list_of_blocks()?;
        self.records(section)?;
        loop {
            let [kind] = self.keep()?;
            expect(matches!(kind, SECTION_PART | SECTION_END) && self.keep()? == section)?;
            self.records(section)?;
            if kind == SECTION_END {
                return self.keep_up_to(u64::MAX);
            }
        }
    }

    fn list_of_blocks(&mut self) -> Result<(), Error> {
        let word = u64::from_be_bytes(self.keep()?);
        expect(word & FLAGS == TOTAL_SIZE)?;
        let mut unlisted_bytes = word & !FLAGS;
        while unlisted_bytes > 0 {
            let [name_bytes] = self.keep()?;
            self.keep_up_to(name_bytes.into())?;
            let block_bytes = u64::from_be_bytes(self.keep()?);
            unlisted_bytes = unlisted_bytes
                .checked_sub(block_bytes)
                .ok_or(Error::UnknownForm)?;
        }
        Ok(())
    }

    /// Reads a section's records and its footer.
    fn records(&mut self, section: [u8; 4]) -> Result<(), Error> {
        loop {
            expect(self.rest.len() < REST_BYTES_MAX)?;
            let word = u64::from_be_bytes(self.read()?);
            match word & FLAGS & !SAME_BLOCK {
                ZERO | PAGE => self.page(word)?,
                FLUSH => self.rest.extend(word.to_be_bytes()),
                END_OF_SECTION => {
                    self.rest.extend(word.to_be_bytes());
                    return expect(self.keep()? == [SECTION_FOOTER] && self.keep()? == section);
                }
                _ => return Err(Error::UnknownForm),
            }
        }
    }

    fn page(&mut self, word: u64) -> Result<(), Error> {
        if word & SAME_BLOCK == 0 {
            let [name_bytes] = self.read()?;
            self.block.resize(name_bytes.into(), 0);
            self.stream.read_exact(&mut self.block)?;
        }
        let is_zero = word & ZERO != 0;
        if self.block != MEMORY_ID.as_bytes() {
            // The page before this one may have been taken out, so each names its block.
            self.rest.extend((word & !SAME_BLOCK).to_be_bytes());
            self.rest
                .push(u8::try_from(self.block.len()).map_err(|_| Error::UnknownForm)?);
            self.rest.extend(&self.block);
            return self.keep_up_to(if is_zero { 1 } else { PAGE_BYTES as u64 });
        }
        let offset = word & !FLAGS;
        let number = usize::try_from(offset).map_err(|_| Error::UnknownForm)? / PAGE_BYTES;
        let was_written = *self.is_written.get(number).ok_or(Error::UnknownForm)?;
        if is_zero {
            expect(self.read()? == [0])?;
            if was_written {
                self.pages.write_all_at(&[0; PAGE_BYTES], offset)?;
            }
        } else {
            self.pages
                .write_all_at(&self.read::<PAGE_BYTES>()?, offset)?;
            self.is_written[number] = true;
        }
        Ok(())
    }

    fn read<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads bytes that stay in the stream.
    fn keep<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let bytes = self.read()?;
        self.rest.extend(bytes);
        Ok(bytes)
    }

    /// Like [`Self::keep`], for at most this many bytes. An early end fails only the next read.
    fn keep_up_to(&mut self, bytes: u64) -> Result<(), Error> {
        let mut part = self.stream.by_ref().take(bytes.min(REST_BYTES_MAX as u64));
        part.read_to_end(&mut self.rest)?;
        expect(self.rest.len() < REST_BYTES_MAX)
    }
}

#[cfg(test)]
mod test {
    use super::*;

    const SECTION: [u8; 4] = [0, 0, 0, 2];
    const RAM_PAGES: u64 = 3;

    fn named(name: &str) -> Vec<u8> {
        [&[name.len() as u8], name.as_bytes()].concat()
    }

    /// A page that is filled with one byte. Without a name, it is in the block of the last one.
    fn page(block: Option<&str>, number: u64, fill: u8) -> Vec<u8> {
        let (flag, length) = if fill == 0 {
            (ZERO, 1)
        } else {
            (PAGE, PAGE_BYTES)
        };
        let word = number << 12 | flag | block.map_or(SAME_BLOCK, |_| 0);
        [
            word.to_be_bytes().to_vec(),
            block.map(named).unwrap_or_default(),
            vec![fill; length],
        ]
        .concat()
    }

    fn stream(first_pass: &[Vec<u8>], last_pass: &[Vec<u8>]) -> Vec<u8> {
        let end = [
            &END_OF_SECTION.to_be_bytes()[..],
            &[SECTION_FOOTER],
            &SECTION,
        ]
        .concat();
        let mut bytes = [&HEADER[..], b"\0\0\0\x03q35", &[SECTION_START], &SECTION].concat();
        bytes.extend(b"\x03ram\0\0\0\0\0\0\0\x04");
        bytes.extend(((RAM_PAGES + 2) << 12 | TOTAL_SIZE).to_be_bytes());
        for (name, pages) in [(MEMORY_ID, RAM_PAGES), ("vga", 2)] {
            bytes.extend(named(name));
            bytes.extend((pages << 12).to_be_bytes());
        }
        bytes.extend(&end);
        for (kind, pass) in [(SECTION_PART, first_pass), (SECTION_END, last_pass)] {
            bytes.extend([&[kind][..], &SECTION, &pass.concat(), &end].concat());
        }
        bytes.extend(b"devices");
        bytes
    }

    /// Returns the rest, and the first byte of each page.
    fn split_up(stream: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let mut pages = tempfile::tempfile().expect("a file");
        pages.set_len(RAM_PAGES << 12).expect("its size");
        let rest = split(stream, &pages).expect("no error")?;
        let mut memory = Vec::new();
        pages.read_to_end(&mut memory).expect("the memory");
        Some((rest, memory.into_iter().step_by(PAGE_BYTES).collect()))
    }

    #[test]
    fn the_last_pass_wins_and_other_blocks_stay_in_the_stream() {
        let ram = Some(MEMORY_ID);
        let vga = Some("vga");
        let whole = stream(
            &[
                page(ram, 0, 1),
                page(None, 1, 2),
                page(None, 2, 0),
                page(vga, 0, 7),
            ],
            &[page(None, 1, 0), page(ram, 0, 0), page(None, 2, 3)],
        );
        let rest = stream(&[page(vga, 0, 7)], &[page(vga, 1, 0)]);
        assert_eq!(split_up(&whole), Some((rest, vec![0, 2, 3])));
    }

    #[test]
    fn a_stream_of_another_form_is_left_to_qemu() {
        let with = |record: Vec<u8>| stream(&[record], &[]);
        let whole = with(page(Some(MEMORY_ID), RAM_PAGES - 1, 1));
        assert!(split_up(&whole).is_some());
        assert_eq!(split_up(&with(page(Some(MEMORY_ID), RAM_PAGES, 1))), None);
        let compressed_page = 0x100_u64.to_be_bytes().to_vec();
        assert_eq!(split_up(&with(compressed_page)), None);
        for length in (0..whole.len() - b"devices".len()).step_by(7) {
            assert_eq!(split_up(&whole[..length]), None, "{length} bytes");
        }
    }
}
