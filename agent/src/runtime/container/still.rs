//! Copies a container's disks at one instant, into unnamed files that need no cleanup.
//!
//! | Disk | While the container writes | While it is frozen | Afterwards |
//! |---|---|---|---|
//! | on a file system that can clone | | clone | |
//! | with a baseline | copy what differs from it | write what has changed since | |
//! | any other local one | copy | write what has changed since | |
//! | on Ceph | | take a snapshot | read the snapshot |

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nube_proto::v1::DiskUse;
use tokio::runtime::Handle;

use super::freeze::{self, Frozen};
use super::{Containers, disk, root, volume};
use crate::error::{DriverError, fault};
use crate::host::cancellable;
use crate::host::copy::copy;
use crate::runtime::Runtime;
use crate::runtime::{Locked, Relock};
use crate::sandbox::Host;
use crate::sandbox::record::Record;
use crate::volume::changes::{Baseline, Comparison, Extent, RawCopy};
use crate::volume::{Disk, VolumeSpec};

const STEP: &str = "copy disk";

/// How a disk is copied; see the table above.
enum Method {
    Copy,
    Compare(Arc<Baseline>),
    /// The first pass of `Compare` is done.
    Compared(Comparison),
    Snapshot(Arc<VolumeSpec>),
}

/// One disk and its copy.
pub(super) struct Copying {
    from: PathBuf,
    /// The mount point in the shim's namespace.
    mount: String,
    method: Method,
    copy: RawCopy,
}

impl Copying {
    /// Returns the local file whose data the copy may need space for.
    pub(super) fn file_copied_in_full(&self) -> Option<PathBuf> {
        matches!(self.method, Method::Copy).then(|| self.from.clone())
    }

    /// Does the work that shortens the freeze.
    fn prepare(&mut self, host: &Host, is_over: &dyn Fn() -> bool) -> io::Result<()> {
        let from = File::open(&self.from)?;
        match &self.method {
            Method::Snapshot(spec) => Handle::current().block_on(host.ceph().remove_snapshot(spec)),
            // Where cloning works, the copy during the freeze is a clone too, and needs no baseline.
            _ if rustix::fs::ioctl_ficlone(&self.copy.file, &from).is_ok() => {
                self.method = Method::Copy;
                Ok(())
            }
            Method::Compare(baseline) => {
                self.method = Method::Compared(Comparison::begin(
                    baseline,
                    &from,
                    &self.copy.file,
                    is_over,
                )?);
                Ok(())
            }
            Method::Copy | Method::Compared(_) => copy(&from, &self.copy.file, is_over),
        }
    }

    /// Captures the disk, which nothing may write to meanwhile.
    fn capture(&mut self, host: &Host, is_over: &dyn Fn() -> bool) -> io::Result<()> {
        let from = File::open(&self.from)?;
        match &mut self.method {
            Method::Copy | Method::Compare(_) => copy(&from, &self.copy.file, is_over),
            Method::Compared(comparison) => {
                let changed = comparison.finish(&from, &self.copy.file, is_over)?;
                self.copy.extent = Extent::Differing(changed);
                Ok(())
            }
            Method::Snapshot(spec) => {
                from.sync_all()?;
                Handle::current().block_on(host.ceph().take_snapshot(spec))
            }
        }
    }

    /// Returns the copy. That of a Ceph image is first read from its snapshot, which is then removed.
    async fn finish(self, host: &Host) -> io::Result<RawCopy> {
        let Method::Snapshot(spec) = &self.method else {
            return Ok(self.copy);
        };
        let exported = host.ceph().export_snapshot(spec, self.copy.file).await;
        let removed = host.ceph().remove_snapshot(spec).await;
        exported.and_then(|file| removed.map(|()| RawCopy::whole(file)))
    }
}

impl Containers {
    /// Describes the copy of a volume, or with `None` of the container's own disk, into `to`.
    pub(super) fn copying(
        &self,
        record: &Record,
        disk: Option<&Disk>,
        baseline: Option<Arc<Baseline>>,
        to: File,
    ) -> Copying {
        // Only data volumes have a slot.
        let (from, mount) = match disk.filter(|disk| disk.user.slot.is_some()) {
            Some(data) => (data.file.clone(), volume::mount_point(data.spec.id)),
            None => (self.disk_file(&record.spec), root::DISK.to_owned()),
        };
        let method = match disk.filter(|disk| disk.spec.is_ceph) {
            Some(disk) => Method::Snapshot(Arc::clone(&disk.spec)),
            None => baseline.map_or(Method::Copy, Method::Compare),
        };
        Copying {
            from,
            mount,
            method,
            copy: RawCopy::whole(to),
        }
    }

    /// Copies the disks at one instant. A running container is frozen only while they are captured.
    pub(super) async fn copy_still(
        &self,
        relock: Relock<'_>,
        mut disks: Vec<Copying>,
    ) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
        let host = Arc::clone(&self.host);
        let preparing = cancellable(move |is_over| {
            disks
                .iter_mut()
                .try_for_each(|disk| disk.prepare(&host, is_over))?;
            Ok(disks)
        });
        let mut disks = preparing.await.map_err(fault(STEP))?;

        // While it is locked, the container can be neither stopped nor started.
        let Locked { lock, live } = relock.await?;
        let shim = live.map(|live| live.run);
        let disk_use = shim.as_ref().map_or(DiskUse::Off, |_| DiskUse::AtRest);
        let host = Arc::clone(&self.host);
        let capturing = cancellable(move |is_over| {
            let _lock = lock;
            let mut frozen = Vec::new();
            for copying in &disks {
                match &shim {
                    None => disk::wait_until_free(&File::open(&copying.from)?)?,
                    Some(shim) => {
                        let mounted = freeze::mount_of(shim, &host.boot_id, &copying.mount)?;
                        frozen.push(Frozen::freeze(mounted)?);
                    }
                }
            }
            disks
                .iter_mut()
                .try_for_each(|disk| disk.capture(&host, is_over))?;
            frozen.into_iter().try_for_each(Frozen::thaw)?;
            Ok(disks)
        });

        let mut copies = Vec::new();
        for disk in capturing.await.map_err(fault(STEP))? {
            copies.push(disk.finish(&self.host).await.map_err(fault(STEP))?);
        }
        Ok((copies, disk_use))
    }
}
