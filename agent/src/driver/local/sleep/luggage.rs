//! What a sleeping VM takes along to another host, beside its disks and the file of its memory.

use std::io;
use std::sync::Arc;

use nube_os::durable;
use nube_types::InstanceId;
use serde::{Deserialize, Serialize};

use super::JOURNAL;
use crate::driver::local::{LocalDriver, Slot};
use crate::error::{DriverError, fault};
use crate::runtime::qemu::save::Saved;
use crate::sandbox::record::Record;
use crate::sleep::Journal;
use crate::volume::VolumeSpec;

#[derive(Serialize, Deserialize)]
pub struct Luggage {
    journal: Journal,
    saved: Saved,
    /// The version of the QEMU on the source.
    qemu: String,
}

impl LocalDriver {
    /// Collects the state of a sleeping VM. It refuses a VM that could wake, because its disks
    /// would then change while they are sent.
    pub(in crate::driver::local) fn pack_luggage(&self, id: InstanceId) -> io::Result<Luggage> {
        let journal = self
            .sleepers
            .get(id)
            .map(|sleeper| sleeper.borrow().journal.clone());
        let journal = journal.filter(|journal| journal.last.is_asleep && journal.lacks_room());
        Ok(Luggage {
            journal: journal.ok_or_else(|| io::Error::other("it has woken meanwhile"))?,
            saved: self.qemu.saved(id).map_err(io::Error::other)?,
            qemu: self.host.config.qemu_version.clone(),
        })
    }

    /// Refuses memory that this host could not load, because the VM would boot instead.
    pub(in crate::driver::local) async fn check_luggage(
        &self,
        luggage: &Luggage,
    ) -> io::Result<()> {
        let checked = self.qemu.check_saved(&luggage.saved, &luggage.qemu).await;
        checked.map_err(|why| {
            io::Error::other(format!("it would lose its saved memory, because {why}"))
        })
    }

    /// Stores the received state. The journal comes last, because it marks the VM as asleep.
    pub(in crate::driver::local) fn unpack_luggage(
        &self,
        id: InstanceId,
        luggage: &Luggage,
    ) -> io::Result<()> {
        let directory = self.host.directory(id);
        luggage.saved.write(&directory)?;
        durable::replace(
            &directory.path().join(JOURNAL),
            &serde_json::to_vec(&luggage.journal)?,
            0o600,
        )
    }

    /// Continues the sleep of a VM that has arrived, with the settings that this host has for it.
    pub(in crate::driver::local) async fn adopt_luggage(
        &self,
        slot: &mut Slot,
        record: &Record,
        volumes: &[Arc<VolumeSpec>],
    ) -> Result<(), DriverError> {
        const STEP: &str = "continue its sleep";
        let id = record.spec.instance;
        let directory = self.host.directory(id);
        let mut saved = Saved::read(&directory).map_err(|error| DriverError::host(STEP, error))?;
        saved.follow_move(volumes);
        saved.write(&directory).map_err(fault(STEP))?;
        self.recover_run(slot, record, &[]).await.map(drop)
    }
}
