//! What a VAT invoice needs besides its amounts: complete parties, and an exchange rate if it is
//! not in the seller's national currency. A month waits for them.

use nube_billing::invoice::ExchangeRate;
use nube_billing::party::{Party, Seller, Vat};
use nube_billing::{UtcMonth, code};
use nube_types::limits::INVOICE_OPEN_MONTHS;
use nube_types::{Nanos, ProjectId};

use crate::billing::{books, budget, ledger};
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;

/// How long a month waits for buyers' addresses. One tenant must not hold up all invoices.
const ADDRESS_WAIT_MS: u64 = 72 * 3_600_000;
const RATE_MAX: Nanos = Nanos(1_000_000 * Nanos::PER_UNIT);

/// Returns the currency for which each month needs an exchange rate.
pub fn tax_currency(state: &State) -> Option<&'static str> {
    let seller = books::current(state).seller.as_ref();
    let seller = seller.filter(|_| version::current(state) >= version::ACCOUNTING)?;
    seller.tax_currency(&state.prices.currency)
}

pub fn exchange_rate(state: &State, month: UtcMonth) -> Option<&ExchangeRate> {
    let rate = books::current(state).exchange_rates.get(&month)?;
    (Some(rate.currency.as_str()) == tax_currency(state)).then_some(rate)
}

/// Returns why no invoice of this seller would be right.
pub fn seller_problem(seller: &Seller) -> Option<&'static str> {
    if seller.party.vat_id.is_empty() {
        None
    } else if !seller.party.has_address() {
        Some("the seller has a VAT ID, and no street or city")
    } else if seller.vat_basis_points == 0 && code::is_in_eu(seller.party.territory()) {
        Some("the seller has a VAT ID, and no VAT rate")
    } else {
        None
    }
}

/// Returns whether the project has given details without the address that its invoice must show.
pub fn lacks_address(state: &State, project: ProjectId) -> bool {
    state.accounts.get(&project).is_some_and(|account| {
        let is_incomplete = |buyer: &Party| !buyer.has_address();
        account.buyer.as_deref().is_some_and(is_incomplete) && account.vat(state) != Vat::NotSubject
    })
}

/// Returns why the month's invoices would be incomplete.
pub(crate) fn obstacle(state: &State, month: UtcMonth) -> Option<String> {
    let seller = books::current(state).seller.as_ref();
    let seller = seller.filter(|_| version::current(state) >= version::ACCOUNTING)?;
    if let Some(problem) = seller_problem(seller) {
        return Some(format!(
            "{problem}; complete it with `cloudctl invoice seller`"
        ));
    }
    if let Some(currency) = tax_currency(state).filter(|_| exchange_rate(state, month).is_none()) {
        return Some(format!(
            "its invoices must state their VAT in {currency}; give the rate with `cloudctl invoice \
             exchange-rate {month} RATE`"
        ));
    }
    if state.time.since_ms(month.end()) > ADDRESS_WAIT_MS {
        return None;
    }
    let users = ledger::projects(state, ProjectId(0));
    let payers = users.map(|project| crate::identity::child::payer(state, project));
    let mut billed = std::collections::BTreeSet::from_iter(payers).into_iter();
    let exists = |project: ProjectId| state.projects.get(&project).is_some();
    let is_owing = |project| budget::spent(state, project, month).0 > 0;
    billed
        .any(|project| lacks_address(state, project) && exists(project) && is_owing(project))
        .then(|| {
            "a buyer has no street or city; it waits up to 72 hours for `cloudctl invoice buyer`"
                .to_owned()
        })
}

pub(crate) fn set_exchange_rate(
    state: &mut State,
    month: UtcMonth,
    rate: Nanos,
) -> Result<Outcome, Refusal> {
    let Some(currency) = tax_currency(state).map(str::to_owned) else {
        let rule = "only a seller with a VAT ID in the EU needs one, and only if prices are not in \
                    its national currency";
        return Err(Refusal::invalid("rate_nanos", rule));
    };
    if !(Nanos(1)..=RATE_MAX).contains(&rate) {
        let rate = rate.text(2);
        let max = RATE_MAX.text(0);
        let rule = format!("{rate} is not above 0 and at most {max}");
        return Err(Refusal::invalid("rate_nanos", rule));
    }
    let current_month = UtcMonth::containing(state.time);
    let first =
        UtcMonth(current_month.0.saturating_sub(INVOICE_OPEN_MONTHS)).min(books::first_open(state));
    if !(first..=current_month).contains(&month) {
        let rule = format!("{month} is not a month from {first} to {current_month}");
        return Err(Refusal::invalid("month", rule));
    }
    books::update(state, |books| {
        books.exchange_rates.retain(|month, _| *month >= first);
        books
            .exchange_rates
            .insert(month, ExchangeRate { currency, rate });
    });
    Ok(Outcome::Done)
}

pub(crate) fn note_exchange_rate(state: &State, month: UtcMonth, rate: Nanos) -> Note {
    let price_currency = &state.prices.currency;
    let national_currency = tax_currency(state).unwrap_or_default();
    let detail = format!("1 {price_currency} = {} {national_currency}", rate.text(2));
    Note::new("invoice.exchange_rate", Kind::Invoice, month, month).detail(detail)
}
