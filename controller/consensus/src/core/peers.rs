//! Tracks the last contact with each other member and the snapshot transfers in progress. Times are
//! in ticks.

use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Peers {
    heard_at: BTreeMap<u64, u64>,
    /// By receiver: index of the snapshot, and the tick at which the transfer began.
    transfers: BTreeMap<u64, (u64, u64)>,
}

impl Peers {
    pub(super) fn record_contact(&mut self, id: u64, now: u64) {
        self.heard_at.insert(id, now);
    }

    /// Ticks since a message came from this member; `None` if there never was one.
    pub(super) fn silent_for(&self, id: u64, now: u64) -> Option<u64> {
        self.heard_at.get(&id).map(|at| now - at)
    }

    pub(super) fn forget(&mut self, id: u64) {
        self.heard_at.remove(&id);
        self.transfers.remove(&id);
    }

    pub(super) fn transfer_began(&mut self, to: u64, index: u64, now: u64) {
        self.transfers.insert(to, (index, now));
    }

    /// Returns false if no transfer to this member was in progress.
    pub(super) fn transfer_ended(&mut self, to: u64) -> bool {
        self.transfers.remove(&to).is_some()
    }

    /// Lowest index of all snapshots that are being sent. The entries above it must stay, or a
    /// receiver would need the next snapshot as soon as it has this one.
    pub(super) fn lowest_transfer(&self) -> Option<u64> {
        self.transfers.values().map(|(index, _)| *index).min()
    }

    /// The receivers whose transfer got no report in time.
    pub(super) fn overdue(&self, now: u64, ticks_max: u64) -> Vec<u64> {
        let overdue = self
            .transfers
            .iter()
            .filter(|(_, (_, began))| began + ticks_max <= now);
        overdue.map(|(to, _)| *to).collect()
    }
}
