//! The log as raft reads it: all entries above the last compaction, in memory.
//!
//! This is raft's `Storage` over plain vectors. It touches no files; `Input::Persisted` tells raft
//! what is durable. Only `core` uses it.
//!
//! Everything that raft may ask for is in memory, and compaction bounds it (`snapshot_every_*`,
//! `keep_entries`). So raft never sees a read error, which it would answer with a panic.

use std::cell::Cell;
use std::collections::VecDeque;

use raft::eraftpb::{Entry, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

use crate::entry::{HardState, LogEntry, SnapshotMeta};
use crate::storage::Recovered;

pub(super) struct LogView {
    /// The entries after `before`, without a gap.
    entries: VecDeque<Entry>,
    /// Index and term of the entry right before the first one.
    before: (u64, u64),
    /// The newest snapshot of this member's state, at or above `before`. A follower that lacks
    /// compacted entries gets it.
    snapshot: SnapshotMeta,
    hard_state: HardState,
    bytes: u64,
    /// Set when raft asked for a snapshot and the newest one was unsuitable.
    newer_wanted: Cell<bool>,
}

impl LogView {
    pub(super) fn new(recovered: Recovered) -> Self {
        let mut entries: VecDeque<LogEntry> = recovered.entries.into();
        let snapshot = recovered.snapshot;
        let before = match entries.front().map(|first| first.index) {
            // If the log is empty or starts right after the snapshot, the snapshot gives the
            // preceding index and term.
            None => (snapshot.index, snapshot.term),
            Some(first) if first == snapshot.index + 1 => (snapshot.index, snapshot.term),
            Some(1) => (0, 0),
            // The term of the entry before the first one is gone, so the first one becomes
            // `before`.
            Some(_) => entries
                .pop_front()
                .map_or((0, 0), |first| (first.index, first.term)),
        };
        let bytes = entries.iter().map(|entry| entry.data.len() as u64).sum();
        Self {
            entries: entries.into_iter().map(LogEntry::into_raft).collect(),
            before,
            snapshot,
            hard_state: recovered.hard_state,
            bytes,
            newer_wanted: Cell::new(false),
        }
    }

    pub(super) fn first(&self) -> u64 {
        self.before.0 + 1
    }

    pub(super) fn last(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn snapshot_meta(&self) -> &SnapshotMeta {
        &self.snapshot
    }

    /// Whether raft asked for a newer snapshot since the last call. If it still needs one, it asks
    /// again.
    pub(super) fn take_newer_wanted(&self) -> bool {
        self.newer_wanted.take()
    }

    pub(super) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Appends entries. If the first one is inside the log, the log is truncated there.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(
            first.index > self.before.0 && first.index <= self.last() + 1,
            "append at {} to a log of {}..={}",
            first.index,
            self.first(),
            self.last()
        );
        let keep = (first.index - self.first()) as usize;
        for removed in self.entries.drain(keep..) {
            self.bytes -= removed.data.len() as u64;
        }
        self.bytes += entries
            .iter()
            .map(|entry| entry.data.len() as u64)
            .sum::<u64>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Replaces the whole log by a received snapshot.
    pub(super) fn install(&mut self, meta: &SnapshotMeta) {
        self.entries.clear();
        self.bytes = 0;
        self.before = (meta.index, meta.term);
        self.snapshot = meta.clone();
    }

    /// Records a newer snapshot of this member's state and drops the entries up to `to`, which must
    /// not lie above it.
    pub(super) fn compact(&mut self, meta: &SnapshotMeta, to: u64) {
        assert!(
            to <= meta.index && meta.index <= self.last(),
            "compaction above the snapshot"
        );
        self.snapshot = meta.clone();
        while self.entries.front().is_some_and(|entry| entry.index <= to) {
            if let Some(removed) = self.entries.pop_front() {
                self.bytes -= removed.data.len() as u64;
                self.before = (removed.index, removed.term);
            }
        }
    }
}

impl Storage for LogView {
    fn initial_state(&self) -> Result<RaftState> {
        let conf_state = self.snapshot.membership.to_raft();
        Ok(RaftState::new(self.hard_state.to_raft(), conf_state))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low < self.first() {
            return Err(Error::Store(StorageError::Compacted));
        }
        assert!(
            high <= self.last() + 1,
            "raft asks for entries below its last index only"
        );
        let limit = max_size.into().unwrap_or(u64::MAX);
        let range = (low - self.first()) as usize..(high - self.first()) as usize;
        let mut bytes = 0_u64;
        let mut entries = Vec::new();
        for entry in self.entries.range(range) {
            // The 24 bytes allow for the entry's other fields, such as its index and term.
            bytes = bytes.saturating_add(entry.data.len() as u64 + 24);
            // The first entry is always taken, or an entry above the limit would never be
            // replicated.
            if bytes > limit && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.before.0 {
            return Ok(self.before.1);
        }
        if index < self.before.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        match self.entries.get((index - self.first()) as usize) {
            Some(entry) => Ok(entry.term),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        // A member ignores a snapshot whose membership does not contain it. A new learner is
        // missing in all snapshots from before it was added.
        let suits_receiver = self.snapshot.index > 0 && self.snapshot.membership.contains(to);
        if !suits_receiver || self.snapshot.index < request_index {
            self.newer_wanted.set(true);
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        // The message names the snapshot by index and term; its body is sent separately.
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(self.snapshot.to_raft());
        Ok(snapshot)
    }
}
