//! The plain data of a log: entries, hard state, membership and snapshot position. These types
//! mirror the ones that raft generates from protobuf, so that storage, tests and simulators do not
//! need protobuf.

use raft::eraftpb;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A proposal, or the empty first entry of a new leader.
    Normal,
    /// A change of membership; `data` is raft's encoding of it.
    Membership,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Position in the log, counted from 1.
    pub index: u64,
    pub term: u64,
    pub kind: EntryKind,
    pub data: Vec<u8>,
}

/// The part of raft's state that must survive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The highest term that this member has seen.
    pub term: u64,
    /// The member that this one voted for in `term`; 0 if it did not vote.
    pub vote: u64,
    /// An index that is known to be committed. It may be lower than the true commit index, never
    /// higher.
    pub commit: u64,
}

/// The members of a cluster. Both lists are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
}

/// The log position of a snapshot. The default is that of an empty log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Last index that the snapshot contains.
    pub index: u64,
    pub term: u64,
    /// Membership after that entry.
    pub membership: Membership,
}

/// One step of a membership change. Only one may be under way (invariant A7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a member that receives the log but does not vote. Legal for an unknown id.
    AddLearner(u64),
    /// Makes a learner a voter. Legal if it has caught up and every voter answers.
    Promote(u64),
    /// Removes a voter or a learner. Legal for every member except the leader itself, if a quorum
    /// of the remaining members answers.
    Remove(u64),
}

impl MembershipChange {
    pub fn subject(&self) -> u64 {
        match *self {
            Self::AddLearner(id) | Self::Promote(id) | Self::Remove(id) => id,
        }
    }
}

impl Membership {
    pub fn of_voters(voters: impl IntoIterator<Item = u64>) -> Self {
        let mut voters: Vec<u64> = voters.into_iter().collect();
        voters.sort_unstable();
        voters.dedup();
        Self {
            voters,
            learners: Vec::new(),
        }
    }

    pub fn contains(&self, id: u64) -> bool {
        self.voters.contains(&id) || self.learners.contains(&id)
    }

    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    pub(crate) fn from_raft(state: &eraftpb::ConfState) -> Self {
        let sorted = |ids: &[u64]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        Self {
            voters: sorted(state.get_voters()),
            learners: sorted(state.get_learners()),
        }
    }

    pub(crate) fn to_raft(&self) -> eraftpb::ConfState {
        (self.voters.iter().copied(), self.learners.iter().copied()).into()
    }
}

impl HardState {
    pub(crate) fn from_raft(state: &eraftpb::HardState) -> Self {
        Self {
            term: state.term,
            vote: state.vote,
            commit: state.commit,
        }
    }

    pub(crate) fn to_raft(self) -> eraftpb::HardState {
        eraftpb::HardState {
            term: self.term,
            vote: self.vote,
            commit: self.commit,
        }
    }
}

impl LogEntry {
    pub(crate) fn from_raft(entry: eraftpb::Entry) -> Self {
        let kind = match entry.get_entry_type() {
            eraftpb::EntryType::EntryNormal => EntryKind::Normal,
            _ => EntryKind::Membership,
        };
        Self {
            index: entry.index,
            term: entry.term,
            kind,
            data: entry.data,
        }
    }

    pub(crate) fn into_raft(self) -> eraftpb::Entry {
        let Self {
            index,
            term,
            kind,
            data,
        } = self;
        let mut entry = eraftpb::Entry {
            index,
            term,
            data,
            ..eraftpb::Entry::default()
        };
        entry.set_entry_type(match kind {
            EntryKind::Normal => eraftpb::EntryType::EntryNormal,
            EntryKind::Membership => eraftpb::EntryType::EntryConfChange,
        });
        entry
    }
}

impl SnapshotMeta {
    pub(crate) fn from_raft(meta: &eraftpb::SnapshotMetadata) -> Self {
        Self {
            index: meta.index,
            term: meta.term,
            membership: Membership::from_raft(meta.get_conf_state()),
        }
    }

    pub(crate) fn to_raft(&self) -> eraftpb::SnapshotMetadata {
        eraftpb::SnapshotMetadata {
            index: self.index,
            term: self.term,
            conf_state: Some(self.membership.to_raft()),
        }
    }
}
