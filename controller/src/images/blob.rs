//! This controller's image blobs, named by SHA-256, in a local directory or a bucket shared by all
//! controllers. A blob becomes visible only after its digest is verified. See
//! [`crate::replication`] for copies between controllers.
//!
//! Small clusters keep images on the volume of the Raft log. Uploads fail before it is full,
//! because a log that cannot be written stops the whole cluster.

pub mod bucket;
mod hasher;
mod upload;

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use nube_state::Blob;
use nube_types::limits::CHUNK_BYTES;
use nube_types::limits::{IMAGE_VOLUME_FREE_BYTES_MIN, UPLOADS_MAX, UPLOADS_PER_CALLER_MAX};
use nube_types::{Shares, TimestampMs};
use object_store::GetResultPayload;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, WriteMultipart};

use crate::config::Bucket;
use crate::config::Config;

pub use self::hasher::Hasher;
pub use self::upload::Upload;

#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    #[error("file {0} is not stored")]
    Absent(String),
    /// The size or digest differs from the declared one.
    #[error("{0}")]
    Mismatch(String),
    /// The volume or bucket has no space left.
    #[error("no space for more image files here: {0}")]
    Full(String),
    /// The directory or the bucket failed.
    #[error("{}", describe_error(.0))]
    Store(#[source] object_store::Error),
}

/// The error text, with advice for the operator.
fn describe_error(error: &object_store::Error) -> String {
    use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
    let advice = match error {
        PermissionDenied { .. } | Unauthenticated { .. } => {
            "; see that the key in `credentials` of `image_bucket` is right, and that it may \
             list, read, write and delete"
        }
        NotFound { .. } => "; see that what `image_dir` or `image_bucket` names is there",
        _ => "",
    };
    // S3 errors contain multiline XML, which must fit on one log line.
    let text = error.to_string().replace(['\r', '\n'], " ");
    format!("{text}{advice}")
}

impl From<object_store::Error> for BlobError {
    fn from(error: object_store::Error) -> Self {
        let mut cause: Option<&dyn std::error::Error> = Some(&error);
        while let Some(error) = cause {
            let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
            if let Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) = kind {
                return Self::Full("the volume is full".to_owned());
            }
            cause = error.source();
        }
        // The codes of MinIO and Ceph; S3 itself is never full.
        let text = error.to_string();
        if text.contains("StorageFull</Code>") || text.contains("QuotaExceeded</Code>") {
            return Self::Full("the bucket is full".to_owned());
        }
        Self::Store(error)
    }
}

/// Multipart upload sizes. A stalled upload holds `bytes * at_once` in memory.
#[derive(Clone, Copy)]
struct Parts {
    bytes: usize,
    at_once: usize,
}

impl Parts {
    const LOCAL: Self = Self {
        bytes: 1 << 20,
        at_once: 4,
    };

    /// S3 allows at most 10,000 parts, of at least 5 MiB each.
    fn of_bucket(file_bytes: u64) -> Self {
        const COUNT_MAX: u64 = 10_000;
        const PART_BYTES_MIN: u64 = 5 << 20;
        let bytes = file_bytes.div_ceil(COUNT_MAX).max(PART_BYTES_MIN);
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Self { bytes, at_once: 2 }
    }
}

#[derive(Clone)]
pub struct Blobs {
    pub(super) store: Arc<dyn ObjectStore>,
    /// The same store, with longer timeouts and more retries.
    for_uploads: Arc<dyn ObjectStore>,
    /// `None` for a bucket.
    volume: Option<Volume>,
    /// The directory used before the bucket was configured. Replication copies its blobs to the
    /// bucket.
    former: Option<Arc<Blobs>>,
    /// Limits the concurrent uploads of each caller.
    pub uploads: Shares<String>,
}

#[derive(Clone)]
struct Volume {
    dir: PathBuf,
    free_bytes_min: u64,
}

impl Volume {
    /// Removes partial files left by a crash. `object_store` stages a file as `NAME#NUMBER` and
    /// omits such names from listings.
    fn sweep(&self, age: Duration) -> usize {
        let files = std::fs::read_dir(self.dir.join(FILES));
        let files = files.into_iter().flatten().filter_map(Result::ok);
        let parts = files.filter(|file| file.file_name().to_string_lossy().contains('#'));
        let is_old = |part: &std::fs::DirEntry| {
            let written = part.metadata().and_then(|meta| meta.modified());
            written.is_ok_and(|at| at.elapsed().is_ok_and(|passed| passed > age))
        };
        let old = parts.filter(is_old);
        old.filter(|part| std::fs::remove_file(part.path()).is_ok())
            .count()
    }

    /// Syncs what the uploads of this file have staged so far.
    fn sync_staged(&self, sha256: &[u8; 32]) -> io::Result<()> {
        for number in 1.. {
            let name = format!("{FILES}/{}#{number}", hex::encode(sha256));
            match std::fs::File::open(self.dir.join(name)) {
                Ok(file) => file.sync_data()?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Fails if writing `needed_bytes` would leave less than `free_bytes_min` free.
    fn check(&self, needed_bytes: u64) -> Result<(), BlobError> {
        let stats = rustix::fs::statvfs(&self.dir).map_err(|error| local_error(error.into()))?;
        let free = stats.f_bavail.saturating_mul(stats.f_frsize);
        if free < self.free_bytes_min.saturating_add(needed_bytes) {
            let mib = |bytes: u64| bytes >> 20;
            return Err(BlobError::Full(format!(
                "{} MiB are free, {} MiB stay free, and the file needs {} MiB more; delete \
                 images, or ask the operator for a larger volume",
                mib(free),
                mib(self.free_bytes_min),
                mib(needed_bytes)
            )));
        }
        Ok(())
    }
}

/// Path prefix of the blobs in the store.
const FILES: &str = "sha256";

fn path(sha256: &[u8; 32]) -> Path {
    Path::from(format!("{FILES}/{}", hex::encode(sha256)))
}

/// The digest in a blob's name, or `None` for an unrelated file.
fn digest_of(file: &ObjectMeta) -> Option<[u8; 32]> {
    let mut sha256 = [0; 32];
    hex::decode_to_slice(file.location.filename()?, &mut sha256).ok()?;
    Some(sha256)
}

impl Blobs {
    /// Opens the configured directory or bucket.
    pub fn open(config: &Config) -> anyhow::Result<Self> {
        match &config.image_bucket {
            Some(bucket) => {
                let mut blobs = Self::bucket(bucket)?;
                if config.image_dir.join(FILES).exists() {
                    blobs.former = Some(Arc::new(Self::local(&config.image_dir)?));
                }
                Ok(blobs)
            }
            None => Self::local(&config.image_dir),
        }
    }

    fn bucket(bucket: &Bucket) -> anyhow::Result<Self> {
        let (store, for_uploads) = bucket.open()?;
        Ok(Self::remote(Arc::new(store), Arc::new(for_uploads)))
    }

    pub(super) fn remote(store: Arc<dyn ObjectStore>, for_uploads: Arc<dyn ObjectStore>) -> Self {
        Self {
            store,
            for_uploads,
            volume: None,
            former: None,
            uploads: Shares::new(UPLOADS_MAX, UPLOADS_PER_CALLER_MAX),
        }
    }

    pub fn local(dir: &std::path::Path) -> anyhow::Result<Self> {
        Self::with_free(dir, IMAGE_VOLUME_FREE_BYTES_MIN)
    }

    pub(super) fn with_free(dir: &std::path::Path, free_bytes_min: u64) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        // An acknowledged upload must survive a power failure.
        let store = Arc::new(LocalFileSystem::new_with_prefix(dir)?.with_fsync(true));
        Ok(Self {
            for_uploads: store.clone(),
            store,
            volume: Some(Volume {
                dir: dir.to_owned(),
                free_bytes_min,
            }),
            former: None,
            uploads: Shares::new(UPLOADS_MAX, UPLOADS_PER_CALLER_MAX),
        })
    }

    /// The directory used before the bucket was configured.
    pub fn former(&self) -> Option<&Self> {
        self.former.as_deref()
    }

    /// The size of a stored file in bytes.
    pub async fn size(&self, sha256: &[u8; 32]) -> Result<u64, BlobError> {
        match self.store.head(&path(sha256)).await {
            Ok(meta) => Ok(meta.size),
            Err(object_store::Error::NotFound { .. }) => {
                Err(BlobError::Absent(hex::encode(sha256)))
            }
            Err(error) => Err(error.into()),
        }
    }

    pub async fn upload(&self, sha256: [u8; 32], size: u64) -> Result<Upload, BlobError> {
        let parts = match &self.volume {
            Some(volume) => {
                volume.check(size)?;
                Parts::LOCAL
            }
            None => Parts::of_bucket(size),
        };
        // A multipart upload is invisible until it is finished.
        let writer = self.for_uploads.put_multipart(&path(&sha256)).await?;
        let writer = WriteMultipart::new_with_chunk_size(writer, parts.bytes);
        Ok(Upload::new(
            self.volume.clone(),
            writer,
            parts.at_once,
            Blob {
                sha256,
                size_bytes: size,
            },
        ))
    }

    async fn list(&self) -> Result<Vec<ObjectMeta>, BlobError> {
        let files = self.store.list(Some(&Path::from(FILES)));
        Ok(files.try_collect().await?)
    }

    /// The size of each stored file, and its digest if it is named by one.
    pub async fn sizes(&self) -> Result<Vec<(Option<[u8; 32]>, u64)>, BlobError> {
        let files = self.list().await?;
        Ok(files
            .iter()
            .map(|file| (digest_of(file), file.size))
            .collect())
    }

    /// Returns the `files` that are absent or have the wrong size.
    pub async fn missing(&self, mut files: Vec<Blob>) -> Result<Vec<Blob>, BlobError> {
        let stored = self.list().await?;
        let stored_sizes: BTreeMap<_, _> = stored
            .iter()
            .filter_map(|file| Some((digest_of(file)?, file.size)))
            .collect();
        files.retain(|file| stored_sizes.get(&file.sha256) != Some(&file.size_bytes));
        Ok(files)
    }

    /// Removes unreferenced blobs and partial uploads. Only files older than `age` are removed,
    /// because an upload may be about to use the same name. `referred` is checked before each, and
    /// also gets the time at which the file was stored.
    pub async fn collect(
        &self,
        age: Duration,
        referred: impl Fn(&[u8; 32], TimestampMs) -> bool,
    ) -> Result<usize, BlobError> {
        let oldest_s = crate::time::wall().seconds().saturating_sub(age.as_secs());
        let is_old = |file: &&ObjectMeta| {
            age.is_zero()
                || u64::try_from(file.last_modified.timestamp()).is_ok_and(|at_s| at_s < oldest_s)
        };
        let mut removed = 0;
        for file in self.list().await?.iter().filter(is_old) {
            let stored_ms = u64::try_from(file.last_modified.timestamp_millis()).unwrap_or(0);
            if digest_of(file).is_some_and(|sha256| !referred(&sha256, TimestampMs(stored_ms))) {
                self.store.delete(&file.location).await?;
                removed += 1;
            }
        }
        let parts = self.volume.as_ref().map_or(0, |volume| volume.sweep(age));
        Ok(removed + parts)
    }

    /// The bytes of a file from an offset on.
    pub async fn read(
        &self,
        sha256: &[u8; 32],
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, object_store::Error>>, BlobError> {
        match (self.read_here(sha256, offset).await, &self.former) {
            // The blob has not been copied to the bucket yet.
            (Err(BlobError::Absent(_)), Some(former)) => former.read_here(sha256, offset).await,
            (result, _) => result,
        }
    }

    async fn read_here(
        &self,
        sha256: &[u8; 32],
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, object_store::Error>>, BlobError> {
        if offset >= self.size(sha256).await? {
            return Ok(futures::stream::empty().boxed());
        }
        let range = Some(GetRange::Offset(offset));
        let options = GetOptions {
            range,
            ..GetOptions::default()
        };
        let found = self.store.get_opts(&path(sha256), options).await?;
        match found.payload {
            GetResultPayload::File(file, _) => Ok(read_file(file, offset)),
            GetResultPayload::Stream(stream) => Ok(stream),
        }
    }
}

/// `object_store` would read 8 KiB at a time, each on a blocking thread and for a message of its own.
fn read_file(
    file: std::fs::File,
    offset: u64,
) -> BoxStream<'static, Result<Bytes, object_store::Error>> {
    let read_next = |(file, at): (std::fs::File, u64)| async move {
        let reading = tokio::task::spawn_blocking(move || {
            let mut part = vec![0; CHUNK_BYTES];
            let count = file.read_at(&mut part, at)?;
            part.truncate(count);
            Ok((count > 0).then(|| (part.into(), (file, at + count as u64))))
        });
        reading.await?
    };
    futures::stream::try_unfold((file, offset), read_next)
        .map_err(local_error)
        .boxed()
}

fn local_error(error: io::Error) -> object_store::Error {
    object_store::Error::Generic {
        store: "LocalFileSystem",
        source: Box::new(error),
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use sha2::{Digest, Sha256};

    async fn store(blobs: &Blobs, claim: &[u8], bytes: &'static [u8]) -> Result<(), BlobError> {
        let digest: [u8; 32] = Sha256::digest(claim).into();
        let mut upload = blobs.upload(digest, claim.len() as u64).await?;
        match upload.write(Bytes::from_static(bytes)).await {
            Ok(()) => upload.finish().await,
            Err(error) => {
                upload.abort().await;
                Err(error)
            }
        }
    }

    #[tokio::test]
    async fn only_what_was_announced_becomes_visible() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let blobs = Blobs::local(dir.path()).expect("a store");
        let digest: [u8; 32] = Sha256::digest(b"hello").into();
        for wrong in [&b"hellO"[..], b"hell", b"hello!"] {
            let refused = store(&blobs, b"hello", wrong).await;
            assert!(
                matches!(refused, Err(BlobError::Mismatch(_))),
                "{refused:?}"
            );
            assert!(matches!(
                blobs.size(&digest).await,
                Err(BlobError::Absent(_))
            ));
        }
        store(&blobs, b"hello", b"hello")
            .await
            .expect("the right bytes");
        assert_eq!(blobs.size(&digest).await.ok(), Some(5));
        let chunks: Vec<_> = blobs
            .read(&digest, 3)
            .await
            .expect("stored")
            .collect()
            .await;
        let bytes: Vec<u8> = chunks
            .into_iter()
            .flat_map(|c| c.expect("readable"))
            .collect();
        assert_eq!(bytes, b"lo");
    }

    #[tokio::test]
    async fn a_full_volume_stores_nothing_and_reports_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let blobs = Blobs::with_free(dir.path(), u64::MAX / 2).expect("a store");
        let refused = store(&blobs, b"hello", b"hello").await;
        assert!(matches!(refused, Err(BlobError::Full(_))), "{refused:?}");
        let source = Box::new(io::Error::from(io::ErrorKind::StorageFull));
        let store = "LocalFileSystem";
        let full = BlobError::from(object_store::Error::Generic { store, source });
        assert!(matches!(full, BlobError::Full(_)), "{full:?}");
        let source = "507: <Error><Code>XMinioStorageFull</Code></Error>".into();
        let full = BlobError::from(object_store::Error::Generic { store, source });
        assert!(matches!(full, BlobError::Full(_)), "{full:?}");
    }
}
