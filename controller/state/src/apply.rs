//! Applies a log entry to the state. All commands go through here.

use crate::billing::invoice;
use crate::cluster::{clock, event, hash_check};
use crate::command::{Command, Envelope, When};
use crate::compute::instance;
use crate::outcome::{Outcome, Refusal};
use crate::request;
use crate::state::State;
use crate::storage::kept;

/// Applies the entry at `index`. Deterministic, synchronous and free of I/O.
///
/// A refusal only advances the index and the time, and notes a gap in the time. A replay must skip
/// entries that were already applied.
///
/// # Panics
/// If `index` does not increase: continuing would make this replica diverge.
pub fn apply(state: &mut State, index: u64, envelope: &Envelope) -> Outcome {
    assert!(index > state.index, "entry {index} after {}", state.index);
    hash_check::note(state, index);
    let is_just_restored =
        state.cluster.and_then(|cluster| cluster.restored_at) == Some(state.index);
    state.index = index;
    clock::advance(state, envelope.at);
    if is_just_restored {
        clock::review_restore(state);
        instance::update::postpone_expiries(state);
        invoice::numbering::review_restore(state);
        crate::identity::child::end::review_restore(state);
        crate::identity::class::review_restore(state);
        crate::storage::volume::host::review_restore(state);
    }
    if let Some(request) = &envelope.request
        && let Some(earlier_outcome) = request::recall(state, request)
    {
        return earlier_outcome;
    }
    let command = &envelope.command;
    if state.cluster.is_none() && !matches!(command, Command::InitCluster(_)) {
        return Outcome::Refused(Refusal::Initialisation("not initialised yet".to_owned()));
    }
    // Only what a client requested is audited.
    let audited = match command {
        Command::Labeled(labeled) => &labeled.command,
        command => command,
    };
    let note = |state: &State, when| envelope.request.and_then(|_| audited.note(state, when));
    let before = note(state, When::Before);
    let outcome = match command.run(state) {
        Ok(outcome) => outcome,
        Err(refusal) => return Outcome::Refused(refusal),
    };
    kept::settle(state);
    let mutation = before.or_else(|| note(state, When::After));
    event::record(state, envelope, mutation);
    if let Some(request) = envelope.request {
        request::remember(state, request, outcome.clone());
    }
    outcome
}

/// Runs a command on a copy of the state, and returns its refusal, if any.
pub fn preview(state: &State, command: &Command) -> Result<(), Refusal> {
    previewed(state, command).map(drop)
}

/// Returns the copy of the state that [`preview`] discards.
pub fn previewed(state: &State, command: &Command) -> Result<State, Refusal> {
    previewed_with_outcome(state, command).map(|(after, _)| after)
}

/// Like [`previewed`], and also returns what the command would report.
pub fn previewed_with_outcome(
    state: &State,
    command: &Command,
) -> Result<(State, Outcome), Refusal> {
    let mut after = state.clone();
    let outcome = command.run(&mut after)?;
    Ok((after, outcome))
}
