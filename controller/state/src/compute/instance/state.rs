//! The states that an instance should be in, and is in.

use minicbor::{Decode, Encode};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum DesiredState {
    #[n(0)]
    Running,
    /// The disk and address are kept.
    #[n(1)]
    Stopped,
    /// Final: it never changes to another desired state.
    #[n(2)]
    Deleted,
}

/// The observed state, as committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum InstanceState {
    /// Placed, but the host has not started on it. Ends by a report or the deadline.
    #[n(0)]
    Pending,
    /// The host is preparing and booting it. Ends by a report or the deadline.
    #[n(1)]
    Starting,
    /// Billed, unless it is paused. For the time before and after, see `overrun.rs`.
    #[n(2)]
    Running,
    /// Shutting down. Ends by a report or the deadline.
    #[n(3)]
    Stopping,
    #[n(4)]
    Stopped,
    /// The host is cleaning up. Ends by a report, an unreachable host or the deadline.
    #[n(5)]
    Deleting,
    /// Deleted from the owner's point of view. The host may still owe the cleanup.
    #[n(6)]
    Deleted,
    /// It could not start, or it crashed.
    #[n(7)]
    Failed,
}

impl InstanceState {
    /// Returns whether the state waits for the agent, and so has a deadline.
    pub fn is_transitional(self) -> bool {
        matches!(
            self,
            Self::Pending | Self::Starting | Self::Stopping | Self::Deleting
        )
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Deleting => "deleting",
            Self::Deleted => "deleted",
            Self::Failed => "failed",
        }
    }
}

/// Progress of a starting instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum InstanceStage {
    /// Not started, or not applicable.
    #[n(0)]
    None,
    /// The image is fetched and checked.
    #[n(1)]
    Image,
    /// The disk, seed and port are being created.
    #[n(2)]
    Prepare,
    /// The instance's process is starting.
    #[n(3)]
    Boot,
    #[n(4)]
    Running,
    /// Running after a resume from the image's boot snapshot.
    #[n(5)]
    Continued,
    /// QEMU has paused it because the host's disk is full. It is not billed meanwhile.
    #[n(6)]
    Paused,
}
