//! Decides what the host's lease allows leased guests to do. A lease counts only if its fence epoch
//! matches that of the leader's list.

use crate::reconciler::lease::Held;
use crate::reconciler::plan::LeasePermit;

#[derive(Debug, Default)]
pub struct Terms {
    /// Of the leader's list, once it has come.
    fence_epoch: Option<u64>,
    lease: Option<Held>,
    /// When leased guests are killed, by the agent and by their fencers.
    deadline_ms: u64,
    /// The last deadline that the fencers got. A fence does not cut it short, because the leader
    /// waits for a guest's extension whether or not it has fenced the host.
    extended_from_ms: u64,
}

impl Terms {
    /// Starts from the deadline that a previous agent process gave the fencers.
    pub fn with_deadline(deadline_ms: u64) -> Self {
        Self {
            deadline_ms,
            extended_from_ms: deadline_ms,
            ..Self::default()
        }
    }

    /// Notes the fence epoch of a list that has arrived from the leader.
    pub fn listed(&mut self, fence_epoch: u64) {
        self.fence_epoch = Some(fence_epoch);
        if self
            .lease
            .is_some_and(|held| held.fence_epoch != fence_epoch)
        {
            // The node was fenced between the lease and this list, so its guests may be running
            // elsewhere by now.
            self.deadline_ms = 0;
        }
    }

    pub fn granted(&mut self, held: Held) {
        self.lease = Some(held);
    }

    /// Returns a later deadline if the lease gives one. A lease with a different fence epoch than
    /// the list extends nothing.
    pub fn prolong(&mut self) -> Option<u64> {
        let fits = |held: &Held| Some(held.fence_epoch) == self.fence_epoch;
        let deadline_ms = self.lease.filter(fits)?.stop_at_ms();
        if deadline_ms <= self.deadline_ms {
            return None;
        }
        self.deadline_ms = deadline_ms;
        self.extended_from_ms = deadline_ms;
        Some(deadline_ms)
    }

    /// A start needs a valid lease. To keep running, the fencers' deadline is enough.
    pub fn permit(&self, now_ms: u64, extension_ms: u64) -> LeasePermit {
        let may_run = |held: Held| {
            self.fence_epoch
                .is_some_and(|fence_epoch| held.may_run(fence_epoch, now_ms))
        };
        if self.lease.is_some_and(may_run) {
            LeasePermit::Start
        } else if self.is_over(now_ms, extension_ms) {
            LeasePermit::Stop
        } else {
            LeasePermit::RunOn
        }
    }

    /// Returns whether the leased guests with this extension must have ended.
    pub fn is_over(&self, now_ms: u64, extension_ms: u64) -> bool {
        now_ms >= self.ends_at_ms(extension_ms)
    }

    /// Returns when the leased guests with this extension must have ended.
    pub fn ends_at_ms(&self, extension_ms: u64) -> u64 {
        match extension_ms == 0 || self.extended_from_ms == 0 {
            true => self.deadline_ms,
            false => self.extended_from_ms.saturating_add(extension_ms),
        }
    }
}
