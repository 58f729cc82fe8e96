//! Maps log positions (term and index) to waiting proposers.
//!
//! A proposal has exactly one position, because it is never forwarded or repeated. When its index
//! is applied, the same term means that the entry is ours, and another term that ours was
//! overwritten. The outcome is undecided only between a loss of leadership and that point. The next
//! leader usually decides it within a round trip, so the proposer waits a while before it gets
//! `UnknownOutcome`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ports::Ticket;

#[derive(Clone, Copy)]
struct Waiting {
    term: u64,
    ticket: Ticket,
    /// Tick at which the proposer gets `UnknownOutcome`. `None` while this member leads in the
    /// proposal's term.
    gives_up_at: Option<u64>,
}

#[derive(Default)]
pub(super) struct Proposals {
    /// Proposals that were not given to raft yet.
    pub(super) unsent: Vec<(Ticket, Bytes)>,
    placed: BTreeMap<u64, Waiting>,
    any_orphan: bool,
}

/// What an applied index means for the proposer that waits at it.
pub(super) enum Fate {
    Nobody,
    Applied(Ticket),
    Overwritten(Ticket),
}

impl Proposals {
    /// Records who waits for the entry at `index`. Returns the proposer that this displaces.
    pub(super) fn place(&mut self, index: u64, term: u64, ticket: Ticket) -> Option<Ticket> {
        let waiting = Waiting {
            term,
            ticket,
            gives_up_at: None,
        };
        // A proposal of an older term that waited at this index can no longer be committed.
        self.placed
            .insert(index, waiting)
            .map(|orphan| orphan.ticket)
    }

    /// Removes the proposer that waits at a committed index, and returns what became of its entry.
    pub(super) fn settle(&mut self, index: u64, term: u64) -> Fate {
        match self.placed.remove(&index) {
            None => Fate::Nobody,
            Some(waiting) if waiting.term == term => Fate::Applied(waiting.ticket),
            Some(waiting) => Fate::Overwritten(waiting.ticket),
        }
    }

    /// A snapshot replaced the log up to `index`, so it is not known here what was applied there.
    /// Returns the proposers who waited for it.
    pub(super) fn jump_to(&mut self, index: u64) -> Vec<Ticket> {
        let above = self.placed.split_off(&(index + 1));
        let below = std::mem::replace(&mut self.placed, above);
        below.into_values().map(|waiting| waiting.ticket).collect()
    }

    /// Leadership is lost: starts the timeout of every proposal in the log.
    pub(super) fn orphan(&mut self, gives_up_at: u64) {
        for waiting in self.placed.values_mut() {
            waiting.gives_up_at.get_or_insert(gives_up_at);
            self.any_orphan = true;
        }
    }

    /// Removes and returns the proposers whose timeout has passed.
    pub(super) fn expire(&mut self, now: u64) -> Vec<Ticket> {
        if !self.any_orphan {
            return Vec::new();
        }
        let has_expired = |waiting: &Waiting| waiting.gives_up_at.is_some_and(|at| at <= now);
        let expired = self
            .placed
            .values()
            .filter(|waiting| has_expired(waiting))
            .map(|waiting| waiting.ticket)
            .collect();
        self.placed.retain(|_, waiting| !has_expired(waiting));
        self.any_orphan = self
            .placed
            .values()
            .any(|waiting| waiting.gives_up_at.is_some());
        expired
    }
}
