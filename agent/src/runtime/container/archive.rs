//! Makes a point-in-time copy of a container's files as an archive.
//!
//! ```text
//!  disk ─► copy, while it is written to ─► copy again, while frozen ─┐
//!  unpacked image ───────────────────────────────────────────────────┴► archive
//! ```
//! The disk is frozen only for the second pass, which writes what changed during the first. With
//! reflinks that takes almost no time. The copy of the disk is an unnamed file, so it needs no
//! cleanup.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;

use nube_proto::v1::DiskUse;
use tokio_util::sync::CancellationToken;

use super::freeze::{self, Frozen};
use super::{Containers, base, blocking, disk, namespaces, pack, root, volume};
use crate::error::DriverError;
use crate::guest::DiskFormat;
use crate::host::{self, copy, settled, sparse};
use crate::runtime::{Allocate, DiskCopy, Locked, Relock, Runtime};
use crate::sandbox::record::Record;
use crate::volume::Disk;

const STEP: &str = "copy disk";

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host(STEP, error)
}

impl Containers {
    /// Copies the container's whole root file system, the image with its changes, into an archive.
    pub(super) async fn archive(
        &self,
        record: &Record,
        relock: Relock<'_>,
        space: Allocate<'_>,
    ) -> Result<DiskCopy, DriverError> {
        let base = base::ensure(record.disk.clone()).await.map_err(fault)?;
        let (disk, disk_use) = self.copy_root(record, relock, space).await?;
        let archive = space(expected_bytes(record, &disk).map_err(fault)?).map_err(fault)?;
        let first_uid = namespaces::first_uid(record.uid);
        let packed = pack::pack(&base, first_uid, disk, &archive).await;
        packed.map_err(fault)?;
        let bytes = archive.metadata().map_err(fault)?.len();
        // Release the reserved space that was not needed.
        archive.set_len(bytes).map_err(fault)?;
        Ok(DiskCopy {
            file: settled::for_reading(archive).await.map_err(fault)?,
            format: DiskFormat::Rootfs,
            // The disk size that an instance of this image needs.
            virtual_size_bytes: bytes.max(record.spec.disk_mib << 20),
            disk_use,
        })
    }

    /// Copies only the container's own disk, which holds its changes to the image.
    pub(super) async fn layer(
        &self,
        record: &Record,
        relock: Relock<'_>,
        space: Allocate<'_>,
    ) -> Result<DiskCopy, DriverError> {
        let (disk, disk_use) = self.copy_root(record, relock, space).await?;
        let metadata = disk.metadata().map_err(fault)?;
        let mut layer = space(metadata.blocks() * super::KERNEL_SECTOR_BYTES).map_err(fault)?;
        let packing = host::cancellable(move |is_cancelled| {
            sparse::pack(&disk, &mut layer, |_| {}, is_cancelled)?;
            // Release the reserved space that was not needed.
            layer.set_len(layer.metadata()?.len())?;
            Ok(layer)
        });
        Ok(DiskCopy {
            file: settled::for_reading(packing.await.map_err(fault)?)
                .await
                .map_err(fault)?,
            format: DiskFormat::Raw,
            virtual_size_bytes: metadata.len(),
            disk_use,
        })
    }

    async fn copy_root(
        &self,
        record: &Record,
        relock: Relock<'_>,
        space: Allocate<'_>,
    ) -> Result<(File, DiskUse), DriverError> {
        // Reserve no space, because most of a disk is holes.
        let root = vec![(None, space(0).map_err(fault)?)];
        let (mut files, disk_use) = self.copy_still(record, relock, root).await?;
        Ok((files.remove(0), disk_use))
    }

    /// Copies each data volume, or with `None` the root disk, into its file, all at one instant.
    pub(super) async fn copy_still(
        &self,
        record: &Record,
        relock: Relock<'_>,
        disks: Vec<(Option<&Disk>, File)>,
    ) -> Result<(Vec<File>, DiskUse), DriverError> {
        // The blocking copy would outlive a cancelled caller, so a drop guard stops it.
        let cancellation = CancellationToken::new();
        let _cancel_on_drop = cancellation.clone().drop_guard();
        // The first pass copies each disk while the container may still write to it.
        let mut copies = Vec::new();
        for (data, to) in disks {
            let (path, mount) = match data {
                Some(disk) => (disk.file.clone(), volume::mount_point(disk.spec.id)),
                None => (self.disk_file(&record.spec), root::DISK.to_owned()),
            };
            let is_fuse = data.is_some_and(|disk| disk.spec.is_ceph);
            let cancellation = cancellation.clone();
            let first_pass = blocking(STEP, move || {
                let from = File::open(path)?;
                copy::copy(&from, &to, || cancellation.is_cancelled())?;
                Ok(Copying {
                    from,
                    to,
                    mount,
                    is_fuse,
                })
            });
            copies.push(first_pass.await?);
        }
        // From here on the container can be neither stopped nor started.
        let Locked { lock, live } = relock.await?;
        let shim = live.map(|live| live.run);
        let boot_id = self.host.boot_id.clone();
        // The second pass stops all writes, and then copies what has changed since the first.
        let second_pass = blocking(STEP, move || {
            let _lock = lock;
            let mut frozen = Vec::new();
            for copying in &copies {
                match &shim {
                    None => disk::wait_until_free(&copying.from)?,
                    Some(shim) => {
                        let mounted = freeze::mount_of(shim, &boot_id, &copying.mount)?;
                        frozen.push(Frozen::freeze(mounted)?);
                    }
                }
            }
            for copying in &copies {
                // The loop device's direct writes bypass the pages that the first pass has cached.
                if copying.is_fuse {
                    rustix::fs::fadvise(&copying.from, 0, None, rustix::fs::Advice::DontNeed)?;
                }
                copy::copy(&copying.from, &copying.to, || cancellation.is_cancelled())?;
            }
            frozen.into_iter().try_for_each(Frozen::thaw)?;
            let files = copies.into_iter().map(|copying| copying.to).collect();
            Ok((files, shim.map_or(DiskUse::Off, |_| DiskUse::AtRest)))
        });
        second_pass.await
    }
}

/// A disk after the first pass.
struct Copying {
    from: File,
    to: File,
    /// The mount point in the shim's namespace.
    mount: String,
    is_fuse: bool,
}

/// Estimates the archive's largest size: the container's own data plus its image.
fn expected_bytes(record: &Record, disk: &File) -> io::Result<u64> {
    let data_bytes = disk.metadata()?.blocks() * super::KERNEL_SECTOR_BYTES;
    Ok(data_bytes.saturating_add(std::fs::metadata(&record.disk)?.len()))
}
