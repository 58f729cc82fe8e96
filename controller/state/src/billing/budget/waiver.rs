//! Compute time past a hard limit, which is not charged.

use nube_billing::{UtcMonth, statement};
use nube_types::{Nanos, ProjectId};

use super::BudgetMonth;
use crate::State;
use crate::billing::ledger::Ledger;
use crate::identity::child;

/// The limit that was passed.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    Budget,
    Credit,
    ChildLimit,
}

impl BudgetMonth {
    /// Returns the field that counts this cause. `is_own_limit` is false in a child whose parent's
    /// limit was passed.
    fn waiver(&mut self, cause: Cause, is_own_limit: bool) -> &mut Nanos {
        match cause {
            Cause::Budget if is_own_limit => &mut self.waived,
            Cause::Budget => self.waived_for_parent.get_or_insert_default(),
            Cause::Credit => &mut self.waived_for_credit,
            Cause::ChildLimit => self.waived_for_child_limit.get_or_insert_default(),
        }
    }
}

/// Returns what all limits together keep off a project's month.
pub(crate) fn total(state: &State, project: ProjectId, month: UtcMonth) -> Nanos {
    let account = state.accounts.get(&project);
    let Some(record) = account.and_then(|account| account.months.get(&month)) else {
        return Nanos(0);
    };
    let own = [record.waived, record.waived_for_credit].into_iter();
    own.chain(record.waived_for_parent)
        .chain(record.waived_for_child_limit)
        .sum()
}

/// Waives `excess`, but at most the month's compute charges. The project and its children share
/// the amount in proportion to their compute charges.
pub(super) fn grant(
    state: &mut State,
    project: ProjectId,
    month: UtcMonth,
    cause: Cause,
    excess: Nanos,
) {
    let compute = |member| statement::compute(&Ledger::live(state, member).items(month));
    let members = Vec::from_iter(child::family(state, project).map(|id| (id, compute(id))));
    let mut compute_left: Nanos = members.iter().map(|(_, compute)| *compute).sum();
    let mut excess_left = excess.min(compute_left);
    for (member, compute) in members {
        if excess_left.0 <= 0 {
            return;
        }
        let share =
            i128::from(excess_left.0) * i128::from(compute.0) / i128::from(compute_left.0.max(1));
        let share = i64::try_from(share).map_or(excess_left, Nanos);
        excess_left = excess_left.saturating_sub(share);
        compute_left = compute_left.saturating_sub(compute);
        state.accounts.update(&member, |account| {
            let waived = account
                .months
                .entry(month)
                .or_default()
                .waiver(cause, member == project);
            *waived = waived.saturating_add(share);
        });
    }
}

/// Charges what the project's limit has waived in the current month after all, up to `room`.
pub(super) fn take_back(state: &mut State, project: ProjectId, cause: Cause, mut room: Nanos) {
    let month = UtcMonth::containing(state.time);
    for member in Vec::from_iter(child::family(state, project)) {
        state.accounts.update(&member, |account| {
            if let Some(record) = account.months.get_mut(&month) {
                let waived = record.waiver(cause, member == project);
                let charged = room.min(*waived);
                *waived = waived.saturating_sub(charged);
                room = room.saturating_sub(charged);
            }
        });
    }
}
