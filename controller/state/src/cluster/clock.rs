//! Holds back what a wrong clock would make irreversible. Cluster time follows the controllers'
//! clocks after an outage, and a long outage looks the same as clocks that are far ahead. Until the
//! new time is confirmed, no month closes, no spending limit acts and no instance expires.
//!
//! A restore holds deletions back too, because it may have lost the change that postponed them.

use nube_types::TimestampMs;

use crate::billing::books;
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;

/// A longer gap needs a confirmation. A smaller value holds billing after a weekend without NTP,
/// and a larger one lets a wrong clock use up more credit.
pub const GAP_MS_MAX: u64 = 24 * 3_600_000;
/// After a restore, owners have this long to postpone a deletion again.
pub(crate) const RESTORE_GRACE_MS: u64 = 24 * 3_600_000;

/// Returns the time before the earliest gap that is not confirmed.
pub fn unconfirmed_since(state: &State) -> Option<TimestampMs> {
    books::current(state).unconfirmed_since
}

/// Begins the grace time of a restore.
pub(crate) fn review_restore(state: &mut State) {
    if version::current(state) >= version::V4
        && let Some(cluster) = &mut state.cluster
    {
        cluster.resumed_at = Some(state.time);
    }
}

/// Returns when a deletion that is due at this time may happen, given the grace time of a restore.
pub(crate) fn after_restore_grace(state: &State, due_at: TimestampMs) -> TimestampMs {
    let resumed_at = state.cluster.and_then(|cluster| cluster.resumed_at);
    resumed_at.map_or(due_at, |at| {
        due_at.max(TimestampMs(at.0.saturating_add(RESTORE_GRACE_MS)))
    })
}

/// Returns whether the grace time of a restore runs, and covers what was created at this time.
pub fn is_in_restore_grace(state: &State, created_at: TimestampMs) -> bool {
    let resumed_at = state.cluster.and_then(|cluster| cluster.resumed_at);
    resumed_at.is_some_and(|at| created_at < at && state.time.since_ms(at) < RESTORE_GRACE_MS)
}

/// Moves cluster time to an entry's timestamp.
pub(crate) fn advance(state: &mut State, to: TimestampMs) {
    let before = state.time;
    state.time = before.max(to);
    if to.since_ms(before) > GAP_MS_MAX
        && version::current(state) >= version::V2
        && unconfirmed_since(state).is_none()
    {
        books::update(state, |books| books.unconfirmed_since = Some(before));
    }
}

#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn confirm(state: &mut State) -> Result<Outcome, Refusal> {
    if unconfirmed_since(state).is_some() {
        books::update(state, |books| books.unconfirmed_since = None);
    }
    Ok(Outcome::Done)
}

pub(crate) fn note_confirm(_: &State) -> Note {
    Note::new("cluster.confirm_clock", Kind::Member, "", "")
}
