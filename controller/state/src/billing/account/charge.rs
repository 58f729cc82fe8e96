//! One-off charges, which the operator adds to a month's invoice. They use up prepaid credit, and
//! do not count towards a budget.

use nube_billing::statement::{Charge, Item};
use nube_billing::{UtcMonth, party};
use nube_types::limits::{AMOUNT_NANOS_MAX, CHARGES_PER_MONTH_MAX};
use nube_types::{Nanos, ProjectId};

use crate::billing::budget;
use crate::cluster::event::Note;
use crate::{Outcome, Refusal, State, resource};

/// Returns the project's one-off charges in a month.
pub fn in_month(state: &State, project: ProjectId, month: UtcMonth) -> &[Item] {
    let month = state
        .accounts
        .get(&project)
        .and_then(|account| account.months.get(&month));
    month.map_or(&[], |record| &record.charges)
}

/// Replaces the current month's charge with this description. An amount of zero removes it.
pub(crate) fn set(
    state: &mut State,
    project: ProjectId,
    description: String,
    exact: Nanos,
) -> Result<Outcome, Refusal> {
    super::check_invoiced(state, project)?;
    party::check_text("description", &description).map_err(super::broken)?;
    if description.is_empty() {
        return Err(Refusal::invalid(
            "description",
            "required: it is printed on the invoice",
        ));
    }
    let month = UtcMonth::containing(state.time);
    let charge = Charge::OneOff(description);
    let mut charges = in_month(state, project, month).to_vec();
    let was_present = charges.extract_if(.., |item| item.charge == charge).count() > 0;
    match exact.0 {
        0 if was_present => {}
        0 => {
            return Err(Refusal::invalid(
                "description",
                "this month has no such charge to remove; see `cloudctl invoice show`",
            ));
        }
        1..=AMOUNT_NANOS_MAX => {
            super::check_amount(state, exact)?;
            resource::check_room(
                "one-off charges in a month",
                charges.len(),
                CHARGES_PER_MONTH_MAX,
            )?;
            charges.push(Item { charge, exact });
        }
        _ => {
            let rule = format!(
                "0 to {}; a reduction is granted credit",
                Nanos(AMOUNT_NANOS_MAX).text(2)
            );
            return Err(Refusal::invalid("amount_nanos", rule));
        }
    }
    budget::change(state, project, |account| {
        account.months.entry(month).or_default().charges = charges
    });
    Ok(Outcome::Done)
}

pub(crate) fn note(state: &State, project: ProjectId, description: String, amount: Nanos) -> Note {
    let detail = format!("{} {} {description}", amount.text(2), state.prices.currency);
    super::note("invoice.charge", state, project).detail(detail)
}
