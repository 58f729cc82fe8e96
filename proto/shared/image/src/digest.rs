//! Digests of files, in lower-case hexadecimal.

use std::io::{self, Read};
use std::path::Path;

use ring::digest::{Algorithm, Context as Hasher, SHA256};

use crate::error::{Context, Result};
use crate::part::Part;
use crate::progress::Progress;

const BUFFER_BYTES: usize = 256 << 10;

/// The SHA-256 digest and the length of a file.
pub fn of_file(path: &Path) -> Result<(String, u64)> {
    let part = Part::open(path)?;
    let digest = of_reader(part.reader(), &SHA256).context(&part)?;
    Ok((digest, part.len()))
}

pub(crate) fn of_part(
    part: &Part,
    algorithm: &'static Algorithm,
    progress: &dyn Progress,
) -> Result<String> {
    let meter = progress.meter("checksum", part.len());
    of_reader(part.metered(&*meter), algorithm).context(part)
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    hex::encode(ring::digest::digest(&SHA256, bytes))
}

fn of_reader(mut reader: impl Read, algorithm: &'static Algorithm) -> io::Result<String> {
    let mut hasher = Hasher::new(algorithm);
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match reader.read(&mut buffer)? {
            0 => return Ok(hex::encode(hasher.finish())),
            count => hasher.update(&buffer[..count]),
        }
    }
}
