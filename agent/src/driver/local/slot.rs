//! What the driver keeps in memory for each instance.

use std::sync::Arc;

use tokio::sync::OwnedMutexGuard;

use crate::host::deleted_file::DeletedFile;
use crate::host::process::Run;
use crate::runtime::Locked;
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;

#[derive(Debug, Default)]
pub(super) struct Slot {
    pub live: Option<Live>,
    /// The record for which this agent process has created or checked the cgroup and the port.
    pub provisioned: Option<Record>,
    /// The VM has resumed from a boot snapshot, and no tunnel has reached it since.
    pub awaits_first_login: bool,
    /// Why the last change of its discs failed.
    pub cd_problem: String,
    /// The tap queues and the run of a sleeping VM.
    pub taps: Vec<std::os::fd::OwnedFd>,
    pub continues: Option<Run>,
    /// The memory that the next start resumes. It is not in the record, because its key must not
    /// be stored beside the encrypted file.
    pub saved_memory: Option<Box<crate::guest::SavedMemory>>,
    /// The disks without a file of a guest that is stopping.
    pub deleted_disks: Vec<DeletedFile>,
}

impl Slot {
    pub fn running(&self) -> Option<&Live> {
        self.live.as_ref().filter(|live| live.is_running())
    }
}

pub(super) fn locked(slot: OwnedMutexGuard<Slot>) -> Locked {
    Locked {
        live: slot.running().cloned(),
        lock: Arc::new(slot),
    }
}
