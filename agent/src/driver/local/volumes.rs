//! Brings a volume to its desired state: takes it from its last guest, creates and fills it, and
//! gives it to its guest. The holder's record is written before a guest gets the volume, and
//! removed after it has lost it, so no two guests of this host ever have it.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use nube_proto::v1::VolumeContent;
use nube_types::{InstanceId, PlacementEpoch, VolumeId};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::{LocalDriver, lineages};
use crate::error::{DriverError, fault};
use crate::host;
use crate::runtime::container::{disk, grow};
use crate::runtime::qemu::save::Saved;
use crate::sleep::Cause;
use crate::volume::ceph::Export;
use crate::volume::{Source, Sources, User, VolumeSpec, packs};

const STEP: &str = "prepare volume";
pub(super) const CHANGE: Cause = Cause::Work("a change of its disks");
/// A backup may arrive just before the desired state that lists its volume.
const SYNC_MAX: Duration = Duration::from_secs(60);
/// The longest time from the end of a process's control channel to its exit.
const EXIT_MAX: Duration = Duration::from_secs(2);

/// Returns how a Ceph volume is offered to this user.
pub(super) fn export(spec: &VolumeSpec, user: &User) -> Export {
    match spec.is_served() {
        true => Export::Socket {
            instance: user.instance,
            size_mib: spec.size_mib,
        },
        false => Export::File,
    }
}

impl LocalDriver {
    /// Brings a volume to its desired state, and attaches it if its user runs.
    pub(super) async fn sync(
        &self,
        spec: &Arc<VolumeSpec>,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        let volumes = &self.host.volumes;
        // Wake the old and the new user, unless one sleeps with the volume already as desired.
        let mut awake = Vec::new();
        let holder = volumes.holder(spec.id).map_err(fault(STEP))?;
        // The refill of an attached volume comes with a new placement, which ends the sleep.
        let ends_sleep = spec.refill.is_some() && !spec.is_filled && holder == spec.user;
        for user in holder.iter().chain(&spec.user) {
            let is_unchanged =
                Saved::read(&self.host.directory(user.instance)).is_ok_and(|saved| saved.has(spec));
            if !is_unchanged && !ends_sleep {
                awake.push(self.sleepers.keep_awake(user.instance, CHANGE).await?);
            }
        }
        let _volume_lock = volumes.lock(spec.id).await;
        let provided = self.provide(spec, sources).await;
        volumes.set_ready(
            spec,
            provided.as_ref().copied().map_err(ToString::to_string),
        );
        provided?;
        let Some(disk) = volumes.disk(spec) else {
            return Ok(());
        };
        let slot = self.slot(disk.user.instance).await;
        if let Some(live) = slot.running() {
            let record = self.record(disk.user.instance)?;
            return self
                .runtime(&record.spec)
                .attach_volume(&record, live, &disk)
                .await;
        }
        if spec.content != VolumeContent::Block {
            let growing = host::blocking(move || {
                // The instance stays locked during the work, even if the caller stops waiting.
                let _slot = slot;
                grow::resting(&disk.file, disk.spec.size_mib)
            });
            growing.await.map_err(fault("grow volume"))?;
        }
        Ok(())
    }

    pub(super) async fn grow_own_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        disk_mib: u64,
    ) -> Result<(), DriverError> {
        let _awake = self.sleepers.keep_awake(instance, CHANGE).await?;
        let slot = self.slot(instance).await;
        let mut record = self.record(instance)?;
        let Some(live) = slot.running().filter(|_| record.spec.epoch == epoch) else {
            let cause = "it does not run; its disk grows when it starts";
            return Err(DriverError::host("grow disk", cause));
        };
        if disk_mib > record.spec.disk_mib {
            let runtime = self.runtime(&record.spec);
            runtime.grow_running_disk(&record, live, disk_mib).await?;
            // A crash before this is harmless: the next start checks the disk itself.
            record.spec.disk_mib = disk_mib;
            let written = self.host.directory(instance).write(&record);
            written.map_err(|error| DriverError::host("grow disk", error))?;
        }
        Ok(())
    }

    /// Returns whether a Ceph volume lacks the daemon that its user needs, or has one without a
    /// user.
    pub(super) fn needs_sync(&self, spec: &VolumeSpec) -> bool {
        let ceph = self.host.ceph();
        spec.is_ceph
            && match &spec.user {
                Some(user) => !ceph.is_open(spec, export(spec, user)).unwrap_or(false),
                None => ceph.has_daemon(spec.id),
            }
    }

    /// Locks a volume once it has the holder that it should have.
    pub(super) async fn lock_synced(
        &self,
        id: VolumeId,
    ) -> Result<(Arc<VolumeSpec>, OwnedMutexGuard<()>), DriverError> {
        let volumes = &self.host.volumes;
        let deadline = Instant::now() + SYNC_MAX;
        while Instant::now() < deadline {
            let turn = volumes.lock(id).await;
            let holder = volumes.holder(id).map_err(fault(STEP))?;
            if let Some(spec) = volumes
                .desired(id)
                .filter(|spec| spec.user == holder && !spec.destroy)
            {
                return Ok((spec, turn));
            }
            drop(turn);
            sleep(Duration::from_millis(100)).await;
        }
        Err(DriverError::host(
            STEP,
            "it is being attached or detached; try again",
        ))
    }

    /// Takes the volume from an outdated holder. Then it closes or destroys a volume without a
    /// user, or opens it for its user, which creates it if it has no contents yet.
    async fn provide(
        &self,
        spec: &Arc<VolumeSpec>,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        let volumes = &self.host.volumes;
        let ceph = self.host.ceph();
        let id = spec.id;
        if let Some(disk) = spec.displaced {
            self.keep_displaced(id, disk).await?;
        }
        let holder = volumes.holder(id).map_err(fault(STEP))?;
        if let Some(holder) = holder
            .as_ref()
            .filter(|holder| Some(*holder) != spec.user.as_ref())
        {
            self.release(id, holder).await?;
            self.note_variables(id);
            volumes.set_holder(id, None).map_err(fault(STEP))?;
        }
        let Some(user) = &spec.user else {
            match (spec.is_ceph, spec.destroy) {
                (true, true) => ceph.destroy(id).await,
                (true, false) => ceph.close(id).await,
                (false, true) => volumes.remove_files(id),
                (false, false) => Ok(()),
            }
            .map_err(fault(STEP))?;
            return Ok(());
        };
        if !self.open_volume(spec, user).await.map_err(fault(STEP))? {
            if spec.is_filled {
                return Err(DriverError::host(STEP, "its data is missing on its host"));
            }
            if spec.refill.is_some() && holder.as_ref() == Some(user) {
                self.await_off(user.instance).await;
                self.await_write_back(id).await.map_err(fault(STEP))?;
                if matches!(spec.source, Some(Source::Backup(_))) {
                    self.forget_variables(id)?;
                }
            }
            self.create_volume(spec, sources).await?;
            self.open_volume(spec, user).await.map_err(fault(STEP))?;
        }
        if holder.as_ref() != Some(user) {
            lineages::extend(self.local_files(None, [spec])).await?;
            volumes.set_holder(id, Some(user)).map_err(fault(STEP))?;
        }
        Ok(())
    }

    /// Opens a Ceph image, or lengthens a local file to the desired size. Returns false if the
    /// volume lacks its contents. A file system grows later, because that may need its guest.
    pub(super) async fn open_volume(&self, spec: &VolumeSpec, user: &User) -> io::Result<bool> {
        if spec.is_ceph {
            return self.host.ceph().open(spec, export(spec, user)).await;
        }
        if self.host.volumes.is_outdated(spec)? {
            return Ok(false);
        }
        let file = match File::options()
            .write(true)
            .open(self.host.volumes.file(spec.id))
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            file => file?,
        };
        if file.metadata()?.len() < spec.size_mib << 20 {
            file.set_len(spec.size_mib << 20)?;
        }
        Ok(true)
    }

    /// Creates and fills the volume. A crash leaves no volume, or a complete one.
    async fn create_volume(
        &self,
        spec: &Arc<VolumeSpec>,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        let volumes = &self.host.volumes;
        let ceph = self.host.ceph();
        let path = self.host.volumes.file(spec.id);
        let file = if spec.is_ceph {
            ceph.create(spec).await.map_err(fault(STEP))?;
            File::options().read(true).write(true).open(path)
        } else {
            // An unnamed file frees its space after a failure or an abort.
            let file = volumes.scratch();
            file.and_then(|file| file.set_len(spec.size_mib << 20).map(|()| file))
        };
        let file = Arc::new(file.map_err(fault(STEP))?);
        self.fill(spec, sources, &file).await?;
        let filled = Arc::clone(&file);
        host::blocking(move || filled.sync_all())
            .await
            .map_err(fault(STEP))?;
        nube_failpoint::reach("volume-filled");
        let kept = if spec.is_ceph {
            drop(file);
            ceph.set_filled(spec).await
        } else {
            volumes.replace_with_scratch(spec.id, &file, spec.refill)
        };
        kept.map_err(fault(STEP))
    }

    async fn fill(
        &self,
        spec: &VolumeSpec,
        sources: &dyn Sources,
        file: &Arc<File>,
    ) -> Result<(), DriverError> {
        let to = Arc::clone(file);
        let bytes_max = spec.size_mib << 20;
        let filled = match &spec.source {
            None if spec.content == VolumeContent::Block => Ok(()),
            None => host::blocking(move || disk::format(&to, &[])).await,
            Some(Source::Backup(index)) => {
                let index = packs::read_index(sources, index)
                    .await
                    .map_err(fault(STEP))?;
                // A refill needs room for a second copy, which placement has not reserved.
                if !spec.is_ceph {
                    let space = self.host.volumes.check_space(packs::data_bytes(&index));
                    space.map_err(fault(STEP))?;
                }
                packs::write_packs(sources, index.packs, file).await
            }
            Some(Source::Layer(layer)) => packs::unpack_layer(sources, layer, to, bytes_max).await,
            Some(Source::Image(image)) => {
                let files = sources
                    .image(image)
                    .await
                    .map_err(|error| DriverError::host(STEP, error))?;
                return self
                    .qemu
                    .unpack(&files, image.disk_format, file, spec.size_mib)
                    .await;
            }
        };
        filled.map_err(fault(STEP))
    }

    /// Returns when the guest no longer has the volume open.
    async fn release(&self, id: VolumeId, holder: &User) -> Result<(), DriverError> {
        let live = self.slot(holder.instance).await.running().cloned();
        match (live, holder.slot) {
            (None, _) => {}
            // A root volume has no slot, and cannot be unplugged.
            (Some(_), None) => {
                return Err(DriverError::host(
                    "detach volume",
                    "its instance is still running",
                ));
            }
            (Some(live), Some(_)) => {
                let runtime = self.runtime(&self.record(holder.instance)?.spec);
                if let Err(error) = runtime.detach_volume(&live, id, holder).await {
                    // A guest that exits meanwhile breaks the control channel, and frees the
                    // volume.
                    timeout(EXIT_MAX, live.noticed()).await.map_err(|_| error)?;
                }
            }
        }
        self.await_write_back(id)
            .await
            .map_err(fault("detach volume"))
    }

    /// Waits until the volume's file is free. The kernel writes a container's file system back
    /// after its last mount is gone.
    pub(super) async fn await_write_back(&self, id: VolumeId) -> io::Result<()> {
        let path = self.host.volumes.file(id);
        let freeing = host::blocking(move || match File::open(path) {
            // A VM's Ceph volume has no file, and that of a dead daemon cannot be written.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotConnected
                ) =>
            {
                Ok(())
            }
            file => disk::wait_until_free(&file?),
        });
        freeing.await
    }
}
