//! Changes to the price book. Its first version is a singleton, as in earlier releases. The later
//! ones are rows, so that they are not encoded again with every entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use minicbor::{Decode, Encode};
use nube_billing::price::check_entries;
use nube_billing::subject::{EXPOSED_PORT, RESOURCES};
use nube_billing::terms::Rules;
use nube_billing::{PriceBook, PriceError, PriceVersion, code};
use nube_types::TimestampMs;
use nube_types::sleep::RESOURCE_PREFIX;

use crate::cluster::event::Note;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::table::Record;

/// A later start is a typing error, which would block every earlier change.
const AHEAD_MS_MAX: u64 = 366 * 86_400_000;
/// A change without a start time follows a version that starts within this time.
const IMMINENT_MS: u64 = 5_000;

impl Record for PriceVersion {
    type Key = u32;
    fn key(&self) -> u32 {
        self.version
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ApplyPrices {
    /// `None` keeps the currency.
    #[n(0)]
    pub currency: Option<String>,
    /// `None` stands for the next whole second.
    #[n(1)]
    pub effective_from: Option<TimestampMs>,
    #[n(2)]
    pub minimum_seconds: u32,
    #[n(3)]
    pub entries: BTreeMap<String, u64>,
    #[n(4)]
    pub rules: Option<Rules>,
}

/// Returns the names of everything that can be metered.
pub fn billable(state: &State) -> impl Iterator<Item = &str> {
    let types = state.instance_types.iter().map(|size| size.name.as_str());
    // Exposed ports get their price with the first port range.
    types.chain(
        RESOURCES
            .into_iter()
            .filter(|resource| *resource != EXPOSED_PORT),
    )
}

/// Returns the version in force, followed by the scheduled ones.
pub fn current_and_scheduled(state: &State) -> &[PriceVersion] {
    &state.prices.versions[started(state).saturating_sub(1)..]
}

/// Returns the number of versions that have started.
fn started(state: &State) -> usize {
    let versions = &state.prices.versions;
    versions.partition_point(|version| version.effective_from <= state.time)
}

/// Returns the book as it would be after the command.
pub fn changed(state: &State, command: &ApplyPrices) -> Result<PriceBook, Refusal> {
    let mut book = PriceBook::clone(&state.prices);
    if let Some(currency) = command
        .currency
        .as_ref()
        .filter(|currency| **currency != book.currency)
    {
        check_currency(state, currency)?;
        book.currency.clone_from(currency);
    }
    check_entries(&command.entries).map_err(refused)?;
    check_resource_names(state, &command.entries)?;
    let last = book.versions.last();
    let next_second = TimestampMs((state.time.seconds() + 1).saturating_mul(1000));
    // A version that was applied just now has not started yet, so this one starts a second later.
    let imminent = last.map(|last| last.effective_from.0);
    let imminent =
        imminent.filter(|from| (next_second.0..next_second.0 + IMMINENT_MS).contains(from));
    let soonest = imminent.map_or(next_second, |from| TimestampMs(from + 1000));
    let from = command.effective_from.unwrap_or(soonest);
    // A price book that was written for an earlier release does not name these.
    let mut entries = command.entries.clone();
    let is_carried_over = |name: &str| {
        let is_sleep_price = name.starts_with(RESOURCE_PREFIX)
            && crate::cluster::version::current(state) >= crate::cluster::version::V3;
        name == EXPOSED_PORT || is_sleep_price
    };
    for (name, price) in last.iter().flat_map(|last| &last.entries) {
        if is_carried_over(name) {
            entries.entry(name.clone()).or_insert(*price);
        }
    }
    // Prices that equal the newest version's need no new version.
    let is_same = |last: &PriceVersion| {
        (last.minimum_seconds, &last.entries, &last.rules)
            == (command.minimum_seconds, &entries, &command.rules)
    };
    if last.is_some_and(|last| is_same(last) && last.effective_from <= from) {
        return Ok(book);
    }
    if from.since_ms(state.time) > AHEAD_MS_MAX {
        let rule = "at most a year ahead; check the date, and the clock in `cloudctl status`";
        return Err(Refusal::invalid("effective_from_ms", rule));
    }
    let rules = command.rules.clone();
    let added = book.add_version(state.time, from, command.minimum_seconds, entries, rules);
    added.map_err(refused)?;
    Ok(book)
}

/// Refuses a price for something that cannot be metered at the cluster's version.
fn check_resource_names(state: &State, entries: &BTreeMap<String, u64>) -> Result<(), Refusal> {
    let cluster_version = crate::cluster::version::current(state);
    let is_type = |name: &str| state.instance_types.get(&name.to_owned()).is_some();
    let is_known = |name: &str| {
        let is_sleeping_type = cluster_version >= crate::cluster::version::SLEEP
            && name.strip_prefix(RESOURCE_PREFIX).is_some_and(is_type);
        let is_exposed_port =
            cluster_version >= crate::cluster::version::UPLINK && name == EXPOSED_PORT;
        billable(state).any(|resource| resource == name) || is_sleeping_type || is_exposed_port
    };
    let Some(name) = entries.keys().find(|name| !is_known(name)) else {
        return Ok(());
    };
    let known_resources = RESOURCES.into_iter().filter(|resource| is_known(resource));
    let others = Vec::from_iter(known_resources).join(", ");
    let rule = format!(
        "`{name}` is not an instance type, nor one of {others}; `cloudctl type create` adds a type"
    );
    Err(Refusal::invalid("prices", rule))
}

/// Refuses an invalid currency, and any change once amounts are recorded in the current one.
fn check_currency(state: &State, currency: &str) -> Result<(), Refusal> {
    let has_money = |account: &crate::Account| {
        account.budget.is_some() || account.credit != nube_billing::invoice::Credit::default()
    };
    let is_used = !state.derived.billed.is_empty()
        || state
            .archives
            .iter()
            .any(|archive| archive.first_event.is_none())
        || state.accounts.iter().any(has_money);
    let truncated: String = currency.chars().take(20).collect();
    let escaped = truncated.escape_debug();
    let current = &state.prices.currency;
    let rule = if !code::is_currency(currency) {
        format!("`{escaped}` is not an ISO 4217 code such as EUR, USD or PLN")
    } else if is_used {
        format!(
            "it cannot change to {escaped}, because usage or credit is recorded in {current}; \
             keep {current}"
        )
    } else {
        return Ok(());
    };
    Err(Refusal::invalid("currency", rule))
}

fn refused(error: PriceError) -> Refusal {
    let field = match error {
        PriceError::InThePast { .. } | PriceError::NotLater { .. } => "effective_from_ms",
        PriceError::MinimumTooLong { .. } => "minimum_seconds",
        PriceError::BadDiscount => "discounts",
        _ => "prices",
    };
    Refusal::invalid(field, error.to_string())
}

pub(crate) fn apply(state: &mut State, command: &ApplyPrices) -> Result<Outcome, Refusal> {
    let book = changed(state, command)?;
    store(state, book);
    Ok(Outcome::Done)
}

pub(crate) fn cancel(state: &mut State) -> Result<Outcome, Refusal> {
    let mut book = PriceBook::clone(&state.prices);
    book.versions.truncate(started(state).max(1));
    store(state, book);
    Ok(Outcome::Done)
}

/// Prices a new resource from now on. It has no usage yet, so no past amount changes.
pub(crate) fn add_resource(state: &mut State, name: &str, price: u64) -> Result<(), Refusal> {
    let mut book = PriceBook::clone(&state.prices);
    for version in &mut book.versions[started(state).saturating_sub(1)..] {
        version.entries.entry(name.to_owned()).or_insert(price);
        check_entries(&version.entries).map_err(refused)?;
    }
    store(state, book);
    Ok(())
}

/// Replaces the price book, and updates the rows of all versions but the first.
fn store(state: &mut State, book: PriceBook) {
    for cancelled in state.prices.versions.iter().skip(book.versions.len()) {
        state.price_versions.remove(&cancelled.version);
    }
    for version in book.versions.iter().skip(1) {
        if state.price_versions.get(&version.version) != Some(version) {
            state.price_versions.put(version.clone());
        }
    }
    state.prices = Arc::new(book);
    // Previews of launches show prices.
    state.placement_revision = state.index;
}

/// Returns the part of the book that is stored as a singleton.
pub(crate) fn singleton(state: &State) -> PriceBook {
    PriceBook {
        currency: state.prices.currency.clone(),
        versions: state.prices.versions.iter().take(1).cloned().collect(),
    }
}

/// Completes a book that was read from the singleton.
pub(crate) fn load(state: &mut State) {
    let later = state.price_versions.iter().cloned();
    Arc::make_mut(&mut state.prices).versions.extend(later);
}

pub(crate) fn note_apply(state: &State, _: &ApplyPrices) -> Note {
    let newest = state
        .prices
        .versions
        .last()
        .map_or(0, |newest| newest.version);
    Note::new("price.apply", Kind::Price, format!("v{newest}"), "")
}

pub(crate) fn note_cancel(_: &State) -> Note {
    Note::new("price.cancel", Kind::Price, "", "")
}
