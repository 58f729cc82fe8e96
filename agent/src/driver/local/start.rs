//! Starts a prepared instance, or adopts the process that it already has.

use std::sync::Arc;

use nube_types::InstanceId;

use super::{LocalDriver, Slot};
use crate::error::{DriverError, fault};
use crate::host::process::{self, Run};
use crate::sandbox::process::Process;
use crate::sandbox::record::Record;

impl LocalDriver {
    pub(super) async fn start_guest(&self, instance: InstanceId) -> Result<Run, DriverError> {
        let mut slot = self.slot(instance).await;
        let record = self.record(instance)?;
        if self.host.directory(instance).is_removing() {
            return Err(DriverError::host("start", "the guest is being removed"));
        }
        if let Some(live) = slot.running() {
            return Ok(live.run.clone());
        }
        slot.live = None;
        // An agent may have started it and died before it could report that.
        if let Some(run) = self.adopt(&mut slot, &record, &[]).await? {
            return Ok(run);
        }
        self.stand(&mut slot, &record).await?;
        let (lock, context) = (Arc::new(slot), self.context(instance));
        let live = self
            .runtime(&record.spec)
            .start(&record, context, lock.clone())
            .await?;
        let mut slot = Arc::into_inner(lock).expect("a runtime keeps no lock after its start");
        self.host.guests.started(instance, &live.run);
        Ok(slot.live.insert(live).run.clone())
    }

    /// `pids` are candidates besides the processes in the instance's cgroup.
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
        if candidates.is_empty() && !self.host.cgroups.is_available() {
            let found = process::by_uid(&(record.uid..record.uid + 1)).map_err(fault("adopt"))?;
            candidates.extend(found.into_values().flatten());
        }
        candidates.extend(pids);
        for pid in candidates {
            let Some(process) = Process::open(pid, &self.host.boot_id)? else {
                continue;
            };
            let runtime = self.runtime(&record.spec);
            if let Some(live) = runtime.adopt(process, self.context(instance)).await? {
                return Ok(Some(slot.live.insert(live).run.clone()));
            }
        }
        Ok(None)
    }
}
