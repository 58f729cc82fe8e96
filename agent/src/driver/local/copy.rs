//! Makes point-in-time copies of disks, for images and for backups.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::time::Duration;

use nube_proto::agent::v1::MemoryTarget;
use nube_proto::v1::DiskUse;
use nube_types::{InstanceId, PlacementEpoch};

use super::{LocalDriver, locked, sleep};
use crate::error::{DriverError, fault};
use crate::host::{self, copy::copy};
use crate::runtime::qemu::{MemoryCopy, Pace};
use crate::runtime::{Allocate, DiskCopy, Locked};
use crate::sandbox::record::Record;
use crate::sleep::{Cause, Status};
use crate::volume::DiskId;
use crate::volume::VolumeSpec;
use crate::volume::ceph::Export;
use crate::volume::changes::{Extent, Positions, RawCopy, Tracking};

/// An instance that takes longer than this to finish falling asleep is woken for its copy.
const REST_WAIT: Duration = Duration::from_secs(10);
const STEP: &str = "copy disk";
/// A sleeping guest may have writes in its memory.
const COPY: Cause = Cause::Work("a copy of its disk");
const SPACE_POLL: Duration = Duration::from_millis(20);

impl LocalDriver {
    /// Locks an instance whose disk belongs to this placement.
    async fn lock_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
    ) -> Result<(Record, Locked), DriverError> {
        let slot = self.slot(instance).await;
        let record = self.record(instance)?;
        if record.spec.epoch != epoch {
            let cause = "its current disk is not on this host yet: start it, and try again";
            return Err(DriverError::host("copy disk", cause));
        }
        if self.host.directory(instance).is_removing() {
            return Err(DriverError::Absent(instance));
        }
        Ok((record, locked(slot)))
    }

    pub(super) async fn copy_own_disk(
        &self,
        (instance, epoch): (InstanceId, PlacementEpoch),
        space: Allocate<'_>,
        as_layer: bool,
    ) -> Result<DiskCopy, DriverError> {
        let _awake = self.sleepers.keep_awake(instance, COPY).await?;
        let (record, locked) = self.lock_disk(instance, epoch).await?;
        let relock = Box::pin(async move { Ok(self.lock_disk(instance, epoch).await?.1) });
        let runtime = self.runtime(&record.spec);
        runtime
            .copy_disk(&record, locked, relock, space, as_layer)
            .await
    }

    pub(super) async fn copy_with_memory(
        &self,
        instance: InstanceId,
        request: &MemoryTarget,
        space: Allocate<'_>,
        pace: Pace,
    ) -> Result<MemoryCopy, DriverError> {
        let _awake = self.sleepers.keep_awake(instance, COPY).await?;
        let (record, locked) = self
            .lock_disk(instance, PlacementEpoch(request.placement_epoch))
            .await?;
        let taken = self
            .qemu
            .take_snapshot((&record, locked), request, space, pace)
            .await;
        taken.map_err(|error| DriverError::host("save memory", format!("{error:#}")))
    }

    /// Copies disks at one instant, and gives up before the host's disk is full. The space cannot
    /// be checked ahead: the size of a Ceph image's data is unknown, and guests write meanwhile.
    pub(super) async fn copy_for_backup(
        &self,
        ids: &[(DiskId, Tracking)],
    ) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
        let user = ids.first().and_then(|(id, _)| match *id {
            DiskId::Own(instance, _) => Some(instance),
            DiskId::Volume(id) => Some(self.host.volumes.desired(id)?.user.as_ref()?.instance),
        });
        let copying = async {
            if let Some(copied) = self.copy_asleep(user, ids).await {
                return copied;
            }
            let _awake = self.hold_any(user, COPY).await?;
            self.copy_together(ids).await
        };
        let until_disk_is_full = async {
            loop {
                tokio::time::sleep(SPACE_POLL).await;
                if self.host.volumes.check_space(0).is_err() {
                    return DriverError::host(STEP, "the host's disk has no space for the copy");
                }
            }
        };
        tokio::select! {
            copied = copying => copied,
            error = until_disk_is_full => Err(error),
        }
    }

    /// Copies the disks of a sleeping instance without waking it. Returns `None` if it is awake, or
    /// begins to wake meanwhile.
    async fn copy_asleep(
        &self,
        instance: Option<InstanceId>,
        ids: &[(DiskId, Tracking)],
    ) -> Option<Result<(Vec<RawCopy>, DiskUse), DriverError>> {
        let mut status = self.sleepers.get(instance?)?.subscribe();
        let current_rest = |status: &Status| status.rest_id.filter(|_| status.is_suspended);
        // The cluster learns of a sleep shortly before the sleep has its `rest_id`.
        let is_decided = |status: &Status| {
            status.rest_id.is_some() || !status.is_suspended || status.should_wake().is_some()
        };
        let decided = tokio::time::timeout(REST_WAIT, status.wait_for(is_decided));
        decided.await.ok()?.ok()?;
        let rest_id = current_rest(&status.borrow())?;
        let copying = async {
            let unchanged = ids
                .iter()
                .map(|(_, tracking)| self.unchanged(tracking, rest_id));
            match unchanged.collect::<Option<io::Result<Vec<_>>>>() {
                Some(copies) => Ok((copies.map_err(fault(STEP))?, DiskUse::Off)),
                None => self.copy_together(ids).await,
            }
        };
        let copied = tokio::select! {
            biased;
            _ = status.wait_for(|status| current_rest(status) != Some(rest_id)) => return None,
            copied = copying => copied,
        };
        if current_rest(&status.borrow()) != Some(rest_id) {
            return None;
        }
        let is_vm = self
            .record(instance?)
            .is_ok_and(|record| sleep::is_vm(&record.spec));
        // A VM's file systems are not frozen for its sleep, although a guest agent syncs them.
        let disk_use = if is_vm {
            DiskUse::WrittenTo
        } else {
            DiskUse::AtRest
        };
        Some(copied.map(|(mut copies, _)| {
            copies
                .iter_mut()
                .for_each(|copy| copy.rest_id = Some(rest_id));
            (copies, disk_use)
        }))
    }

    /// Returns a copy without any chunk, if the disk's previous backup was taken during this sleep.
    fn unchanged(&self, tracking: &Tracking, rest_id: u64) -> Option<io::Result<RawCopy>> {
        let baseline = tracking.baseline.as_ref();
        let baseline =
            baseline.filter(|baseline| baseline.checkpoint == rest_id && !tracking.is_audit)?;
        Some(self.host.volumes.scratch().and_then(|file| {
            file.set_len(baseline.size_bytes)?;
            Ok(RawCopy {
                extent: Extent::Differing(Positions::new()),
                ..RawCopy::whole(file)
            })
        }))
    }

    /// Copies the disks of one instance, or a single volume that is attached to none.
    pub(super) async fn copy_together(
        &self,
        ids: &[(DiskId, Tracking)],
    ) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
        // In `disks`, `None` is the instance's own disk. In `users`, it is a detached volume's
        // user.
        let mut disks = Vec::new();
        let mut users = BTreeSet::new();
        let mut volume_locks = Vec::new();
        // A volume is in one backup at a time, so the order of these locks does not matter.
        for (id, tracking) in ids {
            let id = match *id {
                DiskId::Own(instance, epoch) => {
                    users.insert(Some((instance, epoch)));
                    disks.push((None, tracking.clone()));
                    continue;
                }
                DiskId::Volume(id) => id,
            };
            let (spec, volume_lock) = self.lock_synced(id).await?;
            volume_locks.push(volume_lock);
            match self.host.volumes.disk(&spec) {
                Some(disk) => {
                    let instance = disk.user.instance;
                    users.insert(Some((instance, self.record(instance)?.spec.epoch)));
                    disks.push((Some(disk), tracking.clone()));
                }
                None if ids.len() == 1 => return self.copy_detached(&spec).await,
                None => drop(users.insert(None)),
            }
        }
        // All disks must have one and the same user.
        let [Some((instance, epoch))] = Vec::from_iter(users)[..] else {
            let cause = "a volume has left the instance meanwhile; try again";
            return Err(DriverError::host(STEP, cause));
        };
        let (record, locked) = self.lock_disk(instance, epoch).await?;
        let relock = Box::pin(async move { Ok(self.lock_disk(instance, epoch).await?.1) });
        self.runtime(&record.spec)
            .copy_raw(&record, locked, relock, &disks)
            .await
    }

    /// Copies a volume that no guest writes to.
    async fn copy_detached(
        &self,
        spec: &VolumeSpec,
    ) -> Result<(Vec<RawCopy>, DiskUse), DriverError> {
        let volumes = &self.host.volumes;
        let id = spec.id;
        if spec.is_ceph {
            // The storage task closes the image again, because it finds a daemon without a user.
            let opened = self.host.ceph().open(spec, Export::File).await;
            let has_contents = opened.map_err(fault(STEP))?;
            if !has_contents {
                return Err(DriverError::host(STEP, "its Ceph image is missing"));
            }
        }
        let local = (!spec.is_ceph).then(|| volumes.file(id));
        volumes.check_space_for(local).map_err(fault(STEP))?;
        let path = volumes.file(id);
        let target = volumes.scratch().map_err(fault(STEP))?;
        let copying = host::cancellable(move |is_over| {
            copy(&File::open(path)?, &target, is_over)?;
            Ok((vec![RawCopy::whole(target)], DiskUse::Off))
        });
        copying.await.map_err(fault(STEP))
    }
}
