//! The inputs and outputs of [`super::Core`], as plain data. `driver` and the simulators use them.

use bytes::Bytes;

use crate::entry::{Membership, MembershipChange, SnapshotMeta};
use crate::error::{MembershipError, ProposeError, ReadError};
use crate::status::Role;
use crate::storage::PersistBatch;

/// Identifies a waiting caller. The user of the core chooses the numbers and must not reuse one
/// before its result has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

#[derive(Clone, Debug)]
pub enum Input {
    /// `tick_ms` have passed.
    Tick,
    /// A message came from `from`; the transport has authenticated the sender.
    Message {
        from: u64,
        /// A raft message in its protobuf encoding.
        bytes: Bytes,
    },
    /// A snapshot message came in. Legal only after the body was verified on this member's disk.
    SnapshotArrived {
        from: u64,
        /// A raft message in its protobuf encoding.
        bytes: Bytes,
    },
    /// New proposals, which travel to the followers together. Each of them ends in
    /// `Output::committed` or in `Output::failed_proposals`.
    Propose(Vec<(Ticket, Bytes)>),
    /// Reads that need confirmation. Each of them ends in `Output::reads` or in
    /// `Output::failed_reads`.
    Read(Vec<Ticket>),
    /// Every batch up to this number is durable.
    Persisted(u64),
    /// The state machine has applied everything up to this index.
    Applied(u64),
    /// A snapshot of this member's state is verified on disk, so the log may be compacted.
    SnapshotReady(SnapshotMeta),
    /// Messages to this peer were lost.
    Unreachable(u64),
    /// The transfer of a snapshot ended.
    SnapshotReport {
        to: u64,
        /// True if the receiver holds the verified file.
        delivered: bool,
    },
    /// Hands leadership to this voter. Members that do not lead ignore it.
    TransferLeader(u64),
    /// Changes the membership. The answer comes in `Output::changes`.
    Change {
        ticket: Ticket,
        change: MembershipChange,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    pub to: u64,
    /// A raft message in its protobuf encoding.
    pub bytes: Bytes,
    /// Set for a snapshot message: the transport must send the body of this snapshot with it,
    /// separately from other messages, and answer with one `Input::SnapshotReport`.
    pub snapshot: Option<SnapshotMeta>,
}

/// A batch for the log, and the messages that may be sent only when the batch **and all earlier
/// ones** are durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persist {
    pub batch: PersistBatch,
    /// Votes and acknowledgements that depend on the batch.
    pub messages: Vec<Outgoing>,
}

/// A committed proposal, ready to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    pub index: u64,
    pub term: u64,
    /// Never empty.
    pub data: Vec<u8>,
    /// The caller that waits for it, if it was proposed through this core.
    pub ticket: Option<Ticket>,
}

/// The role, term or leader after one of them changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoleChange {
    pub role: Role,
    pub term: u64,
    pub leader: Option<u64>,
}

/// What the caller must do now, in the order of the fields.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// Messages to send at once. A leader sends appends to its followers while its own disk still
    /// writes.
    pub messages: Vec<Outgoing>,
    /// Batches for the log, to be written strictly in this order.
    pub persist: Vec<Persist>,
    /// A verified and durable snapshot that the state machine must restore before it applies
    /// `committed`.
    pub restore: Option<SnapshotMeta>,
    /// Entries to apply, in this order.
    pub committed: Vec<Committed>,
    /// If set, the state machine is at this index after `restore` and `committed`. The caller
    /// reports it with `Input::Applied`.
    pub applied_to: Option<u64>,
    /// Confirmed reads. Each may be served once the state machine has applied its index.
    pub reads: Vec<(Ticket, u64)>,
    /// Proposals that were not committed, or whose outcome is unknown.
    pub failed_proposals: Vec<(Ticket, ProposeError)>,
    pub failed_reads: Vec<(Ticket, ReadError)>,
    pub changes: Vec<(Ticket, Result<(), MembershipError>)>,
    /// The new membership, if a change was applied.
    pub membership: Option<Membership>,
    /// Another member needs a snapshot that is newer than the newest one: write one soon.
    pub snapshot_wanted: bool,
    /// Record this snapshot in the log, then drop the entries up to the index.
    pub compact: Option<(SnapshotMeta, u64)>,
    pub role: Option<RoleChange>,
    /// Set if the leader holds acknowledgements of this member up to this index and the log ends
    /// below it: the disk lost entries without an error. Ignore the rest of this output, pass the
    /// index to `LogStorage::quarantine_member`, and never start this member again (invariant B4).
    pub lost: Option<u64>,
    /// The core has more output. Call `drain` again after the ticks and messages that are due.
    pub more: bool,
}
