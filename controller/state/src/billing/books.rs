//! The cluster's billing settings, and how far its months are closed. The table is empty until
//! something differs from the defaults.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use nube_billing::invoice::{ExchangeRate, InvoiceNumber};
use nube_billing::party::Seller;
use nube_billing::{Subject, UtcMonth};
use nube_types::net::IpPrefix;
use nube_types::{ProjectId, TimestampMs};

use crate::state::State;
use crate::table::Record;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Books {
    #[n(0)]
    pub seller: Option<Box<Seller>>,
    #[n(1)]
    pub retired_types: BTreeSet<String>,
    /// Internal networks that webhooks may reach.
    #[n(2)]
    pub webhook_networks: Vec<IpPrefix>,
    /// The newest month whose usage can no longer change.
    #[n(3)]
    pub sealed: Option<UtcMonth>,
    /// What is left to do for that month.
    #[n(4)]
    pub closing: Option<Closing>,
    /// An operator has allowed the months up to this one to close without further checks.
    #[n(5)]
    pub confirmed: Option<UtcMonth>,
    /// Earlier months predate invoices, and close only on request.
    #[n(6)]
    pub upgraded_in: Option<UtcMonth>,
    /// The type that each alias stands for.
    #[cbor(n(7), skip_if = "BTreeMap::is_empty")]
    pub type_aliases: BTreeMap<String, String>,
    /// See [`crate::cluster::clock`].
    #[n(8)]
    pub unconfirmed_since: Option<TimestampMs>,
    /// The exchange rates of the newest months that have one.
    #[cbor(n(9), skip_if = "BTreeMap::is_empty")]
    pub exchange_rates: BTreeMap<UtcMonth, ExchangeRate>,
    /// No invoice gets a lower number.
    #[n(10)]
    pub next_invoice: Option<InvoiceNumber>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Closing {
    /// The last project that was invoiced.
    #[n(0)]
    Invoicing(#[n(0)] Option<ProjectId>),
    /// The first subject that may still have rows to archive.
    #[n(1)]
    Archiving(#[n(0)] (ProjectId, Subject)),
}

impl Record for Books {
    type Key = u32;
    fn key(&self) -> u32 {
        0
    }
}

/// Returns the cluster's books, or the defaults if none were stored.
pub fn current(state: &State) -> &Books {
    static DEFAULTS: Books = Books {
        seller: None,
        retired_types: BTreeSet::new(),
        webhook_networks: Vec::new(),
        sealed: None,
        closing: None,
        confirmed: None,
        upgraded_in: None,
        type_aliases: BTreeMap::new(),
        unconfirmed_since: None,
        exchange_rates: BTreeMap::new(),
        next_invoice: None,
    };
    state.books.get(&0).unwrap_or(&DEFAULTS)
}

pub(crate) fn update(state: &mut State, change: impl FnOnce(&mut Books)) {
    let mut books = current(state).clone();
    change(&mut books);
    state.books.put(books);
}

/// Returns the instant before which usage can no longer change.
pub fn sealed_until(state: &State) -> TimestampMs {
    current(state).sealed.map_or(TimestampMs(0), UtcMonth::end)
}

/// Returns the oldest month that is not sealed.
pub fn first_open(state: &State) -> UtcMonth {
    let created = state
        .cluster
        .map_or(state.time, |cluster| cluster.created_at);
    let sealed = current(state).sealed;
    sealed.map_or_else(|| UtcMonth::containing(created), UtcMonth::next)
}

/// Returns the oldest month for which the project is not invoiced.
pub fn first_uninvoiced(state: &State, project: ProjectId) -> UtcMonth {
    let payer = crate::identity::child::payer(state, project);
    match (current(state).sealed, current(state).closing) {
        (Some(sealed), Some(Closing::Invoicing(last))) if Some(payer) > last => sealed,
        _ => first_open(state),
    }
}
