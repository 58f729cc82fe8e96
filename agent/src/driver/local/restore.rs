//! Fills an instance's own disk from a backup, and turns displaced disks into volumes.

use std::sync::Arc;
use std::time::Duration;

use nube_os::durable;
use nube_proto::v1::Blob;
use nube_types::{InstanceId, VolumeId};

use super::{LocalDriver, sleep};
use crate::driver::Driver;
use crate::error::{DriverError, fault};
use crate::guest::{GuestSpec, ImageFiles};
use crate::host;
use crate::runtime::qemu::overlay;
use crate::volume::changes::Tracking;
use crate::volume::{DiskId, Sources, packs};

const STEP: &str = "restore disk";
const DISPLACED_STEP: &str = "keep displaced disk";
const STOP_POLL: Duration = Duration::from_millis(50);

impl LocalDriver {
    /// See [`Driver::fetch_disk`]. The disk gets its name only when it is complete.
    pub(super) async fn restore_own_disk(
        &self,
        spec: &GuestSpec,
        files: &ImageFiles,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        let path = self.runtime(spec).disk_file(spec);
        let Some((sha256, size_bytes)) = spec.backup_index.clone().filter(|_| !path.exists())
        else {
            return Ok(());
        };
        let directory = self.host.directory(spec.instance);
        let restoring = async {
            let mut index = packs::read_index(sources, &Blob { sha256, size_bytes }).await?;
            self.host.volumes.check_space(packs::data_bytes(&index))?;

            directory.create()?;
            let mut file = host::unnamed_file(directory.path())?;
            match sleep::is_vm(spec) {
                true => overlay::restored::lay_out(&mut file, spec, files, &mut index)?,
                false => file.set_len(index.size_bytes)?,
            }
            let file = Arc::new(file);
            packs::write_packs(sources, index.packs, &file).await?;
            let written = Arc::clone(&file);
            host::blocking(move || written.sync_all()).await?;
            nube_failpoint::reach("disk-restored");
            host::name_unnamed(&file, &path)
        };
        restoring.await.map_err(fault(STEP))
    }

    /// Waits until the instance neither runs nor sleeps. Before a refill, the reconciler ends the run
    /// that still has the volume's old contents.
    pub(super) async fn await_off(&self, instance: InstanceId) {
        while self.slot(instance).await.running().is_some() || self.sleepers.is_suspended(instance)
        {
            tokio::time::sleep(STOP_POLL).await;
        }
    }

    /// Makes the volume from a disk that the cluster had given up, unless that is done. A guest
    /// that still uses the disk has been replaced elsewhere, and is stopped.
    pub(super) async fn keep_displaced(
        &self,
        id: VolumeId,
        disk: DiskId,
    ) -> Result<(), DriverError> {
        let volumes = &self.host.volumes;
        // An encrypted disk needs its TPM's state, which is discarded with its instance.
        self.note_variables_of(disk, id);
        match disk {
            DiskId::Own(..) if volumes.file(id).exists() => Ok(()),
            DiskId::Own(instance, _) => {
                self.power_cut(instance).await?;
                let (mut copies, _) = self.copy_together(&[(disk, Tracking::default())]).await?;
                let file = copies.remove(0).file;
                let host = Arc::clone(&self.host);
                let keeping = host::blocking(move || host.volumes.keep_scratch(id, &file));
                keeping.await.map_err(fault(DISPLACED_STEP))
            }
            DiskId::Volume(old) => {
                if !volumes.file(id).exists() {
                    self.stop_holder(old).await?;
                    durable::rename(&volumes.file(old), &volumes.file(id))
                        .map_err(fault(DISPLACED_STEP))?;
                }
                volumes.remove_files(old).map_err(fault(DISPLACED_STEP))
            }
        }
    }

    /// Cuts the power of the guest that has the volume open, and waits until its writes are done.
    async fn stop_holder(&self, id: VolumeId) -> Result<(), DriverError> {
        if let Some(holder) = self
            .host
            .volumes
            .holder(id)
            .map_err(fault(DISPLACED_STEP))?
        {
            match self.power_cut(holder.instance).await {
                Ok(()) | Err(DriverError::Absent(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.await_write_back(id)
            .await
            .map_err(fault(DISPLACED_STEP))
    }
}
