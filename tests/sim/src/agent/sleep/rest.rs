//! The sleep of a VM that releases its room. Mirrors the agent's `sleep::status`,
//! `driver::local::sleep::wake` and `driver::local::sleep::luggage`.

use nube_agent::sleep::Journal;
use nube_types::InstanceId;

use super::Sleepers;
use crate::world::World;

/// A reason to wake. The variants are ordered from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Work,
    /// Traffic, or its owner's request.
    Use,
    Shutdown,
}

impl Sleepers {
    /// Returns whether the VM sleeps, and has released its room or is about to.
    pub(in crate::agent) fn rests(&self, id: InstanceId) -> bool {
        self.journals.get(&id).is_some_and(|journal| {
            journal.last.is_asleep && (journal.orders.releases || journal.lacks_room())
        })
    }

    /// Returns whether the VM sleeps and lacks room. It then has no process until a grant.
    pub fn sleeps_without_room(&self, id: InstanceId) -> bool {
        self.journals
            .get(&id)
            .is_some_and(|journal| journal.last.is_asleep && journal.lacks_room())
    }

    pub(super) fn wake_later(&mut self, id: InstanceId, cause: Cause) {
        let strongest = self.wake_causes.entry(id).or_insert(cause);
        *strongest = cause.max(*strongest);
    }

    fn should_wake(&self, id: InstanceId) -> Option<Cause> {
        let journal = self.journals.get(&id)?;
        let requested = (journal.request() == Some(false)).then_some(Cause::Use);
        requested
            .max(self.wake_causes.get(&id).copied())
            .filter(|cause| journal.orders.runs || *cause == Cause::Shutdown)
    }

    /// Updates the journal of a VM that stays asleep: it asks for room or releases it. Returns the
    /// mark of a change.
    fn settle(&mut self, id: InstanceId) -> Option<&'static str> {
        let journal = self.journals.get_mut(&id)?;
        if journal.request() == Some(true) {
            if journal.last.wants_room && self.wake_causes.get(&id) != Some(&Cause::Shutdown) {
                self.wake_causes.remove(&id);
            }
            journal.answer(true, self.now_ms, |_| {});
            self.has_unreported_change = true;
        }
        let cause = self.should_wake(id);
        let journal = self.journals.get_mut(&id)?;
        let mark = match cause {
            Some(cause) => journal
                .ask_for_room(self.now_ms, cause == Cause::Work)
                .then_some("a sleeping VM asked for room"),
            None => journal
                .release_room(self.now_ms)
                .then_some("a sleeping VM released its room"),
        };
        self.has_unreported_change |= mark.is_some();
        mark
    }

    /// Returns the journal that a VM takes to another host, or `None` if the VM could wake here.
    pub(in crate::agent) fn pack(&self, id: InstanceId) -> Option<Journal> {
        let journal = self.journals.get(&id);
        journal.filter(|_| self.sleeps_without_room(id)).cloned()
    }

    pub(in crate::agent) fn unpack(&mut self, id: InstanceId, journal: Journal) {
        self.journals.insert(id, journal);
    }

    pub(in crate::agent) fn finish_arrival(&mut self, id: InstanceId) {
        if let Some(journal) = self.journals.get_mut(&id) {
            journal.resume(self.now_ms);
            self.has_unreported_change = true;
        }
    }
}

impl World {
    /// Wakes a resting VM if it has both a cause and room. `is_needed` simulates traffic for it, or
    /// work that its host has to do on it.
    pub(super) fn rest(
        &mut self,
        agent: usize,
        id: InstanceId,
        is_needed: bool,
    ) -> Option<&'static str> {
        let is_for_work = is_needed && self.chance(200);
        let host = &mut self.agents[agent].host;
        host.guests.get(&id).filter(|guest| !guest.is_incoming)?;
        let sleepers = &mut host.sleepers;
        if is_for_work {
            sleepers.wake_later(id, Cause::Work);
        } else if is_needed && sleepers.journals.get(&id)?.heeds_traffic(sleepers.now_ms) {
            sleepers.wake_later(id, Cause::Use);
        }
        let cause = sleepers.should_wake(id);
        let Some(cause) = cause.filter(|_| !sleepers.sleeps_without_room(id)) else {
            return sleepers.settle(id);
        };
        sleepers.journal_awake(id, cause == Cause::Work);
        self.extend_lineages(agent, &self.agents[agent].host.disks_of(id));
        self.check_guest("C16", agent, id);
        self.check_writers(agent, id);
        if cause == Cause::Shutdown {
            self.button(agent, id);
        }
        Some("a VM woke with its room")
    }
}
