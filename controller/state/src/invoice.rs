//! Issued invoices and credit notes. The entry that issues a document gives it the next number and
//! chains it to the previous one by hash.

use minicbor::{Decode, Encode};
use nube_billing::invoice::{Correction, Credit, Document, InvoiceNumber, Line};
use nube_billing::statement::{Charge, Item};
use nube_billing::{UtcMonth, party};
use nube_types::{Nanos, ProjectId, TimestampMs};

use crate::event::Note;
use crate::ledger::Ledger;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::table::Record;
use crate::webhook::{self, Notice};
use crate::{account, books, budget};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Invoice {
    #[n(0)]
    pub document: Document,
    /// See [`hash`].
    #[cbor(n(1), with = "minicbor::bytes")]
    pub hash: [u8; 32],
    #[n(2)]
    pub paid_at: Option<TimestampMs>,
    /// The net amount of its credit notes.
    #[n(3)]
    pub credited: Nanos,
}

impl Record for Invoice {
    type Key = u64;
    fn key(&self) -> u64 {
        self.document.number.0
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreditInvoice {
    #[n(0)]
    pub number: InvoiceNumber,
    /// Net; `None` for all that is left.
    #[n(1)]
    pub amount: Option<Nanos>,
    #[n(2)]
    pub reason: String,
    /// Also issue the invoice again, with today's details.
    #[n(3)]
    pub reissue: bool,
}

/// BLAKE3 of the document's CBOR encoding, which includes the previous hash.
#[must_use]
pub fn hash(document: &Document) -> [u8; 32] {
    let bytes = minicbor::to_vec(document).expect("encoding into memory has no way to fail");
    blake3::hash(&bytes).into()
}

/// In the order of their numbers.
pub fn of_project(state: &State, project: ProjectId) -> impl DoubleEndedIterator<Item = &Invoice> {
    let numbers = state
        .derived
        .invoiced
        .range((project, 0)..=(project, u64::MAX));
    numbers.filter_map(|(_, number)| state.invoices.get(number))
}

/// The invoices whose number or hash does not follow from the one before.
pub fn broken_links(state: &State) -> impl Iterator<Item = &Invoice> {
    let mut previous = (0, [0; 32]);
    state.invoices.iter().filter(move |invoice| {
        let document = &invoice.document;
        let (number, previous_hash) =
            std::mem::replace(&mut previous, (invoice.key(), invoice.hash));
        (number + 1, previous_hash, invoice.hash)
            != (invoice.key(), document.previous_hash, hash(document))
    })
}

/// A document without lines, with today's details.
fn blank(state: &State, project: ProjectId, month: UtcMonth) -> Document {
    let account = account::of(state, project);
    Document {
        number: InvoiceNumber(0),
        project,
        project_name: account::project_name(state, project),
        month,
        issued: state.time.into(),
        currency: state.prices.currency.clone(),
        seller: books::of(state).seller.clone(),
        vat: account.vat(state),
        buyer: account.buyer,
        lines: Vec::new(),
        prepaid: Nanos(0),
        corrects: None,
        previous_hash: [0; 32],
    }
}

fn without(credit: Credit, used: Credit) -> Credit {
    Credit {
        paid: credit.paid.saturating_sub(used.paid),
        granted: credit.granted.saturating_sub(used.granted),
    }
}

/// The invoice of an open month as it stands; `None` for other months.
#[must_use]
pub fn draft(state: &State, project: ProjectId, month: UtcMonth) -> Option<Document> {
    if month > UtcMonth::of(state.time) {
        return None;
    }
    let mut credit = account::of(state, project).credit;
    // Earlier open months use credit first.
    let drafts = books::first_uninvoiced(state, project).through(month);
    drafts.fold(None, |_, month| {
        let mut document = blank(state, project, month);
        document.fill(&Ledger::live(state, project).items(month), credit);
        credit = without(credit, document.credit_used());
        Some(document)
    })
}

/// Issues an invoice, and takes up to `credit` from the project's account.
pub(crate) fn issue(
    state: &mut State,
    (project, month): (ProjectId, UtcMonth),
    items: &[Item],
    credit: Credit,
    corrects: Option<Correction>,
) {
    let mut document = Document {
        corrects,
        ..blank(state, project, month)
    };
    document.fill(items, credit);
    state.accounts.update(&project, |account| {
        account.credit = without(account.credit, document.credit_used());
        account.months.retain(|open, _| *open > month);
    });
    append(state, document);
}

fn append(state: &mut State, mut document: Document) {
    let last = state.invoices.iter().next_back();
    document.number = InvoiceNumber(last.map_or(0, Invoice::key) + 1);
    document.previous_hash = last.map_or([0; 32], |last| last.hash);
    let (number, project) = (document.number, document.project);
    let (gross, currency) = (document.gross().text(2), &document.currency);
    let detail = match &document.corrects {
        Some(it) if it.is_credit_note => format!("credits {gross} {currency} of {}", it.of),
        _ => format!("{gross} {currency} for {}", document.month),
    };
    let note = Note::new("invoice.issue", Kind::Invoice, number, number);
    let notice = Notice::Invoice(number);
    webhook::announce(state, project, note.of(project).detail(detail), &notice);
    state.derived.invoiced.insert((project, number.0));
    state.invoices.put(Invoice {
        hash: hash(&document),
        document,
        paid_at: None,
        credited: Nanos(0),
    });
}

fn find(state: &State, number: InvoiceNumber) -> Result<&Invoice, Refusal> {
    state.invoices.get(&number.0).ok_or(Refusal::NotFound {
        kind: Kind::Invoice,
        reference: number.to_string(),
    })
}

/// The net amount to credit, and whether that is the whole invoice.
fn check_credit(state: &State, command: &CreditInvoice) -> Result<(Nanos, bool), Refusal> {
    let Invoice {
        document, credited, ..
    } = find(state, command.number)?;
    party::check_text("reason", &command.reason).map_err(account::broken)?;
    if let Some(amount) = command.amount {
        account::check_amount(state, amount)?;
    }
    let (number, left) = (command.number, document.net().saturating_sub(*credited));
    let amount = command.amount.unwrap_or(left);
    let is_whole = credited.0 == 0 && amount == left;
    // An invoice that granted credit has paid can be credited once, although its total is zero.
    let is_credited = of_project(state, document.project).any(|other| {
        let corrects = other.document.corrects.as_ref();
        corrects.is_some_and(|it| it.of == number && it.is_credit_note)
    });
    let (field, rule) = if command.reason.is_empty() {
        (
            "reason",
            "required: it is printed on the credit note".to_owned(),
        )
    } else if document.is_credit_note() {
        (
            "number",
            format!("{number} is a credit note; name an invoice"),
        )
    } else if left.0 == 0 && is_credited {
        ("number", format!("{number} is already credited in full"))
    } else if !(0..=left.0).contains(&amount.0) {
        let (amount, left) = (amount.text(2), left.text(2));
        let rule = format!("{amount} is not within the net amount left of {number}, {left}");
        ("amount_nanos", rule)
    } else if command.reissue && !is_whole {
        ("reissue", "only a whole invoice can be reissued".to_owned())
    } else {
        return Ok((amount, is_whole));
    };
    Err(Refusal::invalid(field, rule))
}

/// Returns the number of the credit note.
pub(crate) fn credit(state: &mut State, command: &CreditInvoice) -> Result<Outcome, Refusal> {
    let (amount, is_whole) = check_credit(state, command)?;
    let Invoice {
        document: original,
        paid_at,
        ..
    } = find(state, command.number)?.clone();
    budget::act_and_waive(state, original.project);
    let correction = |is_credit_note| Correction {
        of: command.number,
        reason: command.reason.clone(),
        is_credit_note,
    };
    let mut note = Document {
        issued: state.time.into(),
        corrects: Some(correction(true)),
        ..original.clone()
    };
    if !is_whole {
        let (charge, exact) = (Charge::Correction, amount);
        let item = Item { charge, exact };
        (note.lines, note.prepaid) = (vec![Line { item, amount }], Nanos(0));
    }
    let mut account = account::of(state, original.project);
    let Credit { paid, granted } = note.credit_used();
    account.credit.paid = account.credit.paid.saturating_add(paid);
    account.credit.granted = account.credit.granted.saturating_add(granted);
    state.accounts.put(account);
    state.invoices.update(&command.number.0, |invoice| {
        invoice.credited = invoice.credited.saturating_add(amount);
    });
    append(state, note);
    let number = state.invoices.len() as u64;
    if command.reissue {
        let period = (original.project, original.month);
        // What the tenant has already paid must not be taken from newer credit as well.
        let credit = match paid_at {
            Some(_) => original.credit_used(),
            None => account::of(state, original.project).credit,
        };
        issue(
            state,
            period,
            &original.items(),
            credit,
            Some(correction(false)),
        );
        state.invoices.update(&(number + 1), |again| {
            again.paid_at = paid_at.filter(|_| again.document.due() == original.due());
        });
    }
    budget::review(state, original.project);
    Ok(Outcome::Made(number))
}

pub(crate) fn set_paid(
    state: &mut State,
    number: InvoiceNumber,
    is_paid: bool,
) -> Result<Outcome, Refusal> {
    let mut invoice = find(state, number)?.clone();
    invoice.paid_at = is_paid.then_some(invoice.paid_at.unwrap_or(state.time));
    state.invoices.put(invoice);
    Ok(Outcome::Done)
}

fn note(action: &'static str, state: &State, number: InvoiceNumber) -> Note {
    let project = state.invoices.get(&number.0).map(|it| it.document.project);
    Note::new(action, Kind::Invoice, number, number).of(project)
}

pub(crate) fn note_credit(state: &State, command: &CreditInvoice) -> Note {
    note("invoice.credit", state, command.number).detail(&command.reason)
}

pub(crate) fn note_paid(state: &State, number: InvoiceNumber, is_paid: bool) -> Note {
    let action = if is_paid {
        "invoice.paid"
    } else {
        "invoice.unpaid"
    };
    note(action, state, number)
}
