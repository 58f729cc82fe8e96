//! Starts a prepared instance, or adopts the process that it already has.

use std::sync::Arc;

use nube_proto::v1::VolumeContent;
use nube_types::InstanceId;
use tokio::sync::OwnedMutexGuard;

use super::{LocalDriver, Slot, lineages};
use crate::error::{DriverError, fault};
use crate::host::{self, process::Run};
use crate::runtime::container::grow;
use crate::runtime::qemu::tpm;
use crate::sandbox::process::Process;
use crate::sandbox::record::Record;

impl LocalDriver {
    /// Starts the instance, and counts the result for the host's health.
    pub(super) async fn start_and_count(&self, instance: InstanceId) -> Result<Run, DriverError> {
        let check = self.runtime(&self.record(instance)?.spec).start_check();
        // A tenant's guest can make its resume fail, which says nothing about the host.
        let resumes_memory = self.slot(instance).await.saved_memory.is_some();
        let started = self.start_guest(instance).await;
        match &started {
            Ok(_) => self.starts.succeeded(check),
            Err(_) if resumes_memory => {}
            Err(error) => self.starts.failed(check, instance, error),
        }
        started
    }

    pub(super) async fn start_guest(&self, instance: InstanceId) -> Result<Run, DriverError> {
        let mut slot = self.slot(instance).await;
        let record = self.record(instance)?;
        if self.host.directory(instance).is_removing() {
            return Err(DriverError::host("start", "the guest is being removed"));
        }
        if let Some(live) = slot.running() {
            return Ok(live.reported.clone());
        }
        slot.live = None;
        self.end_sleep(&mut slot, instance, self.cause_of_start(instance))
            .await?;
        // An agent may have started it and died before it could report that.
        if let Some(run) = self.adopt(&mut slot, &record, &[]).await? {
            return Ok(run);
        }
        self.boot(slot, &record).await
    }

    /// Starts a new process for the instance, with its volumes.
    pub(super) async fn boot(
        &self,
        mut slot: OwnedMutexGuard<Slot>,
        record: &Record,
    ) -> Result<Run, DriverError> {
        let instance = record.spec.instance;
        self.reserve(&record.spec).map_err(fault("start"))?;
        self.provision(&mut slot, record).await?;
        let disks = self.host.volumes.disks_of(instance)?;
        let root = disks.iter().find(|disk| disk.user.slot.is_none());
        if root.map(|disk| disk.spec.id) != record.spec.root_volume {
            return Err(DriverError::host(
                "start",
                "its root volume is not attached",
            ));
        }
        // The file system of a volume grows now, while nothing has it mounted.
        for disk in disks
            .iter()
            .filter(|disk| disk.spec.content != VolumeContent::Block)
            .cloned()
        {
            let growing = host::blocking(move || grow::resting(&disk.file, disk.spec.size_mib));
            growing.await.map_err(fault("grow volume"))?;
        }
        let volumes = disks.iter().map(|disk| &disk.spec);
        lineages::extend(self.local_files(Some(&record.spec), volumes)).await?;
        let mut context = self.context(&record.spec);
        context.continues = slot.continues.take();
        let mut record = record.clone();
        record.spec.saved_memory.clone_from(&slot.saved_memory);
        let record = &record;
        // The runtime shares the lock during the start, so that blocking work can keep it.
        let lock = Arc::new(slot);
        let live = self
            .runtime(&record.spec)
            .start(record, context, lock.clone())
            .await?;
        let mut slot = Arc::into_inner(lock).expect("a runtime keeps no lock after its start");
        self.host.guests.started(instance, &live.run);
        let has_resumed_memory = slot.saved_memory.take().is_some();
        slot.awaits_first_login = live.run.resumed || has_resumed_memory;
        let live = slot.live.insert(live);
        for disk in &disks {
            // The guest has the volume already and may have run, so the start must not be repeated.
            let limited = self.runtime(&record.spec).attach_volume(record, live, disk);
            if let Err(error) = limited.await {
                tracing::warn!(%instance, volume = %disk.spec.id, %error, "cannot apply a volume's limits");
            }
        }
        Ok(live.run.clone())
    }

    /// Looks for the instance's main process, and watches it if there is one. `pids` are candidates
    /// besides the processes in the instance's cgroup.
    pub(super) async fn adopt(
        &self,
        slot: &mut Slot,
        record: &Record,
        pids: &[u32],
    ) -> Result<Option<Run>, DriverError> {
        let instance = record.spec.instance;
        let mut candidates = self
            .host
            .cgroups
            .processes(&instance.hex())
            .map_err(fault("adopt"))?;
        candidates.extend(pids);
        for pid in candidates {
            let Some(process) = Process::open(pid, &self.host.boot_id)? else {
                continue;
            };
            let runtime = self.runtime(&record.spec);
            if let Some(live) = runtime.adopt(process, self.context(&record.spec)).await? {
                tpm::bind(&self.host, record, &live);
                return Ok(Some(slot.live.insert(live).run.clone()));
            }
        }
        // No VM runs, so its TPM emulator must not be left over.
        tpm::stop(&self.host, record)
            .await
            .map_err(fault("adopt"))?;
        Ok(None)
    }
}
