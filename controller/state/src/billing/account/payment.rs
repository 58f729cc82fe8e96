//! The list of what the operator has added to a project's credit, or taken back.

use minicbor::{Decode, Encode};
use nube_types::limits::PAYMENTS_PER_PROJECT_MAX;
use nube_types::{Nanos, ProjectId, TimestampMs};

use super::AddCredit;
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::site::mail::{self, Topic};
use crate::table::Record;
use crate::{Outcome, Refusal, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Payment {
    /// A project's payments count from 1.
    #[n(0)]
    pub number: u64,
    #[n(1)]
    pub credit: AddCredit,
    #[n(2)]
    pub recorded_at: TimestampMs,
    #[n(3)]
    pub removed_at: Option<TimestampMs>,
}

impl Record for Payment {
    type Key = (ProjectId, u64);

    fn key(&self) -> Self::Key {
        (self.credit.project, self.number)
    }
}

/// Returns the project's most recent payments, oldest first.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &Payment> {
    let payments = state.payments.range_from((project, 0));
    payments.take_while(move |payment| payment.credit.project == project)
}

/// Changes the credit and, from cluster version 3, lists the change and tells the customer.
pub(crate) fn add(state: &mut State, credit: &AddCredit) -> Result<Outcome, Refusal> {
    super::add_credit(state, credit)?;
    if version::current(state) >= version::V3 {
        let last = of_project(state, credit.project).last();
        let number = last.map_or(0, |last| last.number) + 1;
        let oldest_number = number.saturating_sub(PAYMENTS_PER_PROJECT_MAX);
        state.payments.remove(&(credit.project, oldest_number));
        state.payments.put(Payment {
            number,
            credit: credit.clone(),
            recorded_at: state.time,
            removed_at: None,
        });
        mail::queue(state, Some(credit.project), Topic::Credit(credit.amount));
    }
    Ok(Outcome::Done)
}

/// Reverses a payment, once.
pub(crate) fn remove(
    state: &mut State,
    project: ProjectId,
    number: u64,
) -> Result<Outcome, Refusal> {
    let Some(mut payment) = state.payments.get(&(project, number)).cloned() else {
        let rule = format!("there is no payment {number}; see `cloudctl credit payments`");
        return Err(Refusal::invalid("number", rule));
    };
    if payment.removed_at.is_none() {
        let reversal = AddCredit {
            amount: Nanos(0).saturating_sub(payment.credit.amount),
            ..payment.credit.clone()
        };
        super::add_credit(state, &reversal).map_err(|refusal| match refusal {
            Refusal::Invalid { rule, .. } => {
                let advice = "take back what is left of it instead";
                let rule = format!("payment {number} cannot be removed: {rule}; {advice}");
                Refusal::invalid("number", rule)
            }
            other => other,
        })?;
        payment.removed_at = Some(state.time);
        state.payments.put(payment);
        mail::queue(state, Some(project), Topic::Credit(reversal.amount));
    }
    Ok(Outcome::Done)
}

pub(crate) fn note_remove(state: &State, project: ProjectId, number: u64) -> Note {
    super::note("credit.undo", state, project).detail(format!("payment {number}"))
}
