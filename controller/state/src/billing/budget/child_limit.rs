//! The spending limit that a parent sets for a child. It acts like a budget's hard limit.

use nube_billing::UtcMonth;
use nube_types::{Nanos, ProjectId};

use crate::State;
use crate::billing::books;
use crate::identity::child::{self, Child};
use crate::site::webhook::Notice;
use crate::table::Record;

/// Returns what counts towards the limit in this month, which must not be invoiced yet.
pub fn used(state: &State, child: &Child, month: UtcMonth) -> Nanos {
    let spent = |month| super::spent(state, child.project, month);
    if child.limits.is_monthly {
        return spent(month);
    }
    let uninvoiced = books::first_uninvoiced(state, child.project).through(month);
    child.invoiced.saturating_add(uninvoiced.map(spent).sum())
}

/// Returns whether the limit has acted, in this month or for good.
pub(super) fn has_acted(child: &Child, month: UtcMonth) -> bool {
    let reached_in = child.limit_reached_in;
    reached_in.is_some_and(|reached_in| !child.limits.is_monthly || reached_in >= month)
}

/// Returns a notice for each open month in which the limit is reached and has not acted.
pub(super) fn newly_reached(state: &State, child: &Child) -> Vec<Notice> {
    let Some(limit) = child.limits.spending else {
        return Vec::new();
    };
    let first = books::first_open(state).max(child.limit_set_in);
    let months = first.through(UtcMonth::containing(state.time));
    months
        .filter(|month| !has_acted(child, *month) && used(state, child, *month) >= limit)
        .map(|month| Notice::ChildLimit { month, limit })
        .collect()
}

/// Applies a changed limit. What the old one has waived this month is charged if the new one covers
/// it, because a parent could otherwise compute for free by raising a limit in small steps.
pub(crate) fn restart(state: &mut State, project: ProjectId) {
    let Some(child) = child::get(state, project) else {
        return;
    };
    let month = UtcMonth::containing(state.time);
    let limit = child.limits.spending.unwrap_or(Nanos(i64::MAX));
    let room = limit
        .saturating_sub(used(state, child, month))
        .max(Nanos(0));
    let key = child.key();
    state.children.update(&key, |child| {
        child.limit_set_in = month;
        child.limit_reached_in = None;
    });
    state
        .accounts
        .update(&project, |account| account.warned_at = None);
    super::waiver::take_back(state, project, super::waiver::Cause::ChildLimit, room);
    super::review(state, project);
}
