//! Makes point-in-time copies of disks, for images and for backups.

use std::fs::File;

use nube_proto::v1::DiskUse;
use nube_types::{InstanceId, PlacementEpoch, VolumeId};

use super::{LocalDriver, locked};
use crate::driver::DiskId;
use crate::error::{DriverError, fault};
use crate::host::{self, copy::copy};
use crate::runtime::{Allocate, DiskCopy, Locked};
use crate::sandbox::record::Record;
use crate::volume::Disk;
use crate::volume::ceph::Export;

const STEP: &str = "copy disk";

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
        let (record, locked) = self.lock_disk(instance, epoch).await?;
        let relock = Box::pin(async move { Ok(self.lock_disk(instance, epoch).await?.1) });
        let runtime = self.runtime(&record.spec);
        runtime
            .copy_disk(&record, locked, relock, space, as_layer)
            .await
    }

    pub(super) async fn copy_for_backup(
        &self,
        disk: DiskId,
    ) -> Result<(File, DiskUse), DriverError> {
        match disk {
            DiskId::Own(instance, epoch) => self.copy_through(instance, epoch, None).await,
            DiskId::Volume(id) => self.copy_volume(id).await,
        }
    }

    async fn copy_through(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        disk: Option<&Disk>,
    ) -> Result<(File, DiskUse), DriverError> {
        let (record, locked) = self.lock_disk(instance, epoch).await?;
        let relock = Box::pin(async move { Ok(self.lock_disk(instance, epoch).await?.1) });
        self.runtime(&record.spec)
            .copy_raw(&record, locked, relock, disk)
            .await
    }

    async fn copy_volume(&self, id: VolumeId) -> Result<(File, DiskUse), DriverError> {
        let volumes = &self.host.volumes;
        let (spec, _turn) = self.lock_synced(id).await?;
        if let Some(disk) = volumes.disk(&spec) {
            let epoch = self.record(disk.user.instance)?.spec.epoch;
            return self
                .copy_through(disk.user.instance, epoch, Some(&disk))
                .await;
        }
        // The storage task closes the image again, because it finds a daemon without a user.
        if spec.is_ceph
            && !self
                .host
                .ceph()
                .open(&spec, Export::File)
                .await
                .map_err(fault(STEP))?
        {
            return Err(DriverError::host(STEP, "its Ceph image is missing"));
        }
        let (path, to) = (volumes.file(id), volumes.scratch().map_err(fault(STEP))?);
        let copying = host::cancellable(move |is_over| {
            copy(&File::open(path)?, &to, is_over)?;
            Ok((to, DiskUse::Off))
        });
        copying.await.map_err(fault(STEP))
    }
}
