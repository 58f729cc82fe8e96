//! What the log stores with each command.

use minicbor::{Decode, Encode};
use nube_types::{ProjectId, RequestId, TimestampMs};

use super::Command;

/// A log entry carries its time and its caller, so that every replica applies the same values.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Envelope {
    /// `None` for the control plane's own commands, which are idempotent.
    #[n(0)]
    pub request: Option<Request>,
    /// The proposing leader's clock. `apply` never lets time go backwards.
    #[n(1)]
    pub at: TimestampMs,
    /// The caller, such as `operator/admin`, for the audit log.
    #[n(2)]
    pub actor: String,
    #[n(3)]
    pub command: Command,
    /// Address that the request came from.
    #[n(4)]
    pub source: Option<String>,
}

/// Identifies a client's mutation, so that a retry takes effect only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Request {
    /// Request ids are scoped to a project.
    #[n(0)]
    pub project: ProjectId,
    /// Chosen by the client.
    #[n(1)]
    pub id: RequestId,
    /// Hash of the method and parameters. Reusing an id with other parameters is refused.
    #[cbor(n(2), with = "minicbor::bytes")]
    pub parameters: [u8; 16],
}
