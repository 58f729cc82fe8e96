//! Both hosts' parts in a move. A live move is in `runtime::qemu::migrate`, and a cold one in `files`.

mod files;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nube_types::{InstanceId, VolumeId};

use super::{LocalDriver, lineages, volumes};
use crate::driver::Recovered;
use crate::driver::storage::{MoveSpec, Storage};
use crate::error::{DriverError, fault};
use crate::guest::GuestSpec;
use crate::runtime::qemu::Offer;
use crate::runtime::qemu::save;
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;
use crate::sleep::Cause;
use crate::transfer::{self, Progress, Source, Stream, Target};
use crate::volume::{Disk, Facts, Sources, VolumeSpec, lineage};

const STEP: &str = "move";
/// A target that fails closes the connections. Its report has the cause, and should arrive first.
const REPORT_DELAY: Duration = Duration::from_secs(1);

fn guest(move_spec: &MoveSpec) -> Result<&GuestSpec, DriverError> {
    move_spec
        .guest
        .as_deref()
        .ok_or_else(|| DriverError::host(STEP, "the instance has no valid specification"))
}

impl LocalDriver {
    /// The files that a cold move copies, in the order in which they are sent.
    fn paths(&self, move_spec: &MoveSpec) -> Vec<PathBuf> {
        let guest = move_spec.guest.as_ref();
        let variables = guest.map(|spec| self.host.directory(spec.instance).uefi_variables());
        let memory = guest
            .filter(|_| move_spec.is_asleep)
            .map(|spec| save::memory_file(&self.host.directory(spec.instance)));
        variables
            .into_iter()
            .chain(self.moved_disks(move_spec))
            .chain(memory)
            .collect()
    }

    fn disks(&self, move_spec: &MoveSpec) -> Vec<Disk> {
        move_spec
            .volumes
            .iter()
            .filter_map(|volume| self.host.volumes.disk(volume))
            .collect()
    }

    /// Returns the record and the process of an instance that runs on this host.
    async fn running(
        &self,
        instance: Option<InstanceId>,
    ) -> Result<Option<(Record, Live)>, DriverError> {
        let Some(instance) = instance else {
            return Ok(None);
        };
        let slot = self.slot(instance).await;
        slot.running()
            .map(|live| Ok((self.record(instance)?, live.clone())))
            .transpose()
    }

    async fn send_all(
        &self,
        move_spec: &MoveSpec,
        progress: &Arc<Progress>,
    ) -> Result<(), DriverError> {
        let _awake = self
            .hold_any(
                move_spec.instance.filter(|_| !move_spec.is_asleep),
                Cause::Work("a move"),
            )
            .await?;
        let target =
            Target::new(move_spec.id, move_spec.target, &move_spec.key).map_err(fault(STEP))?;
        self.check_moved_disks(move_spec).map_err(fault(STEP))?;
        let lineages = lineages::read(&self.moved_disks(move_spec)).map_err(fault(STEP))?;
        match (self.running(move_spec.instance).await?, move_spec.is_live) {
            (Some((record, live)), true) => {
                self.qemu
                    .send(
                        (&record, &self.disks(move_spec), lineages),
                        &live,
                        (move_spec.id, &target),
                        progress,
                        &self.history(record.spec.instance),
                    )
                    .await
            }
            (None, false) => {
                // A moving instance must have a valid specification. A lone volume needs none.
                move_spec.instance.map(|_| guest(move_spec)).transpose()?;
                self.send_files(move_spec, lineages, &target, progress)
                    .await
                    .map_err(fault(STEP))
            }
            _ => Err(DriverError::host(
                STEP,
                "the instance was started or stopped meanwhile",
            )),
        }
    }

    /// Creates the instance's record, port and disk. The disk is empty unless a restore is pending.
    async fn prepare_arrival(
        &self,
        spec: &GuestSpec,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        let files = sources
            .image(&spec.image)
            .await
            .map_err(|error| DriverError::host(STEP, error))?;
        self.restore_own_disk(spec, &files, sources).await?;
        self.prepare_guest(spec, &files, true).await?;
        nube_failpoint::reach("move-prepared");
        Ok(())
    }

    /// The target's side of a live move.
    async fn receive_live(
        &self,
        move_spec: &MoveSpec,
        mut source: Source,
        mut link: Stream,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        let offer: Offer = transfer::receive(&mut link).await.map_err(fault(STEP))?;
        let cpu = self.qemu.check_offer(&offer, guest(move_spec)?).await?;
        self.host
            .volumes
            .check_space(offer.used_bytes)
            .map_err(fault(STEP))?;
        // Create the instance, and get its images and volumes.
        let mut spec = guest(move_spec)?.clone();
        spec.disk_mib = spec.disk_mib.min(offer.disk_mib);
        self.prepare_arrival(&spec, sources).await?;
        for image in spec.media_images() {
            sources
                .image(image)
                .await
                .map_err(|error| DriverError::host(STEP, error))?;
        }
        let disks = self.disks(move_spec);
        for disk in &disks {
            self.prepare_volume(disk).await.map_err(fault(STEP))?;
        }
        lineages::inherit(&self.moved_disks(move_spec), offer.lineages.clone())?;
        // Start the QEMU that waits for the guest's state, and then receive that state.
        let lock = Arc::new(self.slot(spec.instance).await);
        let record = self.record(spec.instance)?;
        let context = self.context(&spec);
        let live = self
            .qemu
            .await_arrival(
                (&record, &disks),
                (&offer, cpu.as_deref()),
                context,
                lock.clone(),
            )
            .await?;
        Arc::into_inner(lock)
            .expect("a runtime keeps no lock after its start")
            .live = Some(live.clone());
        for disk in &disks {
            self.runtime(&spec)
                .attach_volume(&record, &live, disk)
                .await?;
        }
        let history = offer.has_history.then(|| self.history(spec.instance));
        self.qemu
            .receive(
                (&record, &disks),
                &live,
                &mut source,
                link,
                history.as_ref(),
            )
            .await
    }

    /// Creates an empty file for the mirror, or a second connection to the Ceph image.
    async fn prepare_volume(&self, Disk { spec, user, .. }: &Disk) -> io::Result<()> {
        let volumes = &self.host.volumes;
        let _turn = volumes.lock(spec.id).await;
        volumes.set_holder(spec.id, Some(user))?;
        if spec.is_ceph {
            return self
                .host
                .ceph()
                .share(spec, volumes::export(spec, user))
                .await;
        }
        let file = volumes.begin_file(spec.id)?;
        file.set_len(spec.size_mib << 20)?;
        file.sync_all()?;
        volumes.keep(spec.id)
    }

    /// Makes the arrived instance this host's own, and resumes it after a live move.
    async fn finish_arrival(&self, move_spec: &MoveSpec) -> Result<Option<Recovered>, DriverError> {
        let Some(mut record) = self.arrived(move_spec.instance)? else {
            return Ok(None);
        };
        let instance = record.spec.instance;
        let mut slot = self.slot(instance).await;
        if move_spec.is_asleep && record.is_incoming {
            self.adopt_luggage(&mut slot, &record, &move_spec.volumes)
                .await?;
        }
        if std::mem::take(&mut record.is_incoming) {
            nube_failpoint::reach("move-finishing");
            if let Some(live) = slot.running() {
                self.qemu.finish_arrival(live).await?;
            }
            nube_failpoint::reach("move-resumed");
            self.host
                .directory(instance)
                .write(&record)
                .map_err(fault(STEP))?;
        }
        let run = slot
            .running()
            .map(|live| live.run.clone())
            .or_else(|| slot.continues.clone());
        Ok(Some(match run {
            Some(run) => Recovered::Running(Box::new(record.spec), run),
            None => Recovered::Prepared(Box::new(record.spec)),
        }))
    }

    /// Returns the record of the moving instance, or `None` if this host has nothing of it.
    fn arrived(&self, instance: Option<InstanceId>) -> Result<Option<Record>, DriverError> {
        match instance.map(|instance| self.record(instance)).transpose() {
            Err(DriverError::Absent(_)) => Ok(None),
            result => result,
        }
    }
}

#[tonic::async_trait]
impl Storage for LocalDriver {
    async fn sync_volume(
        &self,
        volume: &Arc<VolumeSpec>,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        self.sync(volume, sources).await
    }

    fn is_broken(&self, volume: &VolumeSpec) -> bool {
        self.needs_sync(volume)
    }

    fn facts(&self, volume: VolumeId) -> Facts {
        self.facts_of(volume)
    }

    async fn send(
        &self,
        move_spec: &MoveSpec,
        progress: &Arc<Progress>,
    ) -> Result<(), DriverError> {
        let sent = self.send_all(move_spec, progress).await;
        if sent.is_err() {
            tokio::time::sleep(REPORT_DELAY).await;
        }
        sent
    }

    async fn receive(
        &self,
        move_spec: &MoveSpec,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        let is_here = |volume: &Arc<VolumeSpec>| {
            !volume.is_ceph && self.host.volumes.file(volume.id).exists()
        };
        // A transfer cannot be continued, and only an earlier attempt can have left these.
        if self.arrived(move_spec.instance)?.is_some() || move_spec.volumes.iter().any(is_here) {
            return Err(DriverError::host(
                STEP,
                "the new host's agent was restarted",
            ));
        }
        let mut source = self
            .listener
            .expect(move_spec.id, &move_spec.key)
            .await
            .map_err(fault(STEP))?;
        let link = source.take().await.map_err(fault(STEP))?;
        match move_spec.is_live {
            true => self.receive_live(move_spec, source, link, sources).await,
            false => self.receive_files(move_spec, link, sources).await,
        }
    }

    async fn finish(&self, move_spec: &MoveSpec) -> Result<Option<Recovered>, DriverError> {
        // Syncing a mark would prolong the pause of a live move, so it follows the resume.
        let arrival = self.finish_arrival(move_spec).await?;
        lineages::extend(self.moved_disks(move_spec)).await?;
        Ok(arrival)
    }

    async fn resume(&self, move_spec: &MoveSpec) -> Result<(), DriverError> {
        match self.running(move_spec.instance).await? {
            Some((record, live)) => {
                self.qemu
                    .undo_departure(&record, &live, move_spec.id)
                    .await?;
                lineages::extend(self.local_files(Some(&record.spec), &move_spec.volumes)).await
            }
            None => Ok(()),
        }
    }

    async fn discard(&self, move_spec: &MoveSpec) -> Result<(), DriverError> {
        if let Some(record) = self
            .arrived(move_spec.instance)?
            .filter(|record| record.is_incoming)
        {
            self.remove_guest(record.spec.instance).await?;
        }
        let volumes = &self.host.volumes;
        for id in move_spec.volumes.iter().map(|volume| volume.id) {
            let _turn = volumes.lock(id).await;
            // A file with a lineage is complete, and so is no leftover of this move. A restored
            // cluster may not know that the volume has arrived.
            let is_complete = !self.host.ceph().has_daemon(id)
                && lineage::read(&volumes.file(id))
                    .map_err(fault(STEP))?
                    .is_some();
            // A Ceph volume may have been attached here since.
            if volumes.desired(id).is_none() && !is_complete {
                self.host.ceph().close(id).await.map_err(fault(STEP))?;
                volumes.remove_files(id).map_err(fault(STEP))?;
            }
        }
        Ok(())
    }
}
