//! The trait of the state machine that this crate replicates. The controller implements it with
//! `nube-state`.

/// A replicated state machine. The driver owns it and makes all calls from one thread.
pub trait StateMachine: Send + 'static {
    type Reply: Send + 'static;

    /// Applies one committed entry. Calls come in the order of the index, and never twice for one
    /// index of the same state. Some indexes are left out, because raft has entries of its own (the
    /// empty one of a new leader, changes of membership).
    ///
    /// It must be deterministic (invariant A4). It must neither fail nor panic, whatever bytes a
    /// client sends: a panic here would crash one member after the other.
    fn apply(&mut self, index: u64, term: u64, data: &[u8]) -> Self::Reply;

    /// Called once after each batch of entries, to publish views and wake watchers. `index` may be
    /// higher than that of the last `apply`, because raft's own entries count too. It never goes
    /// back.
    fn applied(&mut self, index: u64);

    /// Takes a consistent view of the state, which must be cheap. The returned closure runs on
    /// another thread and encodes the view. Equal states must give equal bytes (invariant A5).
    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send>;

    /// Replaces the whole state. `index` is the position of the snapshot in the log. The last
    /// applied entry in it may be lower, because raft's own entries count too.
    ///
    /// The bytes come from `snapshot` and were checked against their hash. So an error means that
    /// this version cannot read them, and the member stops with it.
    fn restore(&mut self, index: u64, body: &[u8]) -> Result<(), String>;

    /// Index of the last entry in the recovered state; 0 if the state is empty. The driver replays
    /// the log after it, and restores its newest snapshot first if that one is newer. It must never
    /// be higher than what `apply` or `restore` were given.
    fn applied_index(&self) -> u64;
}
