//! A raft driver for any replicated state machine: consensus, its durable log, snapshots,
//! membership, and the traits for what is replicated and how members communicate. The crate knows
//! nothing of clouds, of gRPC or of the other crates here. The controller uses all of it;
//! simulators use the core and the storage.
//!
//! Reading order: [`StateMachine`] and [`Transport`] (what you implement), [`Config`], [`start`]
//! and [`Handle`] (what you call); then `core` (which decides), `driver` (the thread that owns it),
//! `io` (the thread that writes) and `storage` (what survives a crash).
//!
//! ```text
//!  Handle ─► inbox ─► driver ── step/drain ──► core (raft, no I/O)
//!                       │ ▲                      ▲ same code in the simulator
//!             Transport │ │ Persisted
//!                       ▼ │
//!                      io ─► storage: wal, superblock, snapshots
//! ```
//! **Guarantees**, with the numbers from `docs/development/invariants.md`:
//! - An answered proposal is on the disks of a majority and is never lost (A1).
//! - After `read_index`, reads are linearizable on every member (A2).
//! - Equal seeds give equal runs of the core (A4).
//! - There is one leader per term, and a member votes once per term (A6).
//! - Only one membership change is under way, and none costs the quorum by itself (A7).
//! - Damaged bytes are noticed and never applied (B1); a failed write or sync aborts the process
//!   (B2); a full disk refuses writes and loses nothing (B3).
//! - A member that lost durable state refuses to start (B4), and so does one with the directory of
//!   another member or cluster (B5).
#![forbid(unsafe_code)]

mod config;
mod core;
mod driver;
mod entry;
mod error;
mod fatal;
mod handle;
mod inbox;
mod io;
mod outbox;
#[doc(hidden)]
pub mod probe;
mod replay;
mod rewrite;
mod seed;
mod slog_bridge;
mod state_machine;
mod status;
mod storage;
mod transport;
mod wire;

pub use crate::core::{Committed, Core, Input, Outgoing, Output, Persist, RoleChange, Ticket};
pub use config::Config;
pub use driver::{STACK_BYTES, start};
pub use entry::{EntryKind, HardState, LogEntry, Membership, MembershipChange, SnapshotMeta};
pub use error::{Error, MembershipError, ProposeError, ReadError};
pub use handle::{Applied, Handle};
pub use replay::{Replay, replay};
pub use rewrite::{lock, rewrite};
pub use seed::seed;
pub use state_machine::StateMachine;
pub use status::{Member, Role, Status};
pub use storage::{
    Disk, DiskFile, DiskLock, DiskStorage, Fault, FaultKind, LogStorage, OsDisk, PersistBatch,
    Recovered, SECTOR_BYTES, SimulatedDisk, SnapshotFile, SnapshotStore,
};
pub use transport::{
    OutgoingSnapshot, PeerHello, PeerRefused, ReceiveError, SNAPSHOT_CHUNK_BYTES, Sent,
    SnapshotReceiver, Transport,
};
