//! Copies a VM's disks for a backup. Of a running VM, only what QEMU's dirty bitmaps list is read.
//!
//! A bitmap is trusted only if it has recorded every write since the instant of the previous
//! backup. Three rules ensure that:
//!
//! - It exists only in QEMU's memory, so a crash, move, sleep or restore ends it.
//! - Its name has the checkpoint of one backup's index, and the disk's size.
//! - The transaction that starts a copy also starts the next bitmap and stops the previous one. If
//!   the backup then fails, no recording bitmap matches the newest index.

#[cfg(test)]
mod test;

use std::fs::File;
use std::sync::Arc;

use nube_proto::v1::DiskUse;
use serde_json::{Value, json};

use super::copy::{self, Guest, Job, Scope, Vm, fault};
use super::{Qemu, overlay};
use crate::error::DriverError;
use crate::host::settled;
use crate::runtime::Locked;
use crate::sandbox::qmp::Qmp;
use crate::sandbox::record::Record;
use crate::volume::changes::{CHUNK_BYTES, Extent, Positions, RawCopy, Tracking};
use crate::volume::{Disk, Volumes};

const BITMAP_PREFIX: &str = "backup-";

/// One disk to copy.
struct Source<'a> {
    node: String,
    mib: u64,
    /// The space that a copy of all of it may take.
    expected_bytes: u64,
    tracking: &'a Tracking,
}

/// The files that a job writes.
struct Target {
    tables: File,
    raw: File,
}

/// What QEMU reports about a dirty bitmap.
#[derive(Debug, Clone, serde::Deserialize)]
struct Bitmap {
    /// This is empty for the bitmap of a running job.
    #[serde(default)]
    name: String,
    recording: bool,
    busy: bool,
    #[serde(rename = "count")]
    dirty_bytes: u64,
}

impl Target {
    fn new(volumes: &Volumes, mib: u64) -> Result<Self, DriverError> {
        let raw = volumes.scratch().map_err(fault)?;
        raw.set_len(mib << 20).map_err(fault)?;
        Ok(Self {
            tables: copy::tables_for(volumes, mib)?,
            raw,
        })
    }

    fn job(&self, source: &Source<'_>, scope: Scope, actions: Vec<Value>) -> Job<'_> {
        Job {
            node: source.node.clone(),
            target: &self.tables,
            raw: Some(&self.raw),
            scope,
            actions,
        }
    }

    async fn into_copy(self, extent: Extent) -> Result<RawCopy, DriverError> {
        let file = settled::for_reading(self.raw).await.map_err(fault)?;
        Ok(RawCopy {
            file,
            extent,
            rest_id: None,
        })
    }
}

impl Source<'_> {
    fn bitmap_name(&self, checkpoint: u64) -> String {
        format!("{BITMAP_PREFIX}{checkpoint:016x}-{}", self.mib)
    }

    fn next_bitmap(&self) -> Option<String> {
        self.tracking
            .checkpoint
            .map(|checkpoint| self.bitmap_name(checkpoint))
    }

    async fn bitmaps(&self, control: &Qmp) -> Result<Vec<Bitmap>, DriverError> {
        let nodes = control.execute("query-named-block-nodes", json!({ "flat": true }), None);
        let nodes = nodes.await.map_err(fault)?;
        let node = nodes
            .as_array()
            .into_iter()
            .flatten()
            .find(|node| node["node-name"] == self.node);
        match node.and_then(|node| node.get("dirty-bitmaps")) {
            Some(bitmaps) => serde_json::from_value(bitmaps.clone()).map_err(fault),
            None => Ok(Vec::new()),
        }
    }

    /// Returns the bitmap that lists every change since the baseline, if there is one.
    async fn trusted_bitmap(&self, control: &Qmp) -> Result<Option<Bitmap>, DriverError> {
        let baseline = self.tracking.baseline.as_deref();
        let Some(baseline) = baseline.filter(|baseline| baseline.size_bytes == self.mib << 20)
        else {
            return Ok(None);
        };
        let name = self.bitmap_name(baseline.checkpoint);
        let is_trusted = |bitmap: &Bitmap| bitmap.name == name && bitmap.recording && !bitmap.busy;
        Ok(self.bitmaps(control).await?.into_iter().find(is_trusted))
    }

    /// Returns the actions that start the next bitmap and stop the previous one.
    fn rotation(&self, previous: Option<&Bitmap>) -> Vec<Value> {
        let start = self.next_bitmap().map(|name| {
            let data = json!({ "node": self.node, "name": name, "granularity": CHUNK_BYTES });
            json!({ "type": "block-dirty-bitmap-add", "data": data })
        });
        let stop = previous.map(|bitmap| {
            let data = json!({ "node": self.node, "name": bitmap.name });
            json!({ "type": "block-dirty-bitmap-disable", "data": data })
        });
        start.into_iter().chain(stop).collect()
    }

    /// Returns the chunks that a job has copied for a stopped bitmap. QEMU reports only how many
    /// there are, but the target's tables show which.
    async fn dirty_chunks(
        &self,
        control: &Qmp,
        name: &str,
        target: &Target,
    ) -> Result<Positions, DriverError> {
        let copied = overlay::tables::written_chunks(&target.tables, self.mib).map_err(fault)?;
        let bitmap = self
            .bitmaps(control)
            .await?
            .into_iter()
            .find(|bitmap| bitmap.name == name);
        let copied_bytes = (copied.len() * CHUNK_BYTES) as u64;
        match bitmap.is_some_and(|bitmap| bitmap.dirty_bytes <= copied_bytes) {
            true => Ok(copied),
            false => Err(fault(
                "the copy lacks changed blocks; the next one reads the whole disk",
            )),
        }
    }

    async fn remove_earlier_bitmaps(&self, control: &Qmp) -> Result<(), DriverError> {
        for Bitmap { name, .. } in self.bitmaps(control).await? {
            if name.starts_with(BITMAP_PREFIX) && Some(&name) != self.next_bitmap().as_ref() {
                let bitmap = json!({ "node": self.node, "name": name });
                control
                    .execute("block-dirty-bitmap-remove", bitmap, None)
                    .await
                    .map_err(fault)?;
            }
        }
        Ok(())
    }
}

impl Qemu {
    /// Copies these disks into raw files, all at one instant if the VM runs. `None` is its own
    /// disk.
    pub(super) async fn back_up_raw(
        &self,
        record: &Record,
        locked: Locked,
        disks: &[(Option<Disk>, Tracking)],
    ) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
        let mut sources = Vec::new();
        for (disk, tracking) in disks {
            sources.push(Source {
                node: copy::node_name(disk.as_ref()),
                mib: disk
                    .as_ref()
                    .map_or(record.spec.disk_mib, |disk| disk.spec.size_mib),
                expected_bytes: self
                    .expected_bytes(record, disk.as_ref(), false)
                    .map_err(fault)?,
                tracking,
            });
        }
        let volumes = &self.host.volumes;
        let _lock = match self.running_vm(record, locked).await? {
            Vm::Running(control, guest, _transfer) => {
                return copy_running(volumes, &control, guest, &sources).await;
            }
            Vm::Stopped(lock) => lock,
        };
        let bytes = sources.iter().map(|source| source.expected_bytes).sum();
        volumes.check_space(bytes).map_err(fault)?;
        let mut copies = Vec::new();
        for (source, (disk, _)) in sources.iter().zip(disks) {
            let target = Target::new(volumes, source.mib)?;
            let job = target.job(source, Scope::Whole, Vec::new());
            self.copy_stopped(record, disk.as_ref(), job).await?;
            copies.push(target.into_copy(Extent::Whole).await?);
        }
        Ok((copies, DiskUse::Off))
    }
}

async fn copy_running(
    volumes: &Volumes,
    control: &Arc<Qmp>,
    guest: Option<Guest>,
    sources: &[Source<'_>],
) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
    let copied = copy_and_rotate(volumes, control, guest, sources).await;
    // Each bitmap slows the guest's writes a little, so those of failed backups must not add up.
    for source in sources {
        if let Err(error) = source.remove_earlier_bitmaps(control).await {
            tracing::warn!(%error, "a VM may keep an unused dirty bitmap until its next backup");
        }
    }
    copied
}

/// Copies the disks in one transaction, which also starts their next bitmaps.
async fn copy_and_rotate(
    volumes: &Volumes,
    control: &Arc<Qmp>,
    guest: Option<Guest>,
    sources: &[Source<'_>],
) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
    let mut parts = Vec::new();
    for source in sources {
        parts.push((
            source,
            source.trusted_bitmap(control).await?,
            Target::new(volumes, source.mib)?,
        ));
    }
    let mut jobs = Vec::new();
    let mut expected_bytes = 0;
    for (source, bitmap, target) in &parts {
        let (scope, bytes) = match bitmap.as_ref().filter(|_| !source.tracking.is_audit) {
            Some(bitmap) => (
                Scope::Dirty(bitmap.name.clone()),
                bitmap.dirty_bytes.min(source.expected_bytes),
            ),
            None => (Scope::Whole, source.expected_bytes),
        };
        expected_bytes += bytes;
        jobs.push(target.job(source, scope, source.rotation(bitmap.as_ref())));
    }
    volumes.check_space(expected_bytes).map_err(fault)?;
    let disk_use = copy::copy(control, &jobs, guest).await?;

    let mut copies = Vec::new();
    for (source, bitmap, target) in parts {
        let extent = match bitmap {
            None => Extent::Whole,
            Some(bitmap) if source.tracking.is_audit => {
                Extent::Audited(list_dirty(volumes, control, source, bitmap).await?)
            }
            Some(bitmap) => {
                Extent::Dirty(source.dirty_chunks(control, &bitmap.name, &target).await?)
            }
        };
        copies.push(target.into_copy(extent).await?);
    }
    Ok((copies, disk_use))
}

/// Returns what a stopped bitmap lists, by running a job whose data is not used.
async fn list_dirty(
    volumes: &Volumes,
    control: &Arc<Qmp>,
    source: &Source<'_>,
    bitmap: Bitmap,
) -> Result<Positions, DriverError> {
    let target = Target::new(volumes, source.mib)?;
    let job = target.job(source, Scope::Dirty(bitmap.name.clone()), Vec::new());
    copy::copy(control, &[job], None).await?;
    source.dirty_chunks(control, &bitmap.name, &target).await
}
