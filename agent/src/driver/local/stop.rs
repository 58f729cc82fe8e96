//! Stops a guest. If it runs on a disk whose file was deleted, that file is written again after the
//! stop. Otherwise a stop that nobody asked for, as at a spending limit, would destroy the last copy.

use std::io;
use std::sync::Arc;

use nube_types::InstanceId;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{LocalDriver, Slot};
use crate::error::DriverError;
use crate::host::blocking;
use crate::host::deleted_file::DeletedFile;
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;
use crate::sleep::{Cause, Status};

impl LocalDriver {
    pub(super) async fn press_power_button(&self, instance: InstanceId) -> Result<(), DriverError> {
        if let Some(sleeper) = self.sleepers.get(instance)
            && sleeper.send_if_modified(Status::begin_shutdown)
        {
            return Ok(());
        }
        let mut slot = self.slot(instance).await;
        let record = self.record(instance)?;
        self.keep_deleted_disks(&mut slot, &record);
        let Some(live) = slot.running() else {
            return Ok(());
        };
        let pressed = live.power_button().await;
        pressed.map_err(|error| DriverError::host("press power button", error))
    }

    pub(super) async fn cut_power(&self, instance: InstanceId) -> Result<(), DriverError> {
        let mut slot = self.slot(instance).await;
        let record = self.record(instance)?;
        self.keep_deleted_disks(&mut slot, &record);
        self.end_sleep(&mut slot, instance, Cause::Owner("its stop"))
            .await?;
        self.end_processes(&mut slot, instance).await
    }

    /// Holds the guest's deleted disks open, and writes them back when it has ended. A failure does
    /// not prevent the stop, because a guest without a lease must not run on.
    fn keep_deleted_disks(&self, slot: &mut OwnedMutexGuard<Slot>, record: &Record) {
        let instance = record.spec.instance;
        let Some(live) = slot.running().cloned() else {
            return;
        };
        match self.open_deleted_disks(record) {
            Ok(disks) if disks.is_empty() => {}
            Ok(disks) => {
                slot.deleted_disks = disks;
                let slot = Arc::clone(OwnedMutexGuard::mutex(slot));
                tokio::spawn(write_back_after(live, slot));
            }
            Err(error) => tracing::error!(%instance, %error, "cannot keep a deleted disk"),
        }
    }

    fn open_deleted_disks(&self, record: &Record) -> io::Result<Vec<DeletedFile>> {
        let instance = record.spec.instance;
        let volumes = self.host.volumes.specs_of(instance);
        let mut disks = Vec::new();
        for path in self.local_files(Some(&record.spec), &volumes) {
            if !path.try_exists()? {
                let pids = self.host.cgroups.processes(&instance.hex())?;
                disks.extend(DeletedFile::open(&path, &pids)?);
            }
        }
        Ok(disks)
    }
}

/// Writes the slot's deleted disks back once `live` has ended. A start waits for the slot meanwhile,
/// and a removal has emptied it.
async fn write_back_after(live: Live, slot: Arc<Mutex<Slot>>) {
    live.noticed().await;
    if live.is_running() {
        // The agent is ending. The next one repeats the stop.
        return;
    }
    let mut slot = slot.lock().await;
    for disk in std::mem::take(&mut slot.deleted_disks) {
        let path = disk.path.display().to_string();
        match blocking(move || disk.write_back()).await {
            Ok(()) => tracing::info!(path, "a deleted disk was written back"),
            Err(error) => tracing::error!(path, %error, "cannot write a deleted disk back"),
        }
    }
}
