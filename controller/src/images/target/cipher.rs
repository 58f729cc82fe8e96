//! Encrypts the files of a target, and hides their digests.
//!
//! A file is a random salt, and then chunks of ChaCha20-Poly1305 with their numbers as nonces. Only the
//! last chunk is shorter than [`CHUNK_BYTES`], so a file that was cut is noticed. A file's key depends
//! on its salt and its name, so no file can stand in for another.

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};

use crate::images::blob::BlobError;

/// A change of this size would make existing backups unreadable.
const CHUNK_BYTES: usize = 256 << 10;
const SALT_BYTES: usize = 32;

pub type Data = BoxStream<'static, anyhow::Result<Bytes>>;

#[derive(Clone)]
pub struct Cipher {
    key: [u8; 32],
}

/// Hands out a stream's bytes in pieces of a chosen size.
struct Pieces {
    data: stream::Fuse<Data>,
    buffer: BytesMut,
}

impl Pieces {
    fn new(data: Data) -> Self {
        Self {
            data: data.fuse(),
            buffer: BytesMut::new(),
        }
    }

    /// Returns fewer bytes only at the end of the stream.
    async fn take(&mut self, count: usize) -> anyhow::Result<BytesMut> {
        while self.buffer.len() < count
            && let Some(part) = self.data.try_next().await?
        {
            self.buffer.extend_from_slice(&part);
        }
        Ok(self.buffer.split_to(count.min(self.buffer.len())))
    }
}

/// Applies `convert` to each chunk of `chunk_bytes`, and to the shorter one at the end.
fn map_chunks(
    pieces: Pieces,
    chunk_bytes: usize,
    convert: impl Fn(Nonce, BytesMut) -> anyhow::Result<Bytes> + Send + 'static,
) -> Data {
    let chunks = stream::try_unfold(Some(pieces), move |pieces| async move {
        let Some(mut pieces) = pieces else {
            return anyhow::Ok(None);
        };
        let chunk = pieces.take(chunk_bytes).await?;
        let rest = (chunk.len() == chunk_bytes).then_some(pieces);
        Ok(Some((chunk, rest)))
    });
    chunks
        .enumerate()
        .map(move |(number, chunk)| convert(nonce(number as u64), chunk?))
        .boxed()
}

/// Returns the nonce of a chunk: four zero bytes, and then the chunk's number.
fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[4..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Returns the size of a file once it is encrypted.
pub fn encrypted_bytes(plain_bytes: u64) -> u64 {
    let chunks = plain_bytes / CHUNK_BYTES as u64 + 1;
    SALT_BYTES as u64 + plain_bytes + chunks * MAX_TAG_LEN as u64
}

impl Cipher {
    pub fn new(key: [u8; 32]) -> Self {
        Self { key }
    }

    /// Returns the name of the file with this digest. Without the key, nobody can tell from it
    /// whether the target has a file that they know.
    pub fn name(&self, sha256: &[u8; 32]) -> [u8; 32] {
        let key = blake3::derive_key("nube backup file names v1", &self.key);
        blake3::keyed_hash(&key, sha256).into()
    }

    fn file_key(&self, name: &str, salt: &[u8]) -> LessSafeKey {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.key);
        let info = [name.as_bytes()];
        let key = secret.expand(&info, &CHACHA20_POLY1305);
        LessSafeKey::new(key.expect("a key is within what HKDF can give").into())
    }

    pub fn encrypt(&self, name: &str, plain: Data) -> Data {
        let salt: [u8; SALT_BYTES] = rand::random();
        let key = self.file_key(name, &salt);
        let chunks = map_chunks(Pieces::new(plain), CHUNK_BYTES, move |nonce, mut chunk| {
            key.seal_in_place_append_tag(nonce, Aad::empty(), &mut chunk)
                .expect("a chunk is far below the cipher's limit");
            Ok(chunk.freeze())
        });
        stream::iter([Ok(Bytes::copy_from_slice(&salt))])
            .chain(chunks)
            .boxed()
    }

    /// Returns only bytes that are authentic. Damage is a [`BlobError::Mismatch`].
    pub async fn decrypt(&self, name: &str, encrypted: Data) -> anyhow::Result<Data> {
        let mut pieces = Pieces::new(encrypted);
        let key = self.file_key(name, &pieces.take(SALT_BYTES).await?);
        let damage = format!("the encrypted file {name} was changed or cut at the target");
        Ok(map_chunks(
            pieces,
            CHUNK_BYTES + MAX_TAG_LEN,
            move |nonce, mut chunk| {
                let plain = key.open_in_place(nonce, Aad::empty(), &mut chunk);
                let plain_bytes = plain
                    .map_err(|_| BlobError::Mismatch(damage.clone()))?
                    .len();
                chunk.truncate(plain_bytes);
                Ok(chunk.freeze())
            },
        ))
    }
}

/// Returns a stream of bytes that are in memory.
pub fn data(bytes: impl Into<Bytes>) -> Data {
    stream::iter([Ok(bytes.into())]).boxed()
}

pub async fn collect(data: Data) -> anyhow::Result<Vec<u8>> {
    Ok(data.try_collect::<Vec<_>>().await?.concat())
}

#[cfg(test)]
mod test {
    use super::*;

    async fn decrypted(key: u8, name: &str, file: &[u8]) -> anyhow::Result<Vec<u8>> {
        collect(
            Cipher::new([key; 32])
                .decrypt(name, data(file.to_vec()))
                .await?,
        )
        .await
    }

    #[tokio::test]
    async fn only_the_whole_file_opens_and_only_with_its_key_and_name() -> anyhow::Result<()> {
        for size in [0, 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 5] {
            let plain = vec![b's'; size];
            let file = collect(Cipher::new([1; 32]).encrypt("a", data(plain.clone()))).await?;
            assert_eq!(file.len() as u64, encrypted_bytes(size as u64));
            assert!(!file.windows(8).any(|window| window == b"ssssssss"));
            assert_eq!(decrypted(1, "a", &file).await?, plain);

            let mut failures = vec![
                decrypted(2, "a", &file).await,
                decrypted(1, "b", &file).await,
            ];
            let first_chunk_end = SALT_BYTES + CHUNK_BYTES + MAX_TAG_LEN;
            for at in [
                0,
                SALT_BYTES,
                first_chunk_end.min(file.len() - 1),
                file.len() - 1,
            ] {
                failures.push(decrypted(1, "a", &file[..at]).await);
                let mut changed = file.clone();
                changed[at] ^= 1;
                failures.push(decrypted(1, "a", &changed).await);
            }
            for failure in failures {
                let error = failure.expect_err("it is damaged");
                assert!(
                    matches!(error.downcast_ref(), Some(BlobError::Mismatch(_))),
                    "{error}"
                );
            }
        }
        Ok(())
    }
}
