//! Stored files of which no controller has an intact copy. The leader finds them, and clears the
//! mark when a good copy turns up. A backup with such a file is not billed.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::TimestampMs;

use crate::cluster::event::Note;
use crate::storage::backup;
use crate::table::Record;
use crate::{Blob, Kind, Outcome, Refusal, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct DamagedFile {
    #[n(0)]
    pub file: Blob,
    #[n(1)]
    pub since: TimestampMs,
}

impl Record for DamagedFile {
    type Key = [u8; 32];

    fn key(&self) -> Self::Key {
        self.file.sha256
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct MarkFiles {
    #[n(0)]
    pub damaged: Vec<Blob>,
    /// These are intact again, or no longer needed.
    #[n(1)]
    pub cleared: Vec<Blob>,
}

pub fn is_marked(state: &State, file: &Blob) -> bool {
    state.damaged_files.get(&file.sha256).is_some()
}

/// Returns whether any of the files is marked as damaged.
pub fn has_marked<'a>(state: &State, mut files: impl Iterator<Item = &'a Blob>) -> bool {
    !state.damaged_files.is_empty() && files.any(|file| is_marked(state, file))
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn mark(state: &mut State, command: &MarkFiles) -> Result<Outcome, Refusal> {
    for file in &command.cleared {
        state.damaged_files.remove(&file.sha256);
    }
    for file in &command.damaged {
        if !is_marked(state, file) {
            state.damaged_files.put(DamagedFile {
                file: file.clone(),
                since: state.time,
            });
        }
    }

    // Damage is rare, so a scan of all backups is cheaper than an index from files to backups.
    let backups = state.backups.iter();
    let changed = backups.filter(|backup| backup.is_damaged != has_marked(state, backup.blobs()));
    let mut disks = BTreeSet::new();
    for mut backup in Vec::from_iter(changed.cloned()) {
        backup.is_damaged = !backup.is_damaged;
        backup.revision = state.index;
        let action = match backup.is_damaged {
            true => "backup.damaged",
            false => "backup.repaired",
        };
        let note = Note::new(action, Kind::Backup, backup.id, &backup.name);
        state.notes.push(note.in_project(backup.project));
        disks.insert((backup.project, backup.origin));
        state.backups.put(backup);
    }
    for (project, origin) in disks {
        backup::meter(state, project, origin);
    }
    Ok(Outcome::Done)
}
