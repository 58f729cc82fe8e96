//! Makes all that a guest needs before its process can start: record, disk, cgroup and port.
//! Every step may be repeated; the record comes before anything that it describes.

use std::collections::BTreeSet;

use nube_types::InstanceId;

use super::record::Record;
use super::watch::Live;
use super::{QemuDriver, Slot, command_line, container, lock, overlay};
use crate::driver::{DriverError, GuestSpec, ImageFiles};
use crate::host::accelerator::Accelerator;
use crate::host::cgroup::Limits;
use crate::host::uid;

/// QEMU's own memory beside the guest's: code, device state, thread stacks,
/// disk caches that are charged to it. Too little kills guests under load.
const OVERHEAD_MIB: u64 = 256;
/// Threads beside the virtual CPUs: main loop, disk workers (64 at most).
const TASKS: u32 = 96;

impl QemuDriver {
    pub(super) async fn prepare_guest(
        &self,
        spec: &GuestSpec,
        files: &ImageFiles,
    ) -> Result<(), DriverError> {
        let directory = self.directory(spec.instance);
        if directory.is_removing() {
            // The guest was here before, and its removal did not come to an end.
            self.remove_guest(spec.instance).await?;
        }
        let mut slot = self.slot(spec.instance).await;
        let before = directory
            .read()
            .map_err(|error| DriverError::host("read record", error))?;
        let record = Record::new(self.allocate_uid(spec.instance)?, spec, files);
        if let Some(before) = &before {
            self.check_change(&slot, before, &record)?;
            // Only the old record knows the old port, so that goes before the record does.
            if before.spec.port != spec.port {
                slot.standing = None;
                self.networks
                    .remove(spec.instance, &before.spec.port, &self.guests)
                    .await?;
            }
        }
        // From here on a crash leaves something, and the record says what.
        if before.as_ref() != Some(&record) {
            directory
                .write(&record)
                .map_err(|error| DriverError::host("write record", error))?;
        }
        if spec.is_container() {
            // Disk and network at the same time. Both are waited for, also if one fails: a
            // network that is given up halfway would be left to nobody.
            let blanks = self.config.instances_dir.with_file_name("blank-disks");
            let disk = container::ensure_disk(&directory, spec, blanks);
            let (disk, home) = tokio::join!(disk, self.stand(&mut slot, &record));
            disk.and(home)?;
        } else {
            let (disk, format) = (&files.disk, spec.image.disk_format);
            overlay::ensure(&directory.overlay(spec.epoch), spec.disk_mib, disk, format)
                .map_err(|error| DriverError::host("create disk", error))?;
        }
        // Only now: if this placement cannot begin, the disk of the one before is still there.
        directory
            .remove_disks_before(spec.epoch)
            .map_err(|error| DriverError::host("remove old disk", error))?;
        if !slot.live.as_ref().is_some_and(Live::is_running) {
            self.grow_resting_disk(&record).await?;
        }
        self.stand(&mut slot, &record).await
    }

    /// A placement's disk stays on the image that it was made on, and the parts of a
    /// running machine stay as they are.
    fn check_change(
        &self,
        slot: &Slot,
        before: &Record,
        after: &Record,
    ) -> Result<(), DriverError> {
        let same_placement = before.spec.epoch == after.spec.epoch;
        if same_placement && before.spec.image.disk_sha256 != after.spec.image.disk_sha256 {
            let cause = "the guest's disk was made on another image";
            return Err(DriverError::host("prepare", cause));
        }
        let running = slot.live.as_ref().is_some_and(Live::is_running);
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
        if let Some(uid) = held.get(&instance) {
            return Ok(*uid);
        }
        let taken: BTreeSet<u32> = held.values().copied().collect();
        let uid = uid::lowest_free(self.uids.clone(), &taken)
            .ok_or_else(|| DriverError::host("allocate uid", "all are taken"))?;
        held.insert(instance, uid);
        Ok(uid)
    }

    /// Makes cgroup and port, once for each record while this agent runs. A container's port is made
    /// with each run of it; what it will lead into is made here.
    pub(super) async fn stand(&self, slot: &mut Slot, record: &Record) -> Result<(), DriverError> {
        if slot.standing.as_ref() == Some(record) {
            return Ok(());
        }
        let spec = &record.spec;
        self.cgroups
            .ensure(&spec.instance.hex(), &self.limits(spec))
            .map_err(|error| DriverError::host("create cgroup", error))?;
        if spec.is_container() {
            // First: a container has no port yet, so only this list keeps the network from being
            // removed as unused.
            self.guests.insert(spec);
            if !self.networks.is_here(&spec.port) {
                self.networks.ensure_home(&spec.port).await?;
            }
        } else {
            let port = (spec.instance, spec.port.clone());
            self.networks.ensure(&[port]).await?;
            self.guests.insert(spec);
        }
        slot.standing = Some(record.clone());
        Ok(())
    }

    pub(super) fn limits(&self, spec: &GuestSpec) -> Limits {
        if spec.is_container() {
            return container::limits(spec);
        }
        let translation_mib = match self.config.accelerator() {
            Accelerator::Kvm => 0,
            Accelerator::Tcg => command_line::translation_mib(spec.memory_mib),
        };
        let memory_mib = spec.memory_mib + spec.memory_mib / 8 + translation_mib + OVERHEAD_MIB;
        Limits {
            memory_bytes: memory_mib << 20,
            vcpus: spec.vcpus,
            tasks: TASKS + spec.vcpus,
        }
    }
}
