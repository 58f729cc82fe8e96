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

use nube_proto::v1::DiskUse;
use tokio_util::sync::CancellationToken;

use super::freeze::{self, Frozen};
use super::{Containers, base, blocking, disk, namespaces, pack};
use crate::error::DriverError;
use crate::guest::DiskFormat;
use crate::host::{copy, settled};
use crate::runtime::{Allocate, DiskCopy, Locked, Relock, Runtime};
use crate::sandbox::record::Record;

const STEP: &str = "copy disk";

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host(STEP, error)
}

impl Containers {
    pub(super) async fn archive(
        &self,
        record: &Record,
        relock: Relock<'_>,
        space: Allocate<'_>,
    ) -> Result<DiskCopy, DriverError> {
        let base = base::ensure(record.disk.clone()).await.map_err(fault)?;
        // Reserve no space, because most of a disk is holes.
        let (disk, disk_use) = self
            .copy_still(record, relock, space(0).map_err(fault)?)
            .await?;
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

    /// Makes a point-in-time copy of the container's disk in `to`.
    async fn copy_still(
        &self,
        record: &Record,
        relock: Relock<'_>,
        to: File,
    ) -> Result<(File, DiskUse), DriverError> {
        let disk = File::open(self.disk_file(&record.spec)).map_err(fault)?;
        // The blocking copy would outlive a cancelled caller, so a drop guard stops it.
        let left = CancellationToken::new();
        let _leaves = left.clone().drop_guard();
        let is_over = move || left.is_cancelled();
        let first = blocking(STEP, move || {
            copy::copy(&disk, &to, &is_over)?;
            Ok((disk, to, is_over))
        });
        let (disk, to, is_over) = first.await?;
        // From here on the container can be neither stopped nor started.
        let Locked { lock, live } = relock.await?;
        let shim = live.map(|live| live.run);
        let boot_id = self.host.boot_id.clone();
        let second = blocking(STEP, move || {
            let _lock = lock;
            let Some(shim) = shim else {
                disk::wait_until_free(&disk)?;
                copy::copy(&disk, &to, &is_over)?;
                return Ok((to, DiskUse::Off));
            };
            let frozen = Frozen::freeze(freeze::disk_of(&shim, &boot_id)?)?;
            copy::copy(&disk, &to, &is_over)?;
            frozen.thaw()?;
            Ok((to, DiskUse::AtRest))
        });
        second.await
    }
}

/// Estimates the archive's largest size: the container's own data plus its image.
fn expected_bytes(record: &Record, disk: &File) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let own = disk.metadata()?.blocks() * 512;
    Ok(own.saturating_add(std::fs::metadata(&record.disk)?.len()))
}
