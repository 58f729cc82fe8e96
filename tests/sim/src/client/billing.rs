//! Client operations on prices, accounts, invoices and webhooks. They are drawn from the reference
//! state, so they may be outdated when they are applied.

use std::collections::BTreeMap;

use nube_billing::party::{Party, Seller};
use nube_billing::terms::{Rules, Terms};
use nube_billing::{DISK, IMAGE, UtcMonth};
use nube_state::billing::budget::{self, Action, Budget, Threshold};
use nube_state::billing::{account, books};
use nube_state::cluster::node::overcommit::Overcommit;
use nube_state::cluster::version;
use nube_state::command::{AddCredit, ApplyPrices, CreditInvoice};
use nube_state::network::address;
use nube_state::site::webhook::CreateWebhook;
use nube_state::{Command, InstanceType, State};
use nube_types::{Mib, Nanos, ProjectId, TimestampMs, WebhookId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::{LARGER, TYPE, name};

const CENT: i64 = 10_000_000;
/// The hourly price at which a second costs a cent.
const CENT_PER_SECOND: u64 = 3_600 * CENT.unsigned_abs();

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    // At the default prices a run costs less than a cent.
    let is_cheap = state.prices.versions.len() == 1 && version::current(state) >= version::BILLING;
    if is_cheap && random.random_bool(0.5) {
        return prices(random, state, project);
    }
    if let Some(command) = unblock(state, project).filter(|_| random.random_bool(0.1)) {
        return Some(command);
    }
    match random.random_range(0..100) {
        0..=3 => catalog(random, state, project, fresh),
        4..=10 => Some(limit(random, state, project)),
        11..=12 => Some(details(random, state, project)),
        13..=15 => webhook(random, state, project, fresh),
        16..=21 => invoice(random, state),
        _ => None,
    }
}

/// Ends what refuses launches, so that the other operations keep their effect.
fn unblock(state: &State, project: ProjectId) -> Option<Command> {
    if budget::admit(state, project).is_ok() {
        let retired = books::current(state).retired_types.first()?;
        return Some(Command::SetInstanceTypeRetired(retired.clone(), false));
    }
    let account = account::get_or_default(state, project);
    Some(match account.is_exhausted {
        _ if account.suspension.is_some() => Command::SuspendProject(project, None),
        true => Command::SetPrepaid(project, false),
        false => Command::SetBudget(project, None, None),
    })
}

pub(super) fn cents(random: &mut StdRng, most: i64) -> Nanos {
    Nanos(random.random_range(1..=most) * CENT)
}

fn prices(random: &mut StdRng, state: &State, project: ProjectId) -> Option<Command> {
    let mut entries = state.prices.versions.last()?.entries.clone();
    for resource in [TYPE, LARGER, DISK, IMAGE] {
        let price = random.random_range(CENT_PER_SECOND / 2..5 * CENT_PER_SECOND);
        entries.insert(resource.to_owned(), price);
    }
    if !state.address_pools.is_empty() {
        entries.insert(address::RESOURCE.to_owned(), CENT_PER_SECOND);
    }
    let terms = match random.random_bool(0.5) {
        true => Terms {
            monthly_cap: cents(random, 500).0.unsigned_abs(),
            ..Terms::default()
        },
        false => Terms {
            monthly_cap: 0,
            free: random.random_range(0..20),
            tiers: vec![(100, CENT_PER_SECOND)],
        },
    };
    let rules = Rules {
        terms: BTreeMap::from([(TYPE.to_owned(), terms)]),
        discounts: BTreeMap::from([(project, random.random_range(1..5_000))]),
    };
    let later = TimestampMs(state.time.0 + random.random_range(0..10_000));
    Some(Command::ApplyPrices(ApplyPrices {
        currency: random.random_bool(0.05).then(|| "PLN".to_owned()),
        effective_from: random.random_bool(0.2).then_some(later),
        minimum_seconds: [0, 5, 60][random.random_range(0..3)],
        entries,
        rules: random.random_bool(0.4).then_some(rules),
    }))
}

fn catalog(random: &mut StdRng, state: &State, project: ProjectId, fresh: &str) -> Option<Command> {
    Some(match random.random_range(0..8) {
        0..=1 => prices(random, state, project)?,
        2 => Command::CancelPrices(),
        3 => {
            let size = InstanceType {
                name: format!("m1.{fresh}"),
                vcpus: 8,
                memory: Mib(1_024),
                disk: Mib(1_024),
                for_containers: false,
                disk_limits: None,
                without_nesting: false,
                bandwidth_mbit: None,
                devices: None,
                releases_memory: false,
            };
            Command::CreateInstanceType(size, CENT_PER_SECOND)
        }
        4 => {
            let size = [TYPE, LARGER][random.random_range(0..2)];
            Command::SetInstanceTypeRetired(size.to_owned(), true)
        }
        _ => {
            let node = state.nodes.iter().choose(random)?.facts.id;
            let mut percent = || [None, Some(100), Some(400)][random.random_range(0..3)];
            let vcpus = percent();
            let disk = percent();
            Command::SetNodeOvercommit(
                node,
                Overcommit {
                    vcpus,
                    disk,
                    sleeping: None,
                },
            )
        }
    })
}

/// A budget or credit that lasts for seconds.
fn limit(random: &mut StdRng, state: &State, project: ProjectId) -> Command {
    match random.random_range(0..7) {
        0..=2 => {
            let spent = budget::spent(state, project, UtcMonth::containing(state.time));
            let candidates = [
                (50, Action::Warn),
                (90, Action::Refuse),
                (100, Action::Stop),
            ];
            let chosen = candidates.into_iter().filter(|_| random.random_bool(0.7));
            let thresholds = chosen.map(|(percent, action)| Threshold { percent, action });
            let budget = Budget {
                thresholds: thresholds.collect(),
                monthly: spent.saturating_add(cents(random, 1_000)),
            };
            Command::SetBudget(project, Some(budget), None)
        }
        3 => Command::SetPrepaid(project, random.random_bool(0.8)),
        _ => {
            let sign = if random.random_bool(0.1) { -1 } else { 1 };
            Command::AddCredit(AddCredit {
                project,
                amount: Nanos(sign * cents(random, 2_000).0),
                is_granted: random.random_bool(0.3),
                note: String::new(),
            })
        }
    }
}

fn details(random: &mut StdRng, state: &State, project: ProjectId) -> Command {
    let country = ["DE", "PL", "US"][random.random_range(0..3)];
    let party = Party {
        name: "Łódź Example".to_owned(),
        street: ["", "Example Street 1"][usize::from(random.random_bool(0.9))].to_owned(),
        city: "Example City".to_owned(),
        country: country.to_owned(),
        vat_id: format!("{country}123456789"),
        ..Party::default()
    };
    match random.random_range(0..6) {
        0 => Command::SetSeller(Box::new(Seller {
            party,
            vat_basis_points: 1_900,
            ..Seller::default()
        })),
        1 => Command::SetBuyer(project, Box::new(party)),
        2 => Command::RequestBuyer(project, random.random_bool(0.8).then(|| Box::new(party))),
        3 => Command::SetExchangeRate(books::first_open(state), cents(random, 500)),
        4 => {
            let next =
                nube_state::billing::invoice::numbering::next(state).0 + random.random_range(0..3);
            Command::SetNextInvoiceNumber(nube_billing::invoice::InvoiceNumber(next))
        }
        _ => Command::SetVatRate(project, random.random_bool(0.7).then_some(2_300)),
    }
}

fn webhook(random: &mut StdRng, state: &State, project: ProjectId, fresh: &str) -> Option<Command> {
    let existing = state
        .webhooks
        .iter()
        .choose(random)
        .map(|webhook| webhook.spec.key);
    Some(match (random.random_range(0..6), existing) {
        (0, _) => Command::AllowWebhookNetworks(vec!["10.0.5.0/24".parse().ok()?]),
        (1, Some(key)) => Command::DeleteWebhook(key),
        (2..=3, Some(key)) => Command::TestWebhook(key, key.0.unwrap_or(project)),
        _ => {
            let owner = random.random_bool(0.5).then_some(project);
            Command::CreateWebhook(CreateWebhook {
                key: (owner, WebhookId(random.random())),
                name: name(fresh),
                url: "https://example.com/hook".to_owned(),
            })
        }
    })
}

fn invoice(random: &mut StdRng, state: &State) -> Option<Command> {
    let month = books::first_open(state);
    if state.time >= month.end() {
        return Some(Command::ConfirmMonth(month));
    }
    let number = state.invoices.iter().choose(random)?.document.number;
    Some(match random.random_bool(0.4) {
        true => Command::SetInvoicePaid(number, random.random_bool(0.7)),
        false => Command::CreditInvoice(CreditInvoice {
            number,
            amount: random.random_bool(0.4).then(|| cents(random, 50)),
            reason: "an outage".to_owned(),
            reissue: random.random_bool(0.4),
        }),
    })
}
