//! Replicas check through the log that their states are still equal (A4). Each replica remembers
//! the hash of its state at certain indexes, called marks. The leader writes its hash into the log,
//! and a replica with another hash for the same index must exit.
//!
//! ```text
//!  entries … 999 │ 1000 …        CheckStateHash{1000, hash} … │ 2000 …
//!     mark(1000) ┘ state after      compared with mark(1000)
//!     all earlier entries
//! ```
//!
//! Marks are not part of the state: they are not stored, hashed or included in snapshots. A replica
//! that restarted after a mark skips that comparison.

use imbl::OrdMap;
use minicbor::{Decode, Encode};
use nube_types::limits::STATE_HASH_EVERY_ENTRIES;

use crate::codec;
use crate::command::Command;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;

/// Number of marks kept, one per thousand entries. Together they span more entries than can be
/// waiting to be written.
const MARKS_MAX: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CheckStateHash {
    /// The hash is that of the state after all entries below this index.
    #[n(0)]
    pub index: u64,
    /// The leader's hash (see [`codec::replica_hash`]).
    #[cbor(n(1), with = "minicbor::bytes")]
    pub hash: [u8; 32],
}

/// A difference between this replica and the leader, although both have applied the
/// same entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Divergence {
    /// Both hashes are of the state after all entries below this index.
    pub index: u64,
    /// Index of the entry with the leader's hash.
    pub entry: u64,
    pub own: [u8; 32],
    pub leader: [u8; 32],
}

/// The hashes that this replica remembers.
#[derive(Debug, Clone, Default)]
pub struct Marks {
    hashes: OrdMap<u64, [u8; 32]>,
    /// Index of the newest mark that was compared.
    checked: u64,
    /// Set when a difference is found, and never cleared. The process must stop
    /// applying entries.
    pub diverged: Option<Divergence>,
}

/// Records a mark before an entry is applied. If the entry is the first one after a mark, the
/// current state is the one that the mark is about.
pub(crate) fn note(state: &mut State, index: u64) {
    let round = |index: u64| index / STATE_HASH_EVERY_ENTRIES;
    if round(index) == round(state.index) || state.cluster.is_none() {
        return;
    }
    let mark = round(index) * STATE_HASH_EVERY_ENTRIES;
    let hash = codec::replica_hash(state);
    state.marks.hashes.insert(mark, hash);
    if state.marks.hashes.len() > MARKS_MAX
        && let Some((oldest, _)) = state.marks.hashes.get_min().copied()
    {
        state.marks.hashes.remove(&oldest);
    }
}

pub(crate) fn check(state: &mut State, command: &CheckStateHash) -> Result<Outcome, Refusal> {
    let marks = &mut state.marks;
    marks.checked = marks.checked.max(command.index);
    let local_hash = marks.hashes.get(&command.index).copied();
    if let Some(own) = local_hash.filter(|own| *own != command.hash) {
        marks.diverged.get_or_insert(Divergence {
            index: command.index,
            entry: state.index,
            own,
            leader: command.hash,
        });
    }
    Ok(Outcome::Done)
}

/// The command that a leader proposes: its newest mark, once. The command's own entry
/// causes no new mark until a thousand others have followed.
pub fn due(state: &State) -> Option<Command> {
    let &(index, hash) = state.marks.hashes.get_max()?;
    let check = CheckStateHash { index, hash };
    (index > state.marks.checked).then_some(Command::CheckStateHash(check))
}
