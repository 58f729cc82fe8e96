//! The numbers of invoices. A restored cluster cannot know which numbers were issued after its
//! backup, so it issues none until the operator has given the next one. Mail waits too,
//! because the restore may be a trial beside the real cluster.

use nube_billing::invoice::InvoiceNumber;

use super::Invoice;
use crate::billing::books::{self, Closing};
use crate::cluster::event::Note;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::site::mail;
use crate::state::State;
use crate::table::Record;

pub const AWAITED: &str = "the cluster was restored, and invoices may have been issued after its \
    backup; give the next unused number with `cloudctl invoice next-number`, which also releases \
    mail";
/// A larger gap is a typing error, which could not be undone.
const GAP_MAX: u64 = 1_000_000;

/// Returns whether a restored cluster waits for the operator to give the next number.
pub fn is_awaited(state: &State) -> bool {
    state
        .cluster
        .is_some_and(|cluster| cluster.awaits_invoice_number)
}

/// Returns the highest number in the state, or zero if there is none.
pub(crate) fn last(state: &State) -> u64 {
    state.invoices.iter().next_back().map_or(0, Invoice::key)
}

pub fn next(state: &State) -> InvoiceNumber {
    let floor = books::current(state)
        .next_invoice
        .map_or(0, |number| number.0);
    InvoiceNumber(floor.max(last(state) + 1))
}

fn release(state: &mut State) {
    if let Some(cluster) = &mut state.cluster {
        cluster.awaits_invoice_number = false;
    }
}

/// Ends the wait at the first entry after a restore if no number can have been issued: there is no
/// invoice to credit and no month to close. With a mail server, the wait stays.
pub(crate) fn review_restore(state: &mut State) {
    if mail::is_on(state) {
        return;
    }
    let is_invoicing = matches!(books::current(state).closing, Some(Closing::Invoicing(_)));
    if state.invoices.is_empty() && !is_invoicing && state.time < books::first_open(state).end() {
        release(state);
    }
}

pub(crate) fn set_next(state: &mut State, number: InvoiceNumber) -> Result<Outcome, Refusal> {
    let first = last(state) + 1;
    let last = last(state) + GAP_MAX;
    if !(first..=last).contains(&number.0) {
        let [first, last] = [first, last].map(InvoiceNumber);
        let rule = format!("{number} is not an unused number from {first} to {last}");
        return Err(Refusal::invalid("number", rule));
    }
    books::update(state, |books| books.next_invoice = Some(number));
    release(state);
    Ok(Outcome::Done)
}

pub(crate) fn note_next(_: &State, number: InvoiceNumber) -> Note {
    Note::new("invoice.next_number", Kind::Invoice, number, number)
}
