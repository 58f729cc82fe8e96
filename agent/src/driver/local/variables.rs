//! The UEFI variables and TPM state of disks. They are files of the instance, so those of a root
//! volume are reported to the controllers: it outlives the instance, and on Ceph also the host.

use nube_types::{InstanceId, VolumeId};

use super::LocalDriver;
use crate::driver::DiskId;
use crate::error::{DriverError, fault};
use crate::runtime::qemu::{tpm, uefi};
use crate::sandbox::record::Directory;
use crate::volume::Facts;

/// Each change is a log entry, and a guest could change them without pause.
const BYTES_PER_SECOND: u64 = 4096;
const STEP: &str = "read UEFI variables";

impl LocalDriver {
    /// The instance that may have the volume as its root.
    fn booting_from(&self, id: VolumeId) -> Result<Option<InstanceId>, DriverError> {
        let holder = self.host.volumes.holder(id).map_err(fault(STEP))?;
        Ok(holder.filter(|it| it.slot.is_none()).map(|it| it.instance))
    }

    fn directory_of(&self, disk: DiskId) -> Result<Option<Directory>, DriverError> {
        let instance = match disk {
            DiskId::Own(instance, _) => Some(instance),
            DiskId::Volume(id) => self.booting_from(id)?,
        };
        Ok(instance.map(|it| self.host.directory(it)))
    }

    pub(super) fn variables_of(&self, disk: DiskId) -> Result<Vec<u8>, DriverError> {
        let packed = self
            .directory_of(disk)?
            .map(|it| uefi::pack(&it.uefi_variables()));
        Ok(packed.transpose().map_err(fault(STEP))?.unwrap_or_default())
    }

    pub(super) fn tpm_state_of(&self, disk: DiskId) -> Result<Vec<u8>, DriverError> {
        let state = self.directory_of(disk)?.map(|it| tpm::read(&it));
        Ok(state
            .transpose()
            .map_err(fault("read TPM"))?
            .unwrap_or_default())
    }

    /// Reads a root volume's variables for the next report. Call it before its instance loses the
    /// volume or its files. A failure must not keep either from happening.
    pub(super) fn note_variables(&self, id: VolumeId) {
        let note = |read: Result<Vec<u8>, DriverError>, set: fn(&mut Facts, Vec<u8>)| match read {
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) => self.host.volumes.note(id, |it| set(it, bytes)),
            Err(error) => tracing::warn!(volume = %id, %error, "a boot volume keeps older state"),
        };
        let disk = DiskId::Volume(id);
        note(self.variables_of(disk), |it, new| {
            it.uefi_variables = new.into()
        });
        note(self.tpm_state_of(disk), |it, new| it.tpm_state = new.into());
    }

    pub(super) fn facts_of(&self, id: VolumeId) -> Facts {
        let user = self.host.volumes.desired(id).and_then(|it| it.user.clone());
        let known = self.host.volumes.facts(id);
        let pause_s =
            (known.uefi_variables.len() + known.tpm_state.len()) as u64 / BYTES_PER_SECOND;
        let is_due = known
            .read_at
            .is_none_or(|it| it.elapsed().as_secs() >= pause_s);
        if is_due && user.is_some_and(|it| it.slot.is_none()) {
            self.host
                .volumes
                .note(id, |it| it.read_at = Some(std::time::Instant::now()));
            self.note_variables(id);
        }
        self.host.volumes.facts(id)
    }
}
