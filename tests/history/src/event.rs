//! One operation of a client.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event<Op, Outcome> {
    /// Used only in reports.
    pub client: u64,
    pub op: Op,
    /// When the client sent its first attempt.
    pub called_at: u64,
    /// When the answer arrived, and its outcome. `None` if there was no answer, or one that leaves
    /// open whether the operation happened. Such an operation may take effect at any later time, or
    /// never. Do not record operations that certainly had no effect, such as those refused before
    /// they were proposed.
    pub returned: Option<(u64, Outcome)>,
}

impl<Op, Outcome> Event<Op, Outcome> {
    pub fn done(client: u64, op: Op, called_at: u64, returned_at: u64, outcome: Outcome) -> Self {
        Self {
            client,
            op,
            called_at,
            returned: Some((returned_at, outcome)),
        }
    }

    /// An operation with an unknown outcome.
    pub fn unknown(client: u64, op: Op, called_at: u64) -> Self {
        Self {
            client,
            op,
            called_at,
            returned: None,
        }
    }

    pub fn outcome(&self) -> Option<&Outcome> {
        self.returned.as_ref().map(|(_, outcome)| outcome)
    }
}
