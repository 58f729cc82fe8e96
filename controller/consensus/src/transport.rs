//! The network between members as this crate sees it: the trait that a transport implements, the
//! handshake that both ends check, and the two ends of a snapshot transfer. The controller
//! implements [`Transport`] with one gRPC stream per peer and one call per snapshot. Its receiving
//! side calls [`crate::Handle::check_peer`], [`crate::Handle::step_peer`] and
//! [`crate::Handle::receive_snapshot`].

mod hello;
mod incoming;
mod outgoing;

use bytes::Bytes;

pub use hello::{PeerHello, PeerRefused};
pub use incoming::{ReceiveError, SnapshotReceiver};
pub use outgoing::{OutgoingSnapshot, SNAPSHOT_CHUNK_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// They wait in the queue for the peer. They may still be lost, and raft then sends them again.
    Queued,
    /// Dropped, because the queue is full or the peer is known to be down. The caller reports that
    /// to raft, which pauses sending to this peer.
    Dropped,
}

/// Carries messages to the other members. The driver and the log thread call it.
///
/// If a connection breaks after `send` returned `Queued`, call
/// [`crate::Handle::report_unreachable`]. Otherwise raft waits until the next heartbeat for
/// acknowledgements that cannot come.
pub trait Transport: Send + Sync + 'static {
    /// Queues encoded raft messages for member `to`. Never blocks. One message stays below `max(1
    /// MiB, Config::max_entry_bytes)` plus a few hundred bytes, but all `messages` together may
    /// exceed the message limit of the transport, so split them by size. Keep their order, within a
    /// call and between calls: raft tolerates loss and reordering, but both cost time.
    fn send(&self, to: u64, messages: Vec<Bytes>) -> Sent;

    /// Starts to send a snapshot, separately from other messages. Never blocks: a task of the
    /// transport reads the chunks and calls [`OutgoingSnapshot::finish`]. Dropping the snapshot
    /// reports a failure.
    fn send_snapshot(&self, to: u64, snapshot: OutgoingSnapshot);
}
