//! The file of a sleeping VM's memory: a random salt, and then chunks of AES-256-GCM, each with its
//! length in front and its number as the nonce. An empty chunk ends it. So QEMU never reads a
//! damaged byte.

use std::io::{self, Read, Write};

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

/// Returns the nonce of each chunk: four zero bytes, and then the chunk's number.
fn nonces() -> impl Iterator<Item = Nonce> {
    (0..u64::MAX).map(|number| {
        let mut bytes = [0; 12];
        bytes[4..].copy_from_slice(&number.to_be_bytes());
        Nonce::assume_unique_for_key(bytes)
    })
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
    for nonce in nonces() {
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
pub fn open(key: &[u8; 32], mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut read = |bytes: &mut [u8]| match from.read_exact(bytes) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(damaged(error)),
        other => other,
    };
    let mut salt = [0; 32];
    let mut length = [0; 4];
    read(&mut salt)?;
    let cipher = cipher(key, &salt)?;
    let mut buffer = vec![0; CHUNK_BYTES as usize + MAX_TAG_LEN];
    for nonce in nonces() {
        read(&mut length)?;
        let chunk = buffer
            .get_mut(..u32::from_be_bytes(length) as usize + MAX_TAG_LEN)
            .ok_or_else(|| damaged(()))?;
        read(chunk)?;
        match cipher
            .open_in_place(nonce, Aad::empty(), chunk)
            .map_err(damaged)?
        {
            [] => break,
            plain => to.write_all(plain)?,
        }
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
            let result = open(&[key; 32], file, &mut plain);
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
