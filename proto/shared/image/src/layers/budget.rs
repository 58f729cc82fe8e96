//! Limits on the memory and disk space that importing an image may use.

use std::io::{self, Read};

use ring::digest::{Context as Hasher, SHA256};

use crate::error::{Error, Result};
use crate::workspace::DATA_RATIO_MAX;

/// Files of all layers together. Their names are kept in memory.
const FILES_MAX: usize = 1_000_000;
/// Total size of all names. In most images they average less than 60 bytes.
const NAMES_BYTES_MAX: usize = 128 << 20;
/// Total unpacked size of all layers, against decompression bombs.
const BYTES_MAX: u64 = 32 << 30;
/// Any image may expand to this, plus its size times the maximum ratio.
const FREE_BYTES: u64 = 1 << 30;

/// The remaining allowance.
#[derive(Debug)]
pub struct Budget {
    pub names: Names,
    pub bytes: u64,
}

#[derive(Debug)]
pub struct Names {
    files: usize,
    bytes: usize,
}

impl Budget {
    pub fn new(input_bytes: u64) -> Self {
        let by_ratio = input_bytes.saturating_mul(DATA_RATIO_MAX);
        Self {
            names: Names::new(),
            bytes: by_ratio.saturating_add(FREE_BYTES).min(BYTES_MAX),
        }
    }
}

impl Names {
    pub fn new() -> Self {
        Self {
            files: FILES_MAX,
            bytes: NAMES_BYTES_MAX,
        }
    }

    /// Accounts for one more file, whose name and link target take `bytes`.
    pub fn spend(&mut self, bytes: usize) -> Result<()> {
        let files = self.files.checked_sub(1);
        self.files = files
            .ok_or_else(|| Error::failed(format!("the image has more than {FILES_MAX} files")))?;
        self.spend_bytes(bytes)
    }

    pub fn spend_bytes(&mut self, bytes: usize) -> Result<()> {
        let bytes = self.bytes.checked_sub(bytes);
        self.bytes = bytes.ok_or_else(|| {
            let most = NAMES_BYTES_MAX >> 20;
            Error::failed(format!("the names of its files take more than {most} MiB"))
        })?;
        Ok(())
    }
}

/// A layer as it is unpacked. It is counted and hashed while it is read.
pub struct Spent<'a, R> {
    inner: R,
    left: &'a mut u64,
    hasher: Hasher,
}

impl<'a, R: Read> Spent<'a, R> {
    /// `left` is the remaining byte budget.
    pub fn new(inner: R, left: &'a mut u64) -> Self {
        let hasher = Hasher::new(&SHA256);
        Self {
            inner,
            left,
            hasher,
        }
    }

    /// Reads the rest of the layer, and returns the digest of all of it.
    pub fn digest(mut self) -> io::Result<String> {
        io::copy(&mut self, &mut io::sink())?;
        Ok(hex::encode(self.hasher.finish()))
    }
}

impl<R: Read> Read for Spent<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let left = self.left.checked_sub(count as u64);
        *self.left = left.ok_or_else(|| {
            let text = format!(
                "the layers expand to more than {} GiB, or to more than {DATA_RATIO_MAX} times \
                 their size plus {} GiB",
                BYTES_MAX >> 30,
                FREE_BYTES >> 30
            );
            io::Error::new(io::ErrorKind::FileTooLarge, text)
        })?;
        self.hasher.update(&buffer[..count]);
        Ok(count)
    }
}
