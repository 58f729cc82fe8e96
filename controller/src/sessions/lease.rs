//! Tracks the leases that this leader has granted and when they have certainly expired. No I/O: the
//! caller supplies monotonic time.
//!
//! The agent counts a lease from the time it sent the heartbeat. The leader waits longer than that,
//! counted from its last grant or from becoming ready to lead, whichever is later. Two rules make
//! this wait sufficient:
//! - A grant requires confirmation that this member was still the leader *after* the heartbeat
//!   arrived (see `AgentSession`). So no lease of an older leader starts after a newer leader
//!   became ready.
//! - Once the leader decides to fence a host, it grants nothing to that host until the fence is
//!   committed or rejected, and never again for an older fence epoch.

use std::collections::BTreeMap;

use nube_types::NodeId;
use nube_types::limits::LEASE_WAIT_MS;

/// A lease for one host, sent in the heartbeat acknowledgment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The host's fence epoch at the time of the grant.
    pub fence_epoch: u64,
}

/// The leases of one controller. Reset at each term change: earlier grants have expired once
/// `LEASE_WAIT_MS` has passed.
#[derive(Debug, Clone, Default)]
pub struct Leases {
    /// The term in which this member leads, and since when.
    leading: Option<(u64, u64)>,
    granted_ms: BTreeMap<NodeId, u64>,
    fences: BTreeMap<NodeId, Fence>,
}

/// Fence epochs of one host.
#[derive(Debug, Clone, Default)]
struct Fence {
    /// The newest epoch known to be committed. A grant for an older one comes from a stale view.
    committed: u64,
    /// Decided, with the outcome still unknown.
    pending: Option<u64>,
}

impl Leases {
    /// Updates the leadership: `Some(term)` while this member is ready to lead.
    pub fn lead(&mut self, term: Option<u64>, now_ms: u64) {
        if self.leading.map(|(term, _)| term) == term {
            return;
        }
        *self = Self {
            leading: term.map(|term| (term, now_ms)),
            ..Self::default()
        };
    }

    /// Start of the current uninterrupted leadership.
    pub fn leading_since_ms(&self) -> Option<u64> {
        self.leading.map(|(_, since_ms)| since_ms)
    }

    /// Grants a lease to a host whose committed fence is `fence_epoch`. Call it after confirming
    /// leadership in `term`, with the state as of then, and before sending the acknowledgment.
    pub fn grant(
        &mut self,
        node: NodeId,
        term: u64,
        fence_epoch: u64,
        now_ms: u64,
    ) -> Option<Grant> {
        // The caller's term is stale.
        if self
            .leading
            .is_some_and(|(leading_term, _)| leading_term > term)
        {
            return None;
        }
        self.lead(Some(term), now_ms);
        if let Some(fence) = self.fences.get_mut(&node) {
            // A view from before a pending or committed fence must not lead to a grant.
            let needed = fence.pending.unwrap_or_default().max(fence.committed);
            if fence_epoch < needed {
                return None;
            }
            *fence = Fence {
                committed: fence_epoch,
                pending: None,
            };
        }
        self.granted_ms.insert(node, now_ms);
        Some(Grant { fence_epoch })
    }

    /// Whether all leases of this host have expired, including those of earlier leaders.
    pub fn is_over(&self, node: NodeId, now_ms: u64) -> bool {
        self.leading
            .is_some_and(|(term, _)| self.ungranted_ms(node, term, now_ms) >= LEASE_WAIT_MS)
    }

    /// Returns for how long no leader has granted this host a lease, or 0 unless this member leads in
    /// `term`.
    pub fn ungranted_ms(&self, node: NodeId, term: u64, now_ms: u64) -> u64 {
        let Some((_, ready_ms)) = self.leading.filter(|(leading, _)| *leading == term) else {
            return 0;
        };
        let granted_ms = self.granted_ms.get(&node).copied().unwrap_or_default();
        now_ms.saturating_sub(ready_ms.max(granted_ms))
    }

    /// Stops grants to the host and returns the new fence epoch. Returns `None` while a lease may
    /// still be valid.
    pub fn begin_fence(
        &mut self,
        node: NodeId,
        term: u64,
        fence_epoch: u64,
        now_ms: u64,
    ) -> Option<u64> {
        let leads = self.leading.is_some_and(|(leading, _)| leading == term);
        if !leads || !self.is_over(node, now_ms) {
            return None;
        }
        let next = fence_epoch + 1;
        self.fences.entry(node).or_default().pending = Some(next);
        Some(next)
    }

    /// Records the host's epoch after the fence from [`Leases::begin_fence`] was committed,
    /// rejected or never proposed. Do not call it if the outcome is unknown: the fence then stays
    /// pending for the rest of the term.
    pub fn fence_settled(&mut self, node: NodeId, fence_epoch: u64) {
        if let Some(fence) = self.fences.get_mut(&node) {
            fence.committed = fence.committed.max(fence_epoch);
            fence.pending = None;
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use nube_types::limits::{LEASE_DRIFT_PERCENT, LEASE_MS, LEASE_SLACK_MS};

    const NODE: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn leading(since_ms: u64) -> Leases {
        let mut leases = Leases::default();
        leases.lead(Some(3), since_ms);
        leases
    }

    #[test]
    fn a_wait_is_longer_than_a_lease_on_a_clock_that_drifts() {
        let lease_on_a_slow_clock = LEASE_MS + LEASE_MS * LEASE_DRIFT_PERCENT / 100;
        assert_eq!(LEASE_WAIT_MS, lease_on_a_slow_clock + LEASE_SLACK_MS);
    }

    #[test]
    fn a_new_leader_waits_for_the_leases_of_others() {
        let mut leases = leading(1_000);
        assert!(!leases.is_over(NODE, 1_000 + LEASE_WAIT_MS - 1));
        assert!(leases.is_over(NODE, 1_000 + LEASE_WAIT_MS));
        // Only a new term restarts the wait.
        leases.lead(Some(3), 5_000);
        assert_eq!(leases.leading_since_ms(), Some(1_000));
        leases.lead(Some(4), 5_000);
        assert!(!leases.is_over(NODE, 1_000 + LEASE_WAIT_MS));
        leases.lead(None, 6_000);
        assert!(!leases.is_over(NODE, u64::MAX));
    }

    #[test]
    fn the_wait_counts_from_the_last_grant_to_this_host() {
        let mut leases = leading(0);
        for now_ms in [10_000, 20_000] {
            let grant = leases.grant(NODE, 3, 7, now_ms);
            assert_eq!(grant, Some(Grant { fence_epoch: 7 }));
        }
        assert!(leases.is_over(OTHER, LEASE_WAIT_MS));
        assert!(!leases.is_over(NODE, 20_000 + LEASE_WAIT_MS - 1));
        assert!(leases.is_over(NODE, 20_000 + LEASE_WAIT_MS));
    }

    #[test]
    fn a_pending_fence_grants_nothing_until_it_is_committed_or_refused() {
        let mut leases = leading(0);
        assert_eq!(leases.begin_fence(NODE, 3, 0, LEASE_WAIT_MS - 1), None);
        assert_eq!(leases.begin_fence(NODE, 3, 0, LEASE_WAIT_MS), Some(1));
        let now_ms = LEASE_WAIT_MS + 1;
        assert_eq!(leases.grant(NODE, 3, 0, now_ms), None);
        assert!(leases.grant(OTHER, 3, 0, now_ms).is_some());
        assert!(leases.is_over(NODE, now_ms), "nothing was granted");
        assert!(leases.grant(NODE, 3, 1, now_ms).is_some(), "committed");
        assert_eq!(
            leases.begin_fence(NODE, 3, 1, now_ms + LEASE_WAIT_MS),
            Some(2)
        );
        assert_eq!(leases.grant(NODE, 3, 1, now_ms + LEASE_WAIT_MS), None);
        leases.fence_settled(NODE, 1);
        let refused = leases.grant(NODE, 3, 1, now_ms + LEASE_WAIT_MS);
        assert!(refused.is_some());
    }

    #[test]
    fn no_lease_is_granted_on_a_view_from_before_the_fence() {
        let mut leases = leading(0);
        assert_eq!(leases.begin_fence(NODE, 3, 4, LEASE_WAIT_MS), Some(5));
        leases.fence_settled(NODE, 5);
        assert_eq!(leases.grant(NODE, 3, 4, LEASE_WAIT_MS), None);
        assert!(leases.grant(NODE, 3, 5, LEASE_WAIT_MS).is_some());
        assert_eq!(leases.begin_fence(NODE, 3, 5, LEASE_WAIT_MS * 2), Some(6));
        leases.fence_settled(NODE, 5);
        assert_eq!(leases.grant(NODE, 3, 4, LEASE_WAIT_MS * 2), None);
    }

    #[test]
    fn a_lost_leadership_forgets_fences_and_begins_to_wait_again() {
        let mut leases = leading(0);
        assert_eq!(leases.begin_fence(NODE, 3, 0, LEASE_WAIT_MS), Some(1));
        assert!(leases.grant(NODE, 5, 0, LEASE_WAIT_MS).is_some());
        assert_eq!(leases.grant(NODE, 4, 0, LEASE_WAIT_MS), None);
        assert_eq!(leases.begin_fence(NODE, 5, 0, LEASE_WAIT_MS * 2 - 1), None);
        assert_eq!(leases.begin_fence(NODE, 3, 0, LEASE_WAIT_MS * 2), None);
        assert_eq!(leases.begin_fence(NODE, 5, 0, LEASE_WAIT_MS * 2), Some(1));
    }
}
