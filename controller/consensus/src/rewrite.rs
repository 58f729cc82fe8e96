//! Copies a stopped member's directory with another encoding of its state and entries, for a change
//! of the storage format. Term, vote, membership and the position of every entry stay the same, so
//! the copy honours all of the member's votes and acknowledgements.

use std::collections::BTreeMap;
use std::path::Path;

use raft::eraftpb::ConfChangeType;

use crate::config::Config;
use crate::entry::{EntryKind, LogEntry, Membership, SnapshotMeta};
use crate::error::Error;
use crate::storage::{DiskLock, DiskStorage, Files, Recovered, read_live};
use crate::wire;

/// Locks a member's directory as a running member does.
pub fn lock(dir: &Path) -> Result<Box<dyn DiskLock>, Error> {
    Files::real().lock_dir(dir)
}

/// Creates `to.dir` from the member in `from`, which is only read. `body` is the state after
/// the committed entry `index` and becomes the snapshot. `data` has the new encoding of later
/// proposals by their index.
pub fn rewrite(
    from: &Path,
    to: &Config,
    index: u64,
    body: &[u8],
    mut data: BTreeMap<u64, Vec<u8>>,
) -> Result<(), Error> {
    let (_, log) = read_live(from)?;
    let mut snapshot = log.snapshot;
    let mut hard_state = log.hard_state;
    let mut entries = Vec::new();
    // Entries up to `index` are folded into the snapshot. Later ones stay in the log.
    for mut entry in log.entries {
        if entry.index > index.max(snapshot.index) {
            entry.data = data.remove(&entry.index).unwrap_or(entry.data);
            entries.push(entry);
        } else if entry.index > snapshot.index {
            advance(&mut snapshot, &entry)?;
        }
    }
    if snapshot.index < index {
        let last = snapshot.index;
        return Err(Error::Amnesia {
            reason: format!("entry {index} was applied, but the log ends at {last}"),
        });
    }
    hard_state.commit = hard_state.commit.max(snapshot.index);
    let member = Recovered {
        hard_state,
        snapshot,
        entries,
        incarnation: log.incarnation,
    };
    DiskStorage::recreate(to, &member, body)
}

/// Moves the snapshot's position past `entry`, and applies the entry's membership change, if any.
fn advance(snapshot: &mut SnapshotMeta, entry: &LogEntry) -> Result<(), Error> {
    (snapshot.index, snapshot.term) = (entry.index, entry.term);
    if entry.kind == EntryKind::Normal {
        return Ok(());
    }
    let change = wire::decode_change(&entry.data).ok_or_else(|| Error::Amnesia {
        reason: format!("membership entry {} is not readable", entry.index),
    })?;
    let Membership { voters, learners } = &mut snapshot.membership;
    voters.retain(|id| *id != change.node_id);
    learners.retain(|id| *id != change.node_id);
    match change.get_change_type() {
        ConfChangeType::AddNode => voters.push(change.node_id),
        ConfChangeType::AddLearnerNode => learners.push(change.node_id),
        ConfChangeType::RemoveNode => {}
    }
    voters.sort_unstable();
    learners.sort_unstable();
    Ok(())
}
