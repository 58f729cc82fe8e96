//! The disk of a controller: the real log, superblock and snapshots on a simulated disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nube_consensus::{
    Config, DiskStorage, Error, LogStorage, Recovered, SimulatedDisk, SnapshotMeta, SnapshotStore,
};

use crate::checker::{fail, hold};

pub struct MemberDisk {
    pub bytes: SimulatedDisk,
    open: Option<(DiskStorage, SnapshotStore)>,
    /// Set when recovery detected data loss. The member must never participate again.
    pub lost: bool,
}

impl Default for MemberDisk {
    fn default() -> Self {
        Self {
            bytes: SimulatedDisk::new(),
            open: None,
            lost: false,
        }
    }
}

impl MemberDisk {
    /// Opens the storage and returns what the log contains. Returns `None` if the disk is full or
    /// fails, in which case it can be tried again, or if this member has lost data (`lost`).
    pub fn start(&mut self, member: u64, config: &Config) -> Option<Recovered> {
        let disk = Arc::new(self.bytes.clone());
        match DiskStorage::open_on(disk, config, Vec::new) {
            Ok((storage, recovered, snapshots)) => {
                self.open = Some((storage, snapshots));
                Some(recovered)
            }
            Err(Error::NoSpace { .. } | Error::Io { .. }) => None,
            Err(error) if error.identity_is_lost() => {
                hold("B1", !self.bytes.atlas().is_empty(), || {
                    format!("member {member} lost its memory on a sound disk: {error}")
                });
                self.lost = true;
                None
            }
            Err(error) => fail("B4", format!("member {member} does not start: {error}")),
        }
    }

    /// Closes the storage. With `power`, also cuts the host's power; the random numbers decide
    /// which unsynced data is kept, torn or lost.
    pub fn end(&mut self, power: Option<&mut dyn FnMut() -> u64>) {
        self.open = None;
        if let Some(random) = power {
            self.bytes.power_cut(random);
        }
    }

    pub fn set_now(&self, now_ms: u64) {
        self.bytes.set_now(Duration::from_millis(now_ms));
    }

    /// The log; `None` while the process is down.
    pub fn log(&mut self) -> Option<&mut dyn LogStorage> {
        self.open
            .as_mut()
            .map(|(log, _)| log as &mut dyn LogStorage)
    }

    /// The snapshots; `None` while the process is down.
    pub fn snapshots(&self) -> Option<&SnapshotStore> {
        self.open.as_ref().map(|(_, snapshots)| snapshots)
    }

    /// Reads the body of a trusted snapshot.
    pub fn load(&self, meta: &SnapshotMeta) -> Result<Vec<u8>, Error> {
        let Some(store) = self.snapshots() else {
            fail("A5", "a snapshot is asked for while the process is down");
        };
        store.load(&store.believed_path(meta)).map(|(_, body)| body)
    }

    /// Reads the file of a trusted snapshot, to be sent to another member.
    pub fn file(&self, meta: &SnapshotMeta) -> Option<Bytes> {
        let store = self.snapshots()?;
        store
            .bytes(&store.believed_path(meta))
            .ok()
            .map(Bytes::from)
    }
}
