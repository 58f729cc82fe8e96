//! The end of a child: a warning, the stop of its instances, and after a grace time its deletion.

use minicbor::{Decode, Encode};
use nube_billing::UtcMonth;
use nube_types::{ProjectId, TimestampMs};

use super::Child;
use crate::billing::budget;
use crate::cluster::clock;
use crate::identity::project::closure;
use crate::site::mail::{self, Topic};
use crate::table::Record;
use crate::{Command, Outcome, Refusal, State};

/// A child's people and its parent are warned this long before its end.
const WARNING_MS: u64 = 7 * 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Phase {
    #[n(0)]
    Active,
    #[n(1)]
    Warned,
    /// The grace time counts from this stop, so that an outage does not use it up.
    #[n(2)]
    Ended(#[n(0)] TimestampMs),
    /// The project is gone since this month.
    #[n(3)]
    Deleted(#[n(0)] UtcMonth),
}

/// What a mail says about an end, to a child's people or to its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Ending {
    #[n(0)]
    pub ends_at: TimestampMs,
    #[n(1)]
    pub deleted_at: TimestampMs,
    #[n(2)]
    pub has_ended: bool,
}

enum Step {
    Warn { ends_at: TimestampMs },
    Stop { ends_at: TimestampMs },
    Delete,
}

impl Child {
    pub fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended(_))
    }

    fn deletion_time(&self, state: &State, ended_at: TimestampMs) -> TimestampMs {
        clock::after_restore_grace(state, self.limits.deletion_after(ended_at))
    }

    fn due_step(&self, state: &State) -> Option<Step> {
        let ends_at = self.limits.ends_at?;
        let step = match self.phase {
            Phase::Active | Phase::Warned if ends_at <= state.time => Step::Stop { ends_at },
            Phase::Active if ends_at.since_ms(state.time) <= WARNING_MS => Step::Warn { ends_at },
            Phase::Ended(at) if self.deletion_time(state, at) <= state.time => Step::Delete,
            _ => return None,
        };
        let is_clock_trusted = clock::unconfirmed_since(state).is_none();
        (is_clock_trusted && closure::running(state, self.project).is_none()).then_some(step)
    }
}

/// Returns the commands that the leader must propose.
pub(crate) fn plan(state: &State) -> impl Iterator<Item = Command> {
    let due = state
        .children
        .iter()
        .filter(|child| child.due_step(state).is_some());
    due.map(|child| Command::AdvanceChild(child.project))
}

/// Takes the step that is due, if there is one.
pub(crate) fn advance(state: &mut State, project: ProjectId) -> Result<Outcome, Refusal> {
    let child = super::find(state, project)?.clone();
    match child.due_step(state) {
        None => {}
        Some(Step::Warn { ends_at }) => enter(state, child, Phase::Warned, ends_at),
        Some(Step::Stop { ends_at }) => {
            budget::act_and_waive(state, project);
            enter(state, child, Phase::Ended(state.time), ends_at);
            budget::halt_all(state, project);
            state.notes.push(super::note("child.end", state, project));
        }
        Some(Step::Delete) => closure::begin_unless_running(state, project),
    }
    Ok(Outcome::Done)
}

/// Stores the child's new phase, and mails its people. The parent gets one mail for all children
/// that end together.
fn enter(state: &mut State, child: Child, phase: Phase, ends_at: TimestampMs) {
    let topic = Topic::Ending(Ending {
        ends_at,
        deleted_at: child.deletion_time(state, ends_at.max(state.time)),
        has_ended: phase != Phase::Warned,
    });
    let is_parent_notified = super::living(state, child.parent).any(|sibling| {
        sibling.limits.ends_at == Some(ends_at)
            && std::mem::discriminant(&sibling.phase) == std::mem::discriminant(&phase)
    });
    if !is_parent_notified {
        mail::notify(state, child.parent, topic.clone());
    }
    mail::notify(state, child.project, topic);
    state
        .children
        .update(&child.key(), |child| child.phase = phase);
}

/// Starts the grace times again after a restore, which may have lost an extension.
pub(crate) fn review_restore(state: &mut State) {
    let ended = state.children.iter().filter(|child| child.has_ended());
    let now = state.time;
    for key in Vec::from_iter(ended.map(Child::key)) {
        state
            .children
            .update(&key, |child| child.phase = Phase::Ended(now));
    }
}
