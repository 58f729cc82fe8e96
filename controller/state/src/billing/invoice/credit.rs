//! Credit notes, and invoices that replace a credited one. The credit notes of an invoice add up to
//! it: its net amount, its VAT, and the credit that it used.

use minicbor::{Decode, Encode};
use nube_billing::invoice::{Correction, Credit, Credited, Document, InvoiceNumber, Line};
use nube_billing::party;
use nube_billing::statement::{Charge, Item};
use nube_types::Nanos;

use super::{Invoice, append, find, issue, numbering};
use crate::billing::{account, budget};
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreditInvoice {
    #[n(0)]
    pub number: InvoiceNumber,
    /// The net amount, or `None` for all that is left.
    #[n(1)]
    pub amount: Option<Nanos>,
    #[n(2)]
    pub reason: String,
    /// If set, the invoice is also issued again, with today's details.
    #[n(3)]
    pub reissue: bool,
}

/// Returns the credit notes of an invoice in memory, or else its replacements.
fn corrections<'a>(
    state: &'a State,
    invoice: &Document,
    is_credit_note: bool,
) -> impl Iterator<Item = &'a Document> + use<'a> {
    let project = invoice.project;
    let corrected = invoice.number;
    let later = state
        .derived
        .invoiced
        .range((project, corrected.0)..=(project, u64::MAX));
    let later = later.filter_map(|(_, number)| Some(&state.invoices.get(number)?.document));
    later.filter(move |document| {
        let corrects = document.corrects.as_ref();
        corrects.is_some_and(|correction| {
            (correction.of, correction.is_credit_note) == (corrected, is_credit_note)
        })
    })
}

fn credited(state: &State, invoice: &Document) -> Credited {
    corrections(state, invoice, true).fold(Credited::default(), Credited::with)
}

/// Returns what its credit notes take off an invoice's amount due.
pub fn credited_due(state: &State, invoice: &Invoice) -> Nanos {
    match invoice.archived_credit {
        Some(amount) => amount,
        None if invoice.credited.0 == 0 => Nanos(0),
        None => credited(state, &invoice.document).due(),
    }
}

enum Plan {
    Whole,
    Part(Nanos),
    /// The invoice is credited in full already.
    ReissueOnly,
}

/// Checks the command, and returns how much of the invoice it credits.
fn check(state: &State, command: &CreditInvoice) -> Result<Plan, Refusal> {
    let Invoice {
        document, credited, ..
    } = find(state, command.number)?;
    party::check_text("reason", &command.reason).map_err(account::broken)?;
    if let Some(amount) = command.amount {
        account::check_amount(state, amount)?;
    }
    if numbering::is_awaited(state) {
        let why = format!("cannot be credited yet: {}", numbering::AWAITED);
        return Err(Refusal::blocked(Kind::Invoice, command.number, why));
    }
    let number = command.number;
    let left = document.net().saturating_sub(*credited);
    let amount = command.amount.unwrap_or(left);
    let is_whole = credited.0 == 0 && amount == left;
    // An invoice that granted credit has paid can be credited once, although its total is zero.
    let is_fully_credited = left.0 == 0 && corrections(state, document, true).next().is_some();
    let may_reissue = command.reissue && version::current(state) >= version::ACCOUNTING;
    let (field, rule) = if command.reason.is_empty() {
        let rule = "required: it is printed on the credit note";
        ("reason", rule.to_owned())
    } else if document.is_credit_note() {
        let rule = format!("{number} is a credit note; name an invoice");
        ("number", rule)
    } else if is_fully_credited && may_reissue && command.amount.is_none() {
        match corrections(state, document, false).next() {
            None => return Ok(Plan::ReissueOnly),
            Some(replacement) => (
                "number",
                format!("{} replaces {number} already", replacement.number),
            ),
        }
    } else if is_fully_credited {
        ("number", format!("{number} is already credited in full"))
    } else if !(0..=left.0).contains(&amount.0) {
        let amount = amount.text(2);
        let left = left.text(2);
        let rule = format!("{amount} is not within the net amount left of {number}, {left}");
        ("amount_nanos", rule)
    } else if is_whole {
        return Ok(Plan::Whole);
    } else if command.reissue {
        ("reissue", "only a whole invoice can be reissued".to_owned())
    } else {
        return Ok(Plan::Part(amount));
    };
    Err(Refusal::invalid(field, rule))
}

/// Returns the credit note for a part of an invoice.
fn partial_credit_note(state: &State, invoice: &Document, amount: Nanos) -> Document {
    if version::current(state) >= version::ACCOUNTING {
        return invoice.part(credited(state, invoice), amount);
    }
    let item = Item {
        charge: Charge::Correction,
        exact: amount,
    };
    Document {
        lines: vec![Line { item, amount }],
        prepaid: Nanos(0),
        ..invoice.clone()
    }
}

/// Issues a credit note, returns the credit that the invoice used, and reissues the invoice on
/// request. The outcome has the number of the first new document.
pub(crate) fn credit(state: &mut State, command: &CreditInvoice) -> Result<Outcome, Refusal> {
    let plan = check(state, command)?;
    let invoice = find(state, command.number)?.clone();
    let original = &invoice.document;
    let first = numbering::next(state);
    budget::act_and_waive(state, original.project);
    let correction = |is_credit_note| Correction {
        of: command.number,
        reason: command.reason.clone(),
        is_credit_note,
    };
    let note = match plan {
        Plan::Whole => Some(original.clone()),
        Plan::Part(amount) => Some(partial_credit_note(state, original, amount)),
        Plan::ReissueOnly => None,
    };
    // A payment may have been refunded since an earlier credit note.
    let paid_at = invoice.paid_at.filter(|_| note.is_some());
    if let Some(mut note) = note {
        note.issued = state.time.into();
        note.corrects = Some(correction(true));
        let mut account = account::get_or_default(state, original.project);
        let Credit { paid, granted } = note.credit_used();
        account.credit.paid = account.credit.paid.saturating_add(paid);
        account.credit.granted = account.credit.granted.saturating_add(granted);
        state.accounts.put(account);
        state.invoices.update(&command.number.0, |invoice| {
            invoice.credited = invoice.credited.saturating_add(note.net());
        });
        append(state, note);
    }
    if command.reissue {
        // What the tenant has already paid must not be taken from newer credit as well.
        let credit = match paid_at {
            Some(_) => original.credit_used(),
            None => account::get_or_default(state, original.project).credit,
        };
        let period = (original.project, original.month);
        let items = original.items();
        issue(state, period, &items, credit, Some(correction(false)));
        // The replacement counts as paid only if it asks for the same amount.
        state
            .invoices
            .update(&numbering::last(state), |replacement| {
                replacement.paid_at =
                    paid_at.filter(|_| replacement.document.due() == original.due());
            });
    }
    budget::review(state, original.project);
    Ok(Outcome::Made(first.0))
}

pub(crate) fn note(state: &State, command: &CreditInvoice) -> Note {
    super::note("invoice.credit", state, command.number).detail(&command.reason)
}
