//! Stores copies of disks in the image cache. A copy is written to an `O_TMPFILE` and linked under
//! its digest, so a clone that starts on this host needs no download.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, PermissionsExt};

use rustix::fs::FallocateFlags;

use super::{BlobSource, BlobStream, Cache, Error, Images, header};
use crate::guest::{DiskFormat, ImageFiles, ImageSpec};
use crate::host;
use crate::volume::Sources;

/// Storage for copies of disks.
pub trait CopyStore: Sources {
    /// Returns an unnamed file with `bytes` preallocated. It disappears when it is closed.
    fn scratch(&self, bytes: u64) -> Result<File, Error>;

    /// Adds a finished copy to the cache, and returns whether it is new. No process may still be
    /// able to write to it.
    fn keep(&self, file: &File, sha256: &str, format: DiskFormat) -> Result<bool, Error>;

    /// Removes a copy that no controller accepted.
    fn discard(&self, sha256: &str);
}

impl<S: BlobSource> CopyStore for Cache<S> {
    fn scratch(&self, bytes: u64) -> Result<File, Error> {
        // "copy" is no prefix of a digest, so every file counts as used space.
        self.allocate("copy", bytes)?;
        let file = host::unnamed_file(&self.dir)?;
        if bytes > 0 {
            // Fail now if the disk is too full, rather than in a guest's write later.
            rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, bytes)
                .map_err(|error| no_space(error.into(), bytes))?;
        }
        Ok(file)
    }

    fn keep(&self, file: &File, sha256: &str, format: DiskFormat) -> Result<bool, Error> {
        let mut head = Vec::new();
        let mut reader = ReadAt { file, offset: 0 };
        Read::by_ref(&mut reader)
            .take(header::BYTES_MAX as u64)
            .read_to_end(&mut head)?;
        header::inspect(format, &head).map_err(|cause| Error::Refused {
            sha256: sha256.to_owned(),
            cause,
        })?;
        file.set_permissions(fs::Permissions::from_mode(0o444))?;
        match host::name_unnamed(file, &self.path(sha256)) {
            Ok(()) => Ok(true),
            // The same content is here already.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn discard(&self, sha256: &str) {
        if let Err(error) = fs::remove_file(self.path(sha256)) {
            tracing::warn!(%error, sha256, "a copy stays in the cache");
        }
    }
}

#[tonic::async_trait]
impl<S: BlobSource> Sources for Cache<S> {
    async fn image(&self, image: &ImageSpec) -> Result<ImageFiles, String> {
        self.ensure(image).await.map_err(|error| error.to_string())
    }

    async fn blob(&self, sha256: &str) -> Result<BlobStream, String> {
        self.source.open(sha256, 0).await
    }

    fn switch_controller(&self) {
        self.source.switch();
    }
}

fn no_space(error: io::Error, bytes: u64) -> io::Error {
    match error.kind() {
        io::ErrorKind::StorageFull => {
            let mib = bytes.div_ceil(1 << 20);
            let text = format!("the host's disk has no space for a copy of up to {mib} MiB");
            io::Error::new(error.kind(), text)
        }
        _ => error,
    }
}

/// Reads with `pread`, which leaves the shared file offset alone.
struct ReadAt<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for ReadAt<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod test {
    use std::io::Write;

    use super::super::BlobStream;
    use super::*;

    struct Nothing;

    impl BlobSource for Nothing {
        async fn open(&self, _: &str, _: u64) -> Result<BlobStream, String> {
            Err("nothing is fetched here".to_owned())
        }
    }

    #[test]
    fn a_copy_is_an_image_only_when_it_is_kept() {
        let dir = tempfile::tempdir().expect("directory");
        let cache = Cache::open(dir.path(), 1 << 20, Nothing).expect("cache");
        let names = || fs::read_dir(&cache.dir).expect("directory").count();
        let mut file = cache.scratch(64 << 10).expect("space");
        file.write_all(b"QFI\xfb, and then nothing that makes sense")
            .expect("written");
        assert!(matches!(
            cache.keep(&file, "aa", DiskFormat::Qcow2),
            Err(Error::Refused { .. })
        ));
        assert_eq!(names(), 0);

        let mut file = cache.scratch(0).expect("space");
        crate::runtime::qemu::overlay::write_empty(&mut file, 64).expect("a disk");
        for is_new in [true, false] {
            let kept = cache.keep(&file, "bb", DiskFormat::Qcow2);
            assert_eq!((kept.expect("kept"), names()), (is_new, 1));
        }
        assert!(matches!(cache.scratch(2 << 20), Err(Error::Full { .. })));
    }
}
