//! Linearizability: is there an order of all operations that explains every answer, if each
//! operation takes effect at some point between its call and its answer?
//!
//! The method is that of Wing and Gong, as improved by Lowe. The history is split by key and read
//! in order of time. A configuration is a state, together with the pending operations that have
//! taken effect in it. When an answer comes, only the configurations remain in which that operation
//! has taken effect. The width of the search depends on how many operations are pending at once,
//! and not on the length of the history. If no configuration remains, the answer ends the shortest
//! part of the history that cannot be explained. `search.rs` does this, and `shrink.rs` then
//! removes every operation that is not needed to see the error.

mod bits;
mod search;
mod shrink;

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use crate::event::Event;

/// The sequential specification of an object.
pub trait Model {
    /// Identifies an object. Histories of different keys are checked separately.
    type Key: Ord + Clone + Debug;
    type Op: Clone + PartialEq + Debug;
    type Outcome: Clone + PartialEq + Debug;
    type State: Clone + Ord + Debug;

    fn key(&self, op: &Self::Op) -> Self::Key;

    /// The state before the first operation.
    fn start(&self, key: &Self::Key) -> Self::State;

    /// The state after `op` gave the answer `outcome` in `state`, or `None` if it cannot give that
    /// answer there. If `outcome` is `None`, the answer was lost, and the result is the state that
    /// the operation leads to from here.
    fn step(
        &self,
        state: &Self::State,
        op: &Self::Op,
        outcome: Option<&Self::Outcome>,
    ) -> Option<Self::State>;

    /// Whether the operation can change a state. False for an operation that only
    /// reads.
    fn changes(&self, op: &Self::Op, outcome: Option<&Self::Outcome>) -> bool;

    /// Whether the operation `witness`, with the given answer, may prove that `op` happened.
    /// Changes without an answer and without such a witness are left out, which makes histories
    /// with many lost answers cheap to check. Returning `true` is always safe. Returning `false`
    /// for all operations asserts: if an order with `op` explains all answers, the same order
    /// without `op` explains them too.
    fn witnesses(&self, witness: &Self::Op, answer: Option<&Self::Outcome>, op: &Self::Op) -> bool;
}

pub type Events<M> = [Event<<M as Model>::Op, <M as Model>::Outcome>];

/// The operations on one key, in the order of their calls.
type History<'a, M> = Vec<&'a Event<<M as Model>::Op, <M as Model>::Outcome>>;

/// No order of the operations explains these answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub key: String,
    /// The time of the answer that cannot be explained.
    pub at: u64,
    /// How many operations on this key had been called by then.
    pub prefix_len: usize,
    /// Some of these operations that are enough to show the error, one per line, in the
    /// order of their calls. The last line has the impossible answer.
    pub operations: Vec<String>,
    /// The states that the object could have before that answer, according to the other
    /// lines.
    pub states: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "not linearizable: key {}: no order of its first {} operations explains the answer at {}; these are enough to see it:",
            self.key, self.prefix_len, self.at
        )?;
        for line in &self.operations {
            writeln!(f, "  {line}")?;
        }
        write!(
            f,
            "  possible before the last answer: {}",
            self.states.join(" or ")
        )
    }
}

impl std::error::Error for Violation {}

/// Checks a history. If several keys have errors, the one with the earliest impossible
/// answer is reported.
///
/// # Errors
/// The shortest part of a key's history that cannot be explained, without unnecessary
/// operations.
pub fn check<M: Model>(model: &M, events: &Events<M>) -> Result<(), Violation> {
    let mut keys: BTreeMap<M::Key, History<'_, M>> = BTreeMap::new();
    for event in events {
        keys.entry(model.key(&event.op)).or_default().push(event);
    }
    let mut worst: Option<(search::Dead<M>, M::Key, History<'_, M>)> = None;
    for (key, mut history) in keys {
        history.sort_by_key(|event| event.called_at);
        if let Err(dead) = search::run(model, &key, &history)
            && worst.as_ref().is_none_or(|(first, ..)| dead.at < first.at)
        {
            worst = Some((dead, key, history));
        }
    }
    match worst {
        None => Ok(()),
        Some((dead, key, history)) => Err(shrink::violation(model, &key, &history, dead)),
    }
}
