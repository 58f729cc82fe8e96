//! Creates what an instance needs before its process can start: record, disk, cgroup and port.
//! Every step is idempotent, and the record is written before anything that it describes.

use nube_types::InstanceId;
use nube_types::lineage::OTHER_IMAGE;

use super::{LocalDriver, Slot};
use crate::error::DriverError;
use crate::guest::{GuestSpec, ImageFiles};
use crate::host::{lock, unless_absent};
use crate::runtime::qemu::tpm;
use crate::sandbox::record::Directory;
use crate::sandbox::record::Record;

impl LocalDriver {
    pub(super) async fn prepare_guest(
        &self,
        spec: &GuestSpec,
        files: &ImageFiles,
        is_incoming: bool,
    ) -> Result<(), DriverError> {
        let directory = self.host.directory(spec.instance);
        if directory.is_removing() {
            // An earlier removal of this instance was interrupted.
            self.remove_guest(spec.instance).await?;
        }
        if is_incoming {
            // A restored cluster may have placed the instance here before. That placement's sleep
            // task would treat the arriving VM as awake, and overwrite its journal.
            self.sleepers.forget(spec.instance);
        }
        let mut slot = self.slot(spec.instance).await;
        let before = directory
            .read()
            .map_err(|error| DriverError::host("read record", error))?;
        // An empty disk must never take the place of a restored one.
        if spec.backup_index.is_some() && !self.runtime(spec).disk_file(spec).exists() {
            return Err(DriverError::host(
                "prepare",
                "its disk has not been restored yet",
            ));
        }
        let mut record = Record::new(self.allocate_uid(spec.instance)?, spec, files);
        record.is_incoming = is_incoming;
        slot.saved_memory.clone_from(&spec.saved_memory);
        // A container that runs must keep its range through a change of the configuration.
        record.container_uid = match &before {
            Some(before) => before.container_uid,
            None => self.host.config.uids.container_uid(record.uid),
        };
        if before.is_none() {
            lock(&self.reserved_mib).insert(spec.instance, spec.memory_mib);
        }
        if let Some(before) = &before {
            self.check_change(&slot, before, &record)?;
            restore_variables(&directory, before, spec)
                .map_err(|error| DriverError::host("restore UEFI variables and TPM", error))?;
            // Only the old record names the old port, so remove the port first.
            if before.spec.port != spec.port {
                slot.provisioned = None;
                self.host
                    .networks
                    .remove(spec.instance, &before.spec.port, &self.host.guests)
                    .await?;
            }
        }
        // The record comes first, so that it describes whatever a crash leaves behind.
        if before.as_ref() != Some(&record) {
            directory
                .write(&record)
                .map_err(|error| DriverError::host("write record", error))?;
        }
        let runtime = self.runtime(spec);
        if spec.root_volume.is_some() {
            return self.provision(&mut slot, &record).await;
        }
        // Both are awaited even if one fails, so that no network is left half made.
        let (disk, port) = tokio::join!(
            runtime.create_disk(&record),
            self.provision(&mut slot, &record)
        );
        disk.and(port)?;
        // Last, so that the previous placement's disk survives if this one fails.
        directory
            .remove_disks_before(spec.epoch)
            .map_err(|error| DriverError::host("remove old disk", error))?;
        if slot.running().is_none() {
            runtime.grow_stopped_disk(&record).await?;
        }
        Ok(())
    }

    /// Rejects a new image within a placement, and a new placement or port for a running instance.
    fn check_change(
        &self,
        slot: &Slot,
        before: &Record,
        after: &Record,
    ) -> Result<(), DriverError> {
        let same_placement = before.spec.epoch == after.spec.epoch;
        let (old, new) = (&before.spec.image, &after.spec.image);
        if same_placement && (old.disk_sha256 != new.disk_sha256 || old.layer != new.layer) {
            return Err(DriverError::host("prepare", OTHER_IMAGE));
        }
        let running = slot.running().is_some();
        if running && !same_placement {
            let cause = "the guest runs with the disk of an earlier placement";
            return Err(DriverError::host("prepare", cause));
        }
        if running && before.spec.port != after.spec.port {
            let cause = "the guest runs with another port";
            return Err(DriverError::host("prepare", cause));
        }
        Ok(())
    }

    fn allocate_uid(&self, instance: InstanceId) -> Result<u32, DriverError> {
        let mut held = lock(&self.held_uids);
        if let Some(own) = held.get(&instance) {
            return Ok(own.uid);
        }
        let taken = Vec::from_iter(held.values().copied());
        let free = self
            .host
            .config
            .uids
            .lowest_free(&taken)
            .ok_or_else(|| DriverError::host("allocate uid", "all are taken"))?;
        held.insert(instance, free);
        Ok(free.uid)
    }

    /// Creates the cgroup and the port. It does so once for each record while this agent runs.
    pub(super) async fn provision(
        &self,
        slot: &mut Slot,
        record: &Record,
    ) -> Result<(), DriverError> {
        if slot.provisioned.as_ref() == Some(record) {
            return Ok(());
        }
        let spec = &record.spec;
        let runtime = self.runtime(spec);
        self.host
            .cgroups
            .ensure(&spec.instance.hex(), &runtime.limits(spec))
            .map_err(|error| DriverError::host("create cgroup", error))?;
        runtime.create_port(spec).await?;
        slot.provisioned = Some(record.clone());
        Ok(())
    }
}

/// Gives a new placement the UEFI variables and the TPM state that were saved with its disk, which
/// the disk's keys may need.
pub(super) fn restore_variables(
    directory: &Directory,
    before: &Record,
    spec: &GuestSpec,
) -> std::io::Result<()> {
    if before.spec.epoch == spec.epoch {
        return Ok(());
    }
    // A disk without variables of its own, such as a snapshot of 0.2.0, keeps the VM's.
    if !spec.uefi_variables.is_empty() {
        unless_absent(std::fs::remove_file(directory.uefi_variables()))?;
    }
    match &spec.tpm {
        Some(saved) if spec.backup_index.is_some() && !saved.state.is_empty() => {
            tpm::write(directory, &saved.state)
        }
        _ => Ok(()),
    }
}
