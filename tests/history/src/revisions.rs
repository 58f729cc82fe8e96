//! Compares revisions with real time. Every answer of the cloud contains the log index that it is
//! based on, so linearizability is mostly a comparison of numbers, which works for histories of any
//! length: an operation that starts after another one was answered must see at least the same
//! revision.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// An answer with a revision. If a mutation was sent several times, this covers the
/// time from its first attempt to its last answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observation {
    pub client: u64,
    pub called_at: u64,
    pub returned_at: u64,
    /// For a mutation its own log index, for a read the revision of the state that it
    /// saw.
    pub revision: u64,
    /// True for a mutation, which made this revision.
    pub wrote: bool,
}

/// Two answers that cannot come from the same log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RevisionError {
    /// A client saw an older revision after a newer one.
    #[error("a client's revision went back: {earlier:?}, then {later:?}")]
    WentBack {
        earlier: Observation,
        later: Observation,
    },
    /// An operation started after another one was answered, and saw an older revision.
    #[error("stale: {earlier:?} had ended before {later:?} began")]
    Stale {
        earlier: Observation,
        later: Observation,
    },
    /// A mutation started after an answer, but its log index is not higher than the revision in
    /// that answer.
    #[error("written into the past: {earlier:?} had ended before {later:?} began")]
    WrittenBehind {
        earlier: Observation,
        /// The mutation.
        later: Observation,
    },
    /// Two mutations got the same log index.
    #[error("one revision for two mutations: {first:?} and {second:?}")]
    Twice {
        first: Observation,
        second: Observation,
    },
}

/// Checks the answers of all clients, which may be in any order.
///
/// # Errors
/// The first contradicting pair, by the time of its later operation.
pub fn check(observations: &[Observation]) -> Result<(), RevisionError> {
    let mut writers: BTreeMap<u64, &Observation> = BTreeMap::new();
    for observation in observations.iter().filter(|observation| observation.wrote) {
        if let Some(first) = writers.insert(observation.revision, observation) {
            return Err(RevisionError::Twice {
                first: first.clone(),
                second: observation.clone(),
            });
        }
    }
    let mut by_call: Vec<&Observation> = observations.iter().collect();
    by_call.sort_by_key(|observation| observation.called_at);
    let mut by_return = by_call.clone();
    by_return.sort_by_key(|observation| observation.returned_at);
    let mut ended = by_return.iter().peekable();
    // The highest revision among all answers that came before the current operation started.
    let mut highest: Option<&Observation> = None;
    // A single client does one thing after the other, so for its own answers an equal
    // time counts as earlier.
    let mut clients: BTreeMap<u64, Own> = BTreeMap::new();
    for observation in &by_return {
        clients
            .entry(observation.client)
            .or_default()
            .ended
            .push(observation);
    }
    for later in by_call {
        while let Some(earlier) = ended.next_if(|ended| ended.returned_at < later.called_at) {
            highest = Some(higher(highest, earlier));
        }
        let own = clients.entry(later.client).or_default();
        own.until(later);
        if let Some(earlier) = own.highest.filter(|own| own.revision > later.revision) {
            return Err(RevisionError::WentBack {
                earlier: earlier.clone(),
                later: later.clone(),
            });
        }
        for earlier in [highest, own.highest].into_iter().flatten() {
            if earlier.revision > later.revision {
                return Err(RevisionError::Stale {
                    earlier: earlier.clone(),
                    later: later.clone(),
                });
            }
            if later.wrote && earlier.revision == later.revision {
                return Err(RevisionError::WrittenBehind {
                    earlier: earlier.clone(),
                    later: later.clone(),
                });
            }
        }
    }
    Ok(())
}

fn higher<'a>(held: Option<&'a Observation>, new: &'a Observation) -> &'a Observation {
    held.filter(|held| held.revision >= new.revision)
        .unwrap_or(new)
}

/// The answers of one client in order of time.
#[derive(Default)]
struct Own<'a> {
    ended: Vec<&'a Observation>,
    passed: usize,
    highest: Option<&'a Observation>,
}

impl<'a> Own<'a> {
    fn until(&mut self, later: &Observation) {
        while let Some(earlier) = self.ended.get(self.passed)
            && earlier.returned_at <= later.called_at
            && !std::ptr::eq(*earlier, later)
        {
            self.highest = Some(higher(self.highest, earlier));
            self.passed += 1;
        }
    }
}
