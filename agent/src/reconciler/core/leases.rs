//! Applies the host's lease and the timers to the instances.

use super::slot::Slot;
use super::{Core, Output};
use crate::reconciler::plan::LeasePermit;

impl Core {
    /// Plans again for the instances whose timer is due, and for those that an expired lease
    /// affects.
    pub(super) fn wake(&mut self) {
        let now_ms = self.now_ms;
        let index = self.slots.index();
        let due = index.wakes.iter().take_while(|(at_ms, _)| *at_ms <= now_ms);
        let expired = index
            .fenceable
            .iter()
            .take_while(|(extension_ms, _)| self.terms.is_over(now_ms, *extension_ms));
        let ids = due.chain(expired).map(|(_, id)| *id).collect();
        self.settle_all(ids);
    }

    /// Plans again for the leased instances, unless they could start before and still can.
    pub(super) fn follow_lease(&mut self, before: LeasePermit) {
        let after = self.terms.permit(self.now_ms, 0);
        if before != LeasePermit::Start || after != LeasePermit::Start {
            let leased = self.slots.index().leased.clone();
            self.settle_all(leased);
        }
    }

    /// Extends the fencers' deadline to match the lease, if any guest is leased.
    pub(super) fn prolong(&mut self) {
        let is_expected = self.expected().any(|spec| spec.leased);
        if (is_expected || !self.slots.index().leased.is_empty())
            && let Some(deadline_ms) = self.terms.prolong()
        {
            self.outputs.push(Output::Prolong { deadline_ms });
        }
    }

    /// What an instance may do now.
    pub(super) fn permit(&self, slot: &Slot) -> LeasePermit {
        match slot.leased {
            true => self.terms.permit(self.now_ms, slot.lease_extension_ms),
            false => LeasePermit::Start,
        }
    }
}
