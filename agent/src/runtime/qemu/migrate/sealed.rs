//! The file of a VM's saved memory: a random salt, and then chunks of AES-256-GCM, each with its
//! length in front and its number as the nonce. An empty chunk ends it. So QEMU never reads a
//! damaged byte.

use std::io::{self, BufRead, Read, Write};
use std::ops::Range;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};

/// A chunk is small enough to stay in the processor's cache.
const CHUNK_BYTES: u32 = 256 << 10;

fn damaged<E>(_: E) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the file is damaged")
}

fn cipher(key: &[u8; 32], salt: &[u8; 32]) -> io::Result<LessSafeKey> {
    let secret = Salt::new(HKDF_SHA256, salt).extract(key);
    Ok(LessSafeKey::new(
        secret.expand(&[], &AES_256_GCM).map_err(damaged)?.into(),
    ))
}

/// Returns the nonce of a chunk: four zero bytes, and then the chunk's number.
fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Encrypts a stream. `check` runs before each chunk is written.
pub fn seal(
    key: &[u8; 32],
    mut from: impl Read,
    mut to: impl Write,
    check: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    let salt = rand::random();
    let cipher = cipher(key, &salt)?;
    let mut chunk = Vec::new();
    to.write_all(&salt)?;
    for nonce in (0..u64::MAX).map(nonce) {
        chunk.clear();
        let length = from
            .by_ref()
            .take(CHUNK_BYTES.into())
            .read_to_end(&mut chunk)?;
        cipher
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut chunk)
            .map_err(damaged)?;
        check()?;
        to.write_all(&u32::try_from(length).map_err(damaged)?.to_be_bytes())?;
        to.write_all(&chunk)?;
        if length == 0 {
            break;
        }
    }
    Ok(())
}

/// Decrypts a stream. A damaged or truncated one fails with `InvalidData`.
pub struct Reader<R> {
    from: R,
    cipher: LessSafeKey,
    next_chunk: u64,
    buffer: Vec<u8>,
    /// The part of `buffer` that is decrypted and not yet consumed.
    unread: Range<usize>,
    has_ended: bool,
}

fn read_whole(from: &mut impl Read, bytes: &mut [u8]) -> io::Result<()> {
    match from.read_exact(bytes) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(damaged(error)),
        other => other,
    }
}

impl<R: Read> Reader<R> {
    pub fn new(key: &[u8; 32], mut from: R) -> io::Result<Self> {
        let mut salt = [0; 32];
        read_whole(&mut from, &mut salt)?;
        Ok(Self {
            from,
            cipher: cipher(key, &salt)?,
            next_chunk: 0,
            buffer: vec![0; CHUNK_BYTES as usize + MAX_TAG_LEN],
            unread: 0..0,
            has_ended: false,
        })
    }
}

impl<R: Read> BufRead for Reader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.unread.is_empty() && !self.has_ended {
            let mut length = [0; 4];
            read_whole(&mut self.from, &mut length)?;
            let length = u32::from_be_bytes(length) as usize;
            let chunk = self
                .buffer
                .get_mut(..length + MAX_TAG_LEN)
                .ok_or_else(|| damaged(()))?;
            read_whole(&mut self.from, chunk)?;
            self.cipher
                .open_in_place(nonce(self.next_chunk), Aad::empty(), chunk)
                .map_err(damaged)?;
            self.next_chunk += 1;
            self.unread = 0..length;
            self.has_ended = length == 0;
        }
        Ok(&self.buffer[self.unread.clone()])
    }

    fn consume(&mut self, count: usize) {
        self.unread.start += count;
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(bytes)?;
        self.consume(count);
        Ok(count)
    }
}

/// Like [`io::copy`], but in whole chunks.
pub fn copy(mut from: impl BufRead, mut to: impl Write) -> io::Result<()> {
    while let chunk @ [_, ..] = from.fill_buf()? {
        let count = chunk.len();
        to.write_all(chunk)?;
        from.consume(count);
    }
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_the_whole_file_opens_and_only_with_its_key() {
        let memory = b"a secret".repeat(70_000);
        let mut file = Vec::new();
        seal(&[1; 32], &memory[..], &mut file, || Ok(())).expect("sealed");
        assert!(!file.windows(8).any(|window| window == b"a secret"));
        let opens = |key, file: &[u8]| {
            let mut plain = Vec::new();
            let result = Reader::new(&[key; 32], file).and_then(|reader| copy(reader, &mut plain));
            assert!(memory.starts_with(&plain));
            result.map(|()| plain.len()).map_err(|error| error.kind())
        };
        let refused = Err(io::ErrorKind::InvalidData);
        assert_eq!(opens(1, &file), Ok(memory.len()));
        assert_eq!(opens(2, &file), refused);
        for at in [0, 32, 35, 300_000, file.len() - 20, file.len() - 1] {
            assert_eq!(opens(1, &file[..at]), refused);
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!(opens(1, &changed), refused);
        }
    }
}
