//! The image cache: immutable files under `data_dir/images`, named by their SHA-256 and shared by
//! all guests of the host.
//!
//! A file is fetched once however many instances wait for it, and an interrupted download resumes.
//! The file gets its final name only after its size, digest and header are verified. When the cache
//! is full, the least recently used unpinned files are evicted. Pinned files always fit, because
//! placement reserves their space.

mod copies;
mod fetch;
pub mod header;
mod scrub;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::future::Future;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

use bytes::Bytes;
use futures::Stream;

use crate::guest::{DiskFormat, ImageFiles, ImageSpec};
use crate::volume::Sources;

pub use self::copies::CopyStore;

/// Guest uids can open files in the cache by name, but cannot list it.
pub const DIRECTORY_MODE: u32 = 0o711;

pub type BlobStream = Pin<Box<dyn Stream<Item = Result<Bytes, String>> + Send>>;

pub trait BlobSource: Send + Sync + 'static {
    /// Opens a file at an offset. May wait until a source is reachable.
    fn open(
        &self,
        sha256: &str,
        offset_bytes: u64,
    ) -> impl Future<Output = Result<BlobStream, String>> + Send;

    /// Prefers another source from now on, because the current one has sent damaged data.
    fn switch(&self) {}
}

/// The reconciler's interface to the cache.
pub trait Images: Sources {
    /// Returns the verified files of an image, and fetches those that are missing.
    fn ensure(&self, image: &ImageSpec) -> impl Future<Output = Result<ImageFiles, Error>> + Send;

    /// Replaces the files that must not be evicted. Each is a digest with its size in bytes.
    fn pin(&self, files: BTreeMap<String, u64>);
}

/// The instance's owner sees these messages.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("image cache: {0}")]
    Io(#[from] io::Error),
    /// No controller delivered it.
    #[error("image {sha256}: {cause}")]
    Source { sha256: String, cause: String },
    /// The download has the wrong size or digest.
    #[error("image {sha256}: {what}")]
    Corrupt { sha256: String, what: &'static str },
    /// The disk image is not safe to use.
    #[error("image {sha256}: {cause}")]
    Refused {
        sha256: String,
        cause: nube_disk::Refused,
    },
    /// An unpinned file does not fit beside the others that are in use.
    #[error("image cache: {wanted_mib} MiB more do not fit into {limit_mib} MiB")]
    Full { wanted_mib: u64, limit_mib: u64 },
}

pub struct Cache<S> {
    dir: PathBuf,
    limit_bytes: u64,
    source: S,
    shared: Mutex<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The size in bytes that each pinned file must have, by its digest.
    pinned: BTreeMap<String, u64>,
    /// The format that each file's header has passed as, since the last download.
    inspected: BTreeMap<String, DiskFormat>,
    /// One lock per awaited file. If the fetching task is cancelled, the next waiter resumes its
    /// part file.
    fetching: BTreeMap<String, Arc<tokio::sync::Mutex<()>>>,
}
/// A file in the cache's directory. The order of the fields sorts the least recently used first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CachedFile {
    used_at: SystemTime,
    bytes: u64,
    name: String,
}

impl CachedFile {
    /// Part files and unpacked files are named `<digest>.<suffix>`.
    fn digest(&self) -> &str {
        self.name.split('.').next().unwrap_or_default()
    }
}

struct Wanted<'a> {
    sha256: &'a str,
    size_bytes: u64,
    /// Set for disks.
    format: Option<DiskFormat>,
}

impl<S: BlobSource> Cache<S> {
    /// Opens or creates the directory.
    pub fn open(data_dir: &Path, limit_bytes: u64, source: S) -> io::Result<Self> {
        let dir = data_dir.join("images");
        fs::DirBuilder::new()
            .recursive(true)
            .mode(DIRECTORY_MODE)
            .create(&dir)?;
        fs::set_permissions(&dir, fs::Permissions::from_mode(DIRECTORY_MODE))?;
        Ok(Self {
            dir,
            limit_bytes,
            source,
            shared: Mutex::default(),
        })
    }

    fn path(&self, sha256: &str) -> PathBuf {
        self.dir.join(sha256)
    }

    fn part(&self, sha256: &str) -> PathBuf {
        self.dir.join(format!("{sha256}.part"))
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        // The guarded maps are valid after any panic: no invariant spans them.
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the path of a verified file, which it fetches if necessary.
    async fn file(&self, wanted: &Wanted<'_>) -> Result<PathBuf, Error> {
        let path = self.path(wanted.sha256);
        if self.is_here(wanted) {
            self.inspect(wanted, &path)?;
            return Ok(path);
        }
        let lock = self.download_lock(wanted.sha256);
        let _turn = lock.lock().await;
        if !self.is_here(wanted) {
            self.shared().inspected.clear();
            self.fetch(wanted).await?;
        }
        self.inspect(wanted, &path)?;
        Ok(path)
    }

    fn download_lock(&self, sha256: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut shared = self.shared();
        // Forget the locks that no task holds or waits for.
        shared
            .fetching
            .retain(|_, lock| Arc::strong_count(lock) > 1);
        shared
            .fetching
            .entry(sha256.to_owned())
            .or_default()
            .clone()
    }

    /// Reads a header once for all instances, because the files do not change.
    fn inspect(&self, wanted: &Wanted<'_>, path: &Path) -> Result<(), Error> {
        if let Some(format) = wanted.format
            && self.shared().inspected.get(wanted.sha256) != Some(&format)
        {
            fetch::inspect(wanted, path)?;
            self.shared()
                .inspected
                .insert(wanted.sha256.to_owned(), format);
        }
        Ok(())
    }

    /// Whether a verified file is present; also marks it as recently used. The size is checked
    /// again, so that a truncated file does not become a truncated disk.
    fn is_here(&self, wanted: &Wanted<'_>) -> bool {
        let Ok(file) = fs::File::open(self.path(wanted.sha256)) else {
            return false;
        };
        // Best effort: the time only orders eviction.
        let _ = file.set_modified(SystemTime::now());
        file.metadata()
            .is_ok_and(|meta| meta.len() == wanted.size_bytes)
    }

    /// Lists the cache, least recently used first.
    fn files_by_age(&self) -> io::Result<Vec<CachedFile>> {
        const BLOCK_BYTES: u64 = 512;
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let meta = entry.metadata()?;
            files.push(CachedFile {
                used_at: meta.modified()?,
                // Root file systems are sparse.
                bytes: meta.len().min(meta.blocks() * BLOCK_BYTES),
                name: entry.file_name().to_string_lossy().into_owned(),
            });
        }
        files.sort();
        Ok(files)
    }

    /// Evicts unused files, oldest first, until `wanted_bytes` more fit.
    fn allocate(&self, sha256: &str, wanted_bytes: u64) -> Result<(), Error> {
        let mut others = self.files_by_age()?;
        others.retain(|file| !file.name.starts_with(sha256));
        let mut used: u64 = others.iter().map(|file| file.bytes).sum();
        let (pinned, fetching): (BTreeSet<_>, BTreeSet<_>) = {
            let shared = self.shared();
            (
                shared.pinned.keys().cloned().collect(),
                shared.fetching.keys().cloned().collect(),
            )
        };
        for file in &others {
            if used.saturating_add(wanted_bytes) <= self.limit_bytes {
                break;
            }
            if !pinned.contains(file.digest()) && !fetching.contains(file.digest()) {
                fs::remove_file(self.dir.join(&file.name))?;
                tracing::info!(file = %file.name, "evicted an unused image file");
                used = used.saturating_sub(file.bytes);
            }
        }
        // Placement has reserved the space of pinned files, so only the rest must fit the limit.
        let reserved = others.iter().filter(|file| pinned.contains(file.digest()));
        let unpinned_bytes = used.saturating_sub(reserved.map(|file| file.bytes).sum());
        if !pinned.contains(sha256)
            && unpinned_bytes.saturating_add(wanted_bytes) > self.limit_bytes
        {
            let wanted_mib = wanted_bytes.div_ceil(1 << 20);
            let limit_mib = self.limit_bytes >> 20;
            return Err(Error::Full {
                wanted_mib,
                limit_mib,
            });
        }
        Ok(())
    }
}

impl<S: BlobSource> Images for Cache<S> {
    async fn ensure(&self, image: &ImageSpec) -> Result<ImageFiles, Error> {
        let disk = Wanted {
            sha256: &image.disk_sha256,
            size_bytes: image.disk_size_bytes,
            format: Some(image.disk_format),
        };
        let disk = self.file(&disk).await?;
        let layer = image.layer.as_ref().map(|(sha256, size_bytes)| Wanted {
            sha256,
            size_bytes: *size_bytes,
            format: (image.disk_format != DiskFormat::Rootfs).then_some(DiskFormat::Qcow2),
        });
        let layer = match layer {
            Some(layer) => Some(self.file(&layer).await?),
            None => None,
        };
        let Some(boot) = &image.boot else {
            return Ok(ImageFiles {
                disk,
                boot: None,
                layer,
            });
        };
        let plain = |sha256, size_bytes| Wanted {
            sha256,
            size_bytes,
            format: None,
        };
        let kernel = self
            .file(&plain(&boot.kernel_sha256, boot.kernel_size_bytes))
            .await?;
        let initrd = self
            .file(&plain(&boot.initrd_sha256, boot.initrd_size_bytes))
            .await?;
        Ok(ImageFiles {
            disk,
            boot: Some((kernel, initrd)),
            layer,
        })
    }

    fn pin(&self, files: BTreeMap<String, u64>) {
        self.shared().pinned = files;
    }
}

/// Returns the digest and the size in bytes of each file of an image.
pub fn files(image: &ImageSpec) -> impl Iterator<Item = (String, u64)> {
    let disk = (image.disk_sha256.clone(), image.disk_size_bytes);
    let boot = image.boot.iter().flat_map(|boot| {
        [
            (boot.kernel_sha256.clone(), boot.kernel_size_bytes),
            (boot.initrd_sha256.clone(), boot.initrd_size_bytes),
        ]
    });
    std::iter::once(disk).chain(boot).chain(image.layer.clone())
}
