//! Reads the history of a member from its directory, even while the member runs: the newest
//! snapshot and the committed entries after it. It takes no lock and changes nothing. `bill verify`
//! and tests use it: replaying onto an empty state machine must give the same state.

use std::path::Path;
use std::time::Duration;

use crate::entry::{EntryKind, LogEntry, SnapshotMeta};
use crate::error::Error;
use crate::storage::{SnapshotStore, read_live};

/// Read attempts. A running member may compact or extend its log during one.
const ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub struct Replay {
    /// Position of the snapshot. The index is 0 if the member never had one.
    pub meta: SnapshotMeta,
    /// The bytes for `StateMachine::restore`.
    pub body: Vec<u8>,
    /// The highest commit index on disk. The running member may know a higher one, which is stored
    /// with the next write of the log.
    pub commit: u64,
    /// Term and index of the last entry. raft compares members by these to find out whose log is
    /// newer.
    pub last: (u64, u64),
    entries: Vec<(u64, u64, Vec<u8>)>,
}

impl Replay {
    /// `(index, term, data)` of every committed proposal after the snapshot, in order, as
    /// `StateMachine::apply` sees them.
    pub fn entries(&self) -> impl Iterator<Item = (u64, u64, &[u8])> {
        self.all().take_while(|(index, ..)| *index <= self.commit)
    }

    /// Index, term and data of every proposal in the log, including those that this directory does
    /// not know to be committed. A majority may have acknowledged them, so recovery from a
    /// permanent loss of quorum must keep them.
    pub fn all(&self) -> impl Iterator<Item = (u64, u64, &[u8])> {
        self.entries
            .iter()
            .map(|(index, term, data)| (*index, *term, data.as_slice()))
    }
}

/// Reads the newest snapshot and the log from a member's directory without changing anything. It
/// blocks, and reads again when a running member changed the files meanwhile.
pub fn replay(dir: &Path) -> Result<Replay, Error> {
    let mut attempt = 1;
    loop {
        match read_once(dir) {
            Err(_) if attempt < ATTEMPTS => {
                attempt += 1;
                std::thread::sleep(PAUSE);
            }
            done => return done,
        }
    }
}

fn read_once(dir: &Path) -> Result<Replay, Error> {
    let (cluster_id, state) = read_live(dir)?;
    let meta = state.snapshot;
    let body = if meta.index == 0 {
        Vec::new()
    } else {
        let store = SnapshotStore::reading(&dir.join("snapshots"), cluster_id);
        store.load(&store.believed_path(&meta))?.1
    };
    let commit = state.hard_state.commit;
    let position = |entry: &LogEntry| (entry.term, entry.index);
    let last = state
        .entries
        .back()
        .map_or((meta.term, meta.index), position);
    let proposals = state.entries.into_iter().filter(|entry| {
        entry.index > meta.index && entry.kind == EntryKind::Normal && !entry.data.is_empty()
    });
    let entries = proposals
        .map(|entry| (entry.index, entry.term, entry.data))
        .collect();
    Ok(Replay {
        meta,
        body,
        commit,
        last,
        entries,
    })
}
