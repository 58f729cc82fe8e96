//! The derived indexes over volumes, and the disk space that volumes reserve on hosts.

use imbl::OrdSet;
use nube_types::{
    BackupId, InstanceId, Mib, NodeId, OperationId, ProjectId, TimestampMs, VolumeId,
};

use super::{Phase, Volume, bound};
use crate::cluster::node::NodeUse;
use crate::state::Derived;

/// Indexes over volumes, backups and operations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Index {
    pub owned: OrdSet<(ProjectId, VolumeId)>,
    pub on_node: OrdSet<(NodeId, VolumeId)>,
    pub attached: OrdSet<(InstanceId, VolumeId)>,
    /// The volumes that are attaching or detaching.
    pub transitional: OrdSet<VolumeId>,
    pub bound: OrdSet<(InstanceId, VolumeId)>,
    pub doomed: OrdSet<(ProjectId, VolumeId)>,
    pub backups: OrdSet<(ProjectId, BackupId)>,
    /// The operations that are running, or waiting for a host's cleanup.
    pub open_operations: OrdSet<OperationId>,
    /// All other operations, by the time of their end.
    pub closed_operations: OrdSet<(TimestampMs, OperationId)>,
}

/// Inserts or removes an index entry, if there is one.
pub(crate) fn mark<T: Ord + Clone>(set: &mut OrdSet<T>, entry: Option<T>, is_present: bool) {
    match entry {
        Some(entry) if is_present => drop(set.insert(entry)),
        Some(entry) => drop(set.remove(&entry)),
        None => {}
    }
}

impl Derived {
    pub(crate) fn index_volume(&mut self, volume: &Volume, is_present: bool) {
        let index = &mut self.storage;
        let id = volume.id;
        let instance = volume
            .attachment
            .as_ref()
            .map(|attachment| (attachment.instance, id));
        let moving = volume.phase().filter(|phase| *phase != Phase::Attached);
        mark(&mut index.owned, Some((volume.project, id)), is_present);
        mark(&mut index.on_node, volume.node.zip(Some(id)), is_present);
        mark(&mut index.attached, instance, is_present);
        mark(&mut index.transitional, moving.map(|_| id), is_present);
        let doomed = (volume.fate == Some(bound::Fate::Doomed)).then_some((volume.project, id));
        mark(&mut index.doomed, doomed, is_present);
        mark(
            &mut index.bound,
            volume.bound_to().zip(Some(id)),
            is_present,
        );
        self.files.index_volume(volume, is_present);
        if let Some(node) = volume.node {
            let reserved = NodeUse {
                disk: volume.local_size(),
                // The host still has the displaced disk, so it must get no new work.
                evictions: volume.pending_displacement().is_some().into(),
                ..NodeUse::default()
            };
            self.count(node, reserved, is_present);
        }
    }

    pub(crate) fn count_disk(&mut self, node: NodeId, size: Mib, is_present: bool) {
        let reserved = NodeUse {
            disk: size,
            ..NodeUse::default()
        };
        self.count(node, reserved, is_present);
    }
}
