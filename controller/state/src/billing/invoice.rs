//! Issued invoices and credit notes. The entry that issues a document gives it the next number and
//! chains it to the previous one by hash.

pub mod credit;
pub mod numbering;
pub mod vat;

use minicbor::{Decode, Encode};
use nube_billing::UtcMonth;
use nube_billing::invoice::{Correction, Credit, Document, InvoiceNumber};
use nube_billing::party::Vat;
use nube_billing::statement::{Charge, Item};
use nube_types::limits::INVOICE_OPEN_MONTHS;
use nube_types::{Nanos, ProjectId, TimestampMs};

use crate::billing::ledger::Ledger;
use crate::billing::{account, archive, books};
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::site::mail::{self, Topic};
use crate::site::webhook::{self, Notice};
use crate::state::State;
use crate::table::Record;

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
    /// The value of [`credit::credited_due`]. It is set only in an archive file.
    #[n(4)]
    pub archived_credit: Option<Nanos>,
    /// How many reminders were sent, or `None` if the invoice itself was not mailed.
    #[n(5)]
    pub reminders: Option<u32>,
}

impl Record for Invoice {
    type Key = u64;
    fn key(&self) -> u64 {
        self.document.number.0
    }
}

/// Returns the BLAKE3 hash of the document's CBOR encoding, which includes the previous hash.
pub fn hash(document: &Document) -> [u8; 32] {
    let bytes = minicbor::to_vec(document).expect("encoding into memory has no way to fail");
    blake3::hash(&bytes).into()
}

/// Returns the project's invoices in memory, in the order of their numbers.
pub fn of_project(state: &State, project: ProjectId) -> impl DoubleEndedIterator<Item = &Invoice> {
    let numbers = state
        .derived
        .invoiced
        .range((project, 0)..=(project, u64::MAX));
    numbers.filter_map(|(_, number)| state.invoices.get(number))
}

/// Returns the invoices in memory whose number or hash does not follow from the one before.
pub fn broken_links(state: &State) -> impl Iterator<Item = &Invoice> {
    let first_in_memory = state.invoices.iter().next();
    let newest_file = archive::invoices(state).next_back();
    let mut chain = match (newest_file, first_in_memory) {
        // Only the archive files can prove the first one's link, so its own claim is accepted.
        (Some((_, (_, last_archived))), Some(first)) => Chain {
            last_number: last_archived,
            last_hash: first.document.previous_hash,
        },
        _ => Chain::default(),
    };
    state
        .invoices
        .iter()
        .filter(move |invoice| !chain.link(invoice))
}

/// The number and hash of the last invoice so far.
#[derive(Debug, Clone, Copy, Default)]
pub struct Chain {
    last_number: u64,
    last_hash: [u8; 32],
}

impl Chain {
    /// Adds an invoice, and returns whether it follows from the one before.
    pub fn link(&mut self, invoice: &Invoice) -> bool {
        let next = Self {
            last_number: invoice.key(),
            last_hash: invoice.hash,
        };
        let previous = std::mem::replace(self, next);
        let document = &invoice.document;
        let follows = document
            .follows
            .map_or(invoice.key().saturating_sub(1), |number| number.0);
        previous.last_number == follows
            && previous.last_hash == document.previous_hash
            && invoice.hash == hash(document)
    }
}

/// Returns a document without lines, with today's details.
fn blank(state: &State, project: ProjectId, month: UtcMonth) -> Document {
    let account = account::get_or_default(state, project);
    let vat = account.vat(state);
    let exchange_rate =
        vat::exchange_rate(state, month).filter(|_| matches!(vat, Vat::Standard(_)));
    Document {
        number: InvoiceNumber(0),
        project,
        project_name: account::project_name(state, project),
        month,
        issued: state.time.into(),
        currency: state.prices.currency.clone(),
        seller: books::current(state).seller.clone(),
        vat,
        buyer: account.buyer,
        lines: Vec::new(),
        prepaid: Nanos(0),
        corrects: None,
        previous_hash: [0; 32],
        tax: None,
        exchange_rate: exchange_rate.cloned(),
        follows: None,
        types: None,
        national_tax: None,
    }
}

/// Adds the lines to a document, and a description of each instance type that they name.
fn fill(state: &State, document: &mut Document, items: &[Item], credit: Credit) {
    document.fill(items, credit);
    let described = items.iter().filter_map(|item| {
        let Charge::Usage { resource, .. } = &item.charge else {
            return None;
        };
        let size = state.instance_types.get(resource)?;
        let kind = if size.for_containers {
            "Container"
        } else {
            "Virtual server"
        };
        let text = format!("{kind} {resource} ({} vCPU, {})", size.vcpus, size.memory);
        Some((resource.clone(), text))
    });
    document.types = (version::current(state) >= version::ACCOUNTING).then(|| described.collect());
}

/// Returns what is still to be paid, after credit notes.
pub fn open(state: &State, invoice: &Invoice) -> Nanos {
    if invoice.document.is_credit_note() || invoice.paid_at.is_some() {
        return Nanos(0);
    }
    invoice
        .document
        .due()
        .saturating_sub(credit::credited_due(state, invoice))
        .max(Nanos(0))
}

/// Returns what is still to be paid if the due date has passed, and zero otherwise.
pub fn overdue(state: &State, invoice: &Invoice) -> Nanos {
    match invoice.document.due_day() < state.time.into() {
        true => open(state, invoice),
        false => Nanos(0),
    }
}

fn subtract_credit(credit: Credit, used: Credit) -> Credit {
    Credit {
        paid: credit.paid.saturating_sub(used.paid),
        granted: credit.granted.saturating_sub(used.granted),
    }
}

/// Sums a child's charges up for its parent's invoice, unless there are none.
pub fn child_line(state: &State, project: ProjectId, items: &[Item]) -> Option<Item> {
    let name = account::project_name(state, project);
    let exact = nube_billing::statement::net(items);
    (exact.0 > 0).then_some(Item {
        charge: Charge::Child { project, name },
        exact,
    })
}

/// Returns the invoice of an open month as it stands, or `None` for other months.
pub fn draft(state: &State, project: ProjectId, month: UtcMonth) -> Option<Document> {
    if month > UtcMonth::containing(state.time) {
        return None;
    }
    let mut credit = account::get_or_default(state, project).credit;
    // Earlier open months use credit first.
    let mut draft = None;
    for open_month in books::first_uninvoiced(state, project).through(month) {
        let mut document = blank(state, project, open_month);
        let mut items = Ledger::live(state, project).items(open_month);
        for child in crate::identity::child::billed_to(state, project) {
            let charges = Ledger::live(state, child.project).items(open_month);
            items.extend(child_line(state, child.project, &charges));
        }
        items.extend_from_slice(account::charge::in_month(state, project, open_month));
        fill(state, &mut document, &items, credit);
        credit = subtract_credit(credit, document.credit_used());
        draft = Some(document);
    }
    draft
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
    fill(state, &mut document, items, credit);
    state.accounts.update(&project, |account| {
        account.credit = subtract_credit(account.credit, document.credit_used());
        account.months.retain(|open, _| *open > month);
    });
    append(state, document);
}

/// Numbers a document, chains it to the last one, stores it and announces it.
fn append(state: &mut State, mut document: Document) {
    let last = state.invoices.iter().next_back();
    document.number = numbering::next(state);
    // The previous number is recorded only after a gap.
    let previous_number = numbering::last(state);
    let has_gap = previous_number + 1 != document.number.0;
    document.follows = has_gap.then_some(InvoiceNumber(previous_number));
    document.previous_hash = last.map_or([0; 32], |last| last.hash);
    let number = document.number;
    let project = document.project;
    let gross = document.gross().text(2);
    let currency = &document.currency;
    let detail = match &document.corrects {
        Some(correction) if correction.is_credit_note => {
            format!("credits {gross} {currency} of {}", correction.of)
        }
        _ => format!("{gross} {currency} for {}", document.month),
    };
    let note = Note::new("invoice.issue", Kind::Invoice, number, number);
    let notice = Notice::Invoice(number);
    webhook::announce(
        state,
        project,
        note.in_project(project).detail(detail),
        &notice,
    );
    state.derived.invoiced.insert((project, number.0));
    state.invoices.put(Invoice {
        hash: hash(&document),
        document,
        paid_at: None,
        credited: Nanos(0),
        archived_credit: None,
        reminders: mail::is_on(state).then_some(0),
    });
    mail::queue(state, Some(project), Topic::Notice(notice));
}

pub(crate) fn find(state: &State, number: InvoiceNumber) -> Result<&Invoice, Refusal> {
    state.invoices.get(&number.0).ok_or_else(|| {
        match archive::invoices(state).any(|(_, (first, last))| (first..=last).contains(&number.0))
        {
            true => {
                let why =
                    format!("is older than {INVOICE_OPEN_MONTHS} months, and can only be read");
                Refusal::blocked(Kind::Invoice, number, why)
            }
            false => Refusal::not_found(Kind::Invoice, number),
        }
    })
}

pub(crate) fn set_paid(
    state: &mut State,
    number: InvoiceNumber,
    is_paid: bool,
) -> Result<Outcome, Refusal> {
    let mut invoice = find(state, number)?.clone();
    if is_paid
        && invoice.document.is_credit_note()
        && version::current(state) >= version::ACCOUNTING
    {
        let rule = format!("{number} is a credit note, which asks for no payment; name an invoice");
        return Err(Refusal::invalid("number", rule));
    }
    invoice.paid_at = is_paid.then_some(invoice.paid_at.unwrap_or(state.time));
    state.invoices.put(invoice);
    Ok(Outcome::Done)
}

pub(crate) fn note(action: &'static str, state: &State, number: InvoiceNumber) -> Note {
    let project = state
        .invoices
        .get(&number.0)
        .map(|invoice| invoice.document.project);
    Note::new(action, Kind::Invoice, number, number).in_project(project)
}

pub(crate) fn note_paid(state: &State, number: InvoiceNumber, is_paid: bool) -> Note {
    let action = if is_paid {
        "invoice.paid"
    } else {
        "invoice.unpaid"
    };
    note(action, state, number)
}
