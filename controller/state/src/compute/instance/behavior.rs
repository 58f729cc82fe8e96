//! What an instance's metadata service allows, and what its guest's power-off does.

use minicbor::{Decode, Encode};
use nube_types::TimestampMs;

/// A field that is `None` means the default in a record, and no change in a command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Behavior {
    #[n(0)]
    pub metadata_without_token: Option<bool>,
    #[n(1)]
    pub metadata_hop_limit: Option<u8>,
    #[n(2)]
    pub delete_on_shutdown: Option<bool>,
}

impl Behavior {
    /// Applies these changes to `old`. Returns `None` if only defaults result, which is how earlier
    /// releases store them.
    pub fn over(self, old: Option<Self>) -> Option<Self> {
        let old = old.unwrap_or_default();
        let new = Self {
            metadata_without_token: self
                .metadata_without_token
                .or(old.metadata_without_token)
                .filter(|is_allowed| *is_allowed),
            metadata_hop_limit: self
                .metadata_hop_limit
                .or(old.metadata_hop_limit)
                .filter(|hops| *hops > 1),
            delete_on_shutdown: self
                .delete_on_shutdown
                .or(old.delete_on_shutdown)
                .filter(|deletes| *deletes),
        };
        (new != Self::default()).then_some(new)
    }

    /// Describes each change for the audit log.
    pub(super) fn changes(self) -> impl Iterator<Item = String> {
        let changes = [
            self.metadata_without_token
                .map(|is_allowed| format!("metadata_without_token={is_allowed}")),
            self.metadata_hop_limit
                .map(|hops| format!("metadata_hop_limit={hops}")),
            self.delete_on_shutdown
                .map(|deletes| format!("delete_on_shutdown={deletes}")),
        ];
        changes.into_iter().flatten()
    }
}

impl super::Instance {
    /// Cancels the deletion that a power-off has scheduled, as the owner uses the instance again.
    pub(crate) fn keep_after_shutdown(&mut self, now: TimestampMs) {
        let deletes_on_shutdown = self
            .behavior
            .is_some_and(|behavior| behavior.delete_on_shutdown == Some(true));
        if deletes_on_shutdown && self.reason == nube_types::text::POWERED_OFF {
            self.expires_at.take_if(|at| *at <= now);
        }
    }
}
