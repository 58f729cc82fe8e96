//! Checks that a volume is never taken from the instance that it is attached to (C15), and counts
//! the storage commands and operations that took effect.

use std::collections::BTreeMap;

use nube_state::cluster::operation::{Operation, Status, Work};
use nube_state::storage::restore::RestoreJob;
use nube_state::storage::volume::Phase;
use nube_state::{Command, Outcome, State};
use nube_types::{InstanceId, VolumeId};

use super::hold;
use crate::marks::Marks;

#[derive(Default)]
pub struct Storage {
    /// The number of entries that changed an operation.
    pub changes: u64,
    digest: [u64; 4],
    /// The instance that each volume was attaching or attached to before the entry.
    users: BTreeMap<VolumeId, InstanceId>,
}

impl Storage {
    /// Call after every entry.
    pub fn applied(&mut self, state: &State, entry: (&Command, &Outcome), marks: &mut Marks) {
        let before = std::mem::take(&mut self.users);
        for volume in state.volumes.iter() {
            let attachment = volume.attachment.as_ref();
            let Some(attachment) =
                attachment.filter(|attachment| attachment.phase != Phase::Detaching)
            else {
                continue;
            };
            let id = volume.id;
            let new = attachment.instance;
            let old = before.get(&id).copied().unwrap_or(new);
            hold("C15", old == new, || {
                format!("{id} is attached to {old}, and to {new} at {}", state.index)
            });
            self.users.insert(id, new);
        }
        let digest = state.operations.digest();
        if std::mem::replace(&mut self.digest, digest) != digest {
            self.changes += 1;
            let operations = state.operations.iter();
            let changed = operations.filter(|operation| operation.revision == state.index);
            changed.filter_map(ending).for_each(|name| marks.hit(name));
        }
        mark(entry, marks);
    }
}

/// Returns the mark for an operation that has ended.
fn ending(operation: &Operation) -> Option<&'static str> {
    Some(match (operation.status, operation.as_move()) {
        (Status::Running, _) => return None,
        _ if matches!(operation.work, Work::Task(_)) => "a task ended",
        (Status::Cancelled, _) => "an operation was cancelled",
        (Status::Failed, _) if operation.as_restore().is_some() => "a restore failed",
        (Status::Succeeded, _) if operation.as_restore().is_some() => {
            restored(operation.as_restore()?)
        }
        (Status::Failed, Some(_)) => "a move failed",
        (Status::Failed, None) => "a backup failed",
        (Status::Succeeded, Some(job)) if job.for_room.is_some() && job.is_asleep => {
            "a sleeping VM moved for room"
        }
        (Status::Succeeded, Some(job)) if job.for_room.is_some() => "a start moved for room",
        (Status::Succeeded, Some(job)) if job.is_asleep => "a VM moved asleep on request",
        (Status::Succeeded, Some(job)) if job.is_live => "an instance moved live",
        (Status::Succeeded, Some(_)) if operation.instance().is_some() => "an instance moved cold",
        (Status::Succeeded, Some(_)) => "a volume moved alone",
        (Status::Succeeded, None) if operation.as_backup()?.is_scheduled => {
            "a scheduled backup was made"
        }
        (Status::Succeeded, None) => "a backup was made on request",
    })
}

fn restored(job: &RestoreJob) -> &'static str {
    match (job.is_automatic, job.is_recovery) {
        (true, _) => "an instance was restored after its long lease",
        (false, true) => "an instance was recovered on request",
        (false, false) => "an instance was restored in place",
    }
}

fn mark(entry: (&Command, &Outcome), marks: &mut Marks) {
    marks.hit(match entry {
        (_, Outcome::Refused(_)) => return,
        (Command::CreateVolume(create), _) if create.backup.is_some() => "a backup was restored",
        (Command::UpdateVolume(_), _) => "a volume was changed",
        (Command::DeleteVolume(..), _) => "a volume was deleted",
        (Command::AttachVolume(_), _) => "a volume was attached",
        (Command::DetachVolume(..), _) => "a volume was detached",
        (Command::LaunchWithVolumes(_), _) => "an instance was launched with a volume",
        (Command::LaunchInstances(launch), _) if launch.new_volumes.is_some() => {
            "a launch created a volume"
        }
        (Command::EvacuateNode(_), _) => "a host was evacuated",
        (Command::EndMaintenance(..), _) => "a maintenance was ended",
        (Command::ReleaseStarts(_), _) => "an instance waited for its turn to start",
        (Command::DeleteBackup(..), _) => "a backup was deleted",
        (Command::ExpireLease(_), _) => "a long lease expired",
        (Command::RecoverNode(recover), _) if recover.lacking.is_some() => {
            "a host was recovered in place"
        }
        (Command::ReportDisks(.., disks), _) if disks.iter().any(|disk| !disk.exists) => {
            "a missing disk was reported"
        }
        (Command::StartVolumeRestore(_), _) => "a volume's restore was started",
        (Command::RecoverNode(_), _) => "a host was recovered",
        (Command::MarkFiles(mark), _) if !mark.damaged.is_empty() => "a backup was damaged",
        (Command::AcknowledgeBackup(..), _) => "a backup was acknowledged",
        _ => return,
    });
}
