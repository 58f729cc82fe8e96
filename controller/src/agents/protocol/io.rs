//! The inputs and outputs of an agent's session.

use nube_proto::agent::v1::AgentMessage;
use nube_proto::agent::v1::controller_message::Message as Down;
use nube_state::{Command, Outcome};
use tonic::Status;

use crate::sessions::lease::Leases;

/// The result of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposed {
    /// Committed and applied locally. The outcome may be a refusal.
    Applied(Outcome),
    /// The result is unknown. The command may still take effect.
    Lost,
}

pub enum Input<'a> {
    /// The state, term or leadership may have changed. Also the first input.
    LeaderView,
    Up(Box<AgentMessage>),
    Proposed(Proposed),
    /// The confirmation in flight has finished.
    Confirmed {
        /// A ReadIndex that started after the request succeeded, and the view has reached its
        /// index.
        confirmed: bool,
        leases: &'a mut Leases,
        /// By the controller's monotonic clock.
        now_ms: u64,
    },
}

/// An action for the caller. Perform them in order.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most outputs are messages")]
pub enum Output {
    Down(Down),
    /// The agent is alive.
    Heard {
        /// This agent epoch is registered. A new agent does not prove that earlier guests still
        /// run: the host may have restarted.
        is_known: bool,
    },
    /// Start this proposal and respond with [`Input::Proposed`].
    Propose(Box<Command>),
    /// Start a ReadIndex and respond with [`Input::Confirmed`].
    Confirm,
    /// Close the session.
    End(Status),
}
