//! Errors of this crate: faults that stop a member, and rejections that its callers see. The
//! controller maps them to gRPC status codes.

use std::io;
use std::path::PathBuf;

/// Why a member could not start, or why its storage is unusable.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid consensus setting: {0}")]
    Config(String),
    #[error("{step} `{path}` failed")]
    Io {
        /// What was tried, as a verb, for example `open`.
        step: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The disk is full, and nothing of the failed operation was written.
    #[error("no space left for `{path}`")]
    NoSpace { path: PathBuf },
    /// Bytes that were durable cannot be read back (invariant B1). The member must not run on them;
    /// it has to join again as a new learner, with an empty directory and a new id.
    #[error("`{path}` is damaged: {reason}")]
    Damaged { path: PathBuf, reason: String },
    /// A part of the log, the term or the vote is lost (invariant B4). The member must never vote
    /// under this id again: remove it, and let it join with a new id.
    #[error("this member lost part of its memory: {reason}")]
    Amnesia { reason: String },
    /// The directory belongs to another cluster (invariant B5).
    #[error("the directory belongs to cluster {found}, not to {expected}")]
    WrongCluster {
        /// In hexadecimal.
        expected: String,
        /// In hexadecimal.
        found: String,
    },
    /// The directory belongs to another member (invariant B5).
    #[error("the directory belongs to member {found}, not to {expected}")]
    WrongMember { expected: u64, found: u64 },
    /// The files were written in a format that this version does not know (invariant A8).
    #[error("`{path}` has format {found}, this version knows {known}")]
    UnknownFormat {
        path: PathBuf,
        found: u32,
        /// The newest format that this version reads.
        known: u32,
    },
    #[error("`{path}` is in use by another process")]
    Locked { path: PathBuf },
    /// The state machine refused a snapshot whose bytes are intact.
    #[error("state machine cannot restore the snapshot at index {index}: {reason}")]
    Restore { index: u64, reason: String },
    #[error("raft refused the recovered state: {0}")]
    Raft(String),
    #[error("the consensus member is stopped")]
    Stopped,
}

impl Error {
    /// Whether this member's durable state is lost or damaged. It can only rejoin with a new id.
    pub fn identity_is_lost(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Amnesia { .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This member does not lead. Nothing was done.
    #[error("not the leader")]
    NotLeader { leader: Option<u64> },
    /// A queue is full, or too much is uncommitted. Nothing was done.
    #[error("overloaded")]
    Overloaded,
    /// The disk of this member is full (invariant B3). Nothing was done.
    #[error("the log's disk is full")]
    StorageFull,
    /// Leadership was lost after the entry was sent, so it may still be applied later. It is safe
    /// to send it again only with the same request id.
    #[error("outcome unknown: leadership changed")]
    UnknownOutcome,
    /// The proposal is empty or larger than `max_entry_bytes`. Nothing was done.
    #[error("proposal of {bytes} bytes is empty or above the limit of {limit}")]
    BadSize { bytes: usize, limit: usize },
    #[error("consensus member is stopped")]
    Stopped,
}

impl ProposeError {
    /// Whether the same request, with the same request id, may succeed later or on another member.
    pub fn retryable(&self) -> bool {
        !matches!(self, Self::BadSize { .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader confirmed the read in time")]
    Unavailable { leader: Option<u64> },
    #[error("overloaded")]
    Overloaded,
    #[error("consensus member is stopped")]
    Stopped,
}

impl ReadError {
    /// Always true: a read changes nothing, so every failed read may be tried again.
    pub fn retryable(&self) -> bool {
        true
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("not the leader")]
    NotLeader { leader: Option<u64> },
    /// The previous change is not applied yet, and only one may be under way (invariant A7).
    #[error("another membership change is in progress")]
    Busy,
    /// The change is invalid or would endanger the quorum.
    #[error("refused: {0}")]
    Refused(String),
    /// Leadership was lost during the change. Check the member list before retrying.
    #[error("outcome unknown: leadership changed")]
    UnknownOutcome,
    #[error("timed out")]
    TimedOut,
    #[error("consensus member is stopped")]
    Stopped,
}

impl MembershipError {
    /// Whether the same call may succeed later or on another member.
    pub fn retryable(&self) -> bool {
        !matches!(self, Self::Refused(_))
    }
}
