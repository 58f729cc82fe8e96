//! The UEFI variables and TPM state of disks. They are files of the instance, so those of a root
//! volume are reported to the controllers: it outlives the instance, and on Ceph also the host.

use nube_types::{InstanceId, VolumeId};

use super::LocalDriver;
use crate::error::{DriverError, fault};
use crate::host::unless_absent;
use crate::runtime::qemu::{tpm, uefi};
use crate::sandbox::record::Directory;
use crate::volume::DiskId;
use crate::volume::Facts;

/// This limits the rate of reports: each change is a log entry, and a guest could make many.
const BYTES_PER_SECOND: u64 = 4096;
const STEP: &str = "read UEFI variables";

impl LocalDriver {
    /// Returns the instance that may have the volume as its root.
    fn booting_from(&self, id: VolumeId) -> Result<Option<InstanceId>, DriverError> {
        let holder = self.host.volumes.holder(id).map_err(fault(STEP))?;
        Ok(holder
            .filter(|holder| holder.slot.is_none())
            .map(|holder| holder.instance))
    }

    fn directory_of(&self, disk: DiskId) -> Result<Option<Directory>, DriverError> {
        let instance = match disk {
            DiskId::Own(instance, _) => Some(instance),
            DiskId::Volume(id) => self.booting_from(id)?,
        };
        Ok(instance.map(|instance| self.host.directory(instance)))
    }

    pub(super) fn variables_of(&self, disk: DiskId) -> Result<Vec<u8>, DriverError> {
        let packed = self
            .directory_of(disk)?
            .map(|directory| uefi::pack(&directory.uefi_variables()));
        Ok(packed.transpose().map_err(fault(STEP))?.unwrap_or_default())
    }

    pub(super) fn tpm_state_of(&self, disk: DiskId) -> Result<Vec<u8>, DriverError> {
        let state = self
            .directory_of(disk)?
            .map(|directory| tpm::read(&directory));
        Ok(state
            .transpose()
            .map_err(fault("read TPM"))?
            .unwrap_or_default())
    }

    /// Reads a root volume's variables for the next report. Call it before its instance loses the
    /// volume or its files. A failure must not keep either from happening.
    pub(super) fn note_variables(&self, id: VolumeId) {
        self.note_variables_of(DiskId::Volume(id), id);
    }

    /// Reads a disk's variables for the next report about the volume `id`.
    pub(super) fn note_variables_of(&self, disk: DiskId, id: VolumeId) {
        let note = |read: Result<Vec<u8>, DriverError>, set: fn(&mut Facts, Vec<u8>)| match read {
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) => self.host.volumes.note(id, |facts| set(facts, bytes)),
            Err(error) => tracing::warn!(volume = %id, %error, "a boot volume keeps older state"),
        };
        note(self.variables_of(disk), |facts, bytes| {
            facts.uefi_variables = bytes.into()
        });
        note(self.tpm_state_of(disk), |facts, bytes| {
            facts.tpm_state = bytes.into()
        });
    }

    /// Removes the variables of a root volume whose contents a backup replaces. The next start then
    /// takes the backup's from the instance's spec, and no report overwrites those meanwhile.
    pub(super) fn forget_variables(&self, id: VolumeId) -> Result<(), DriverError> {
        let directory = self.directory_of(DiskId::Volume(id))?;
        if let Some(directory) = directory.filter(|directory| directory.path().exists()) {
            unless_absent(std::fs::remove_file(directory.uefi_variables()))
                .and_then(|()| tpm::write(&directory, &[]))
                .map_err(fault("remove UEFI variables and TPM state"))?;
        }
        self.host.volumes.note(id, |facts| {
            facts.uefi_variables.clear();
            facts.tpm_state.clear();
        });
        Ok(())
    }

    /// Returns what to report about a volume, after reading a root volume's state if that is due.
    pub(super) fn facts_of(&self, id: VolumeId) -> Facts {
        let user = self
            .host
            .volumes
            .desired(id)
            .and_then(|spec| spec.user.clone());
        let facts = self.host.volumes.facts(id);
        // The larger the state, the longer the pause until it is read again.
        let pause_s =
            (facts.uefi_variables.len() + facts.tpm_state.len()) as u64 / BYTES_PER_SECOND;
        let is_due = facts
            .read_at
            .is_none_or(|read_at| read_at.elapsed().as_secs() >= pause_s);
        if is_due && user.is_some_and(|user| user.slot.is_none()) {
            self.host
                .volumes
                .note(id, |facts| facts.read_at = Some(std::time::Instant::now()));
            self.note_variables(id);
        }
        self.host.volumes.facts(id)
    }
}
