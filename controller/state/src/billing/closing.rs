//! Closes months in three steps, each in small entries so that no write waits long:
//!
//! 1. `SealMonth` fixes the month's usage.
//! 2. `IssueInvoices` carries the sums of some projects. The leader computes them outside `apply`,
//!    and any view of a sealed month gives the same sums.
//! 3. `archive` moves the rows out of memory.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_billing::invoice::is_billable;
use nube_billing::price::MINIMUM_SECONDS_MAX;
use nube_billing::statement::{Charge, Item};
use nube_billing::{Subject, UsageInterval, UtcMonth};
use nube_types::{ProjectId, TimestampMs};

use crate::billing::books::{self, Closing};
use crate::billing::{account, budget, invoice, ledger, usage};
use crate::cluster::event::Note;
use crate::cluster::node::Node;
use crate::cluster::{clock, version};
use crate::command::Command;
use crate::identity::child;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;

/// The minimum charge of a run is not known until this long after its start.
const GRACE_MS: u64 = MINIMUM_SECONDS_MAX as u64 * 1000;
/// How long a month waits for hosts that may have been down when it ended.
const HOST_WAIT_MS: u64 = 72 * 3_600_000;
/// After a restart of the whole cluster, hosts get this long to report the guests that had stopped.
const RESTART_WAIT_MS: u64 = 3_600_000;
/// An older month closes only on request: the clock may be wrong, and invoices cannot be undone.
const AUTOMATIC_MS: u64 = 62 * 86_400_000;
/// Invoices and their items in one entry, which takes a few milliseconds to apply.
const WEIGHT_PER_ENTRY: usize = 1_000;
/// The weight of an invoice without its items, each of which weighs 1.
const INVOICE_WEIGHT: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct IssueInvoices {
    #[n(0)]
    pub month: UtcMonth,
    /// The last project of the previous entry, so that none is skipped or invoiced twice.
    #[n(1)]
    pub after: Option<ProjectId>,
    #[n(2)]
    pub statements: BTreeMap<ProjectId, Vec<Item>>,
    #[n(3)]
    pub is_last: bool,
}

/// Returns the hosts with open intervals and no heartbeat since `since`. Those intervals may still
/// be cut back to the last heartbeat.
fn unproven(state: &State, since: TimestampMs) -> impl Iterator<Item = &Node> {
    let is_open = |subject| usage::newest(state, subject).is_some_and(UsageInterval::is_open);
    let silent = state
        .nodes
        .iter()
        .filter(move |node| node.last_seen < since);
    silent.filter(move |node| {
        let mut placed = state.instances_on(node.facts.id);
        placed.any(|instance| {
            instance.is_metered(state)
                || instance.is_billed_asleep()
                || is_open(Subject::Disk(instance.id))
        })
    })
}

/// Returns the instant before which the bill's lines are final.
pub fn settled_until(state: &State) -> TimestampMs {
    let oldest_heartbeat = unproven(state, state.time).map(|node| node.last_seen).min();
    let settled = TimestampMs(
        oldest_heartbeat
            .unwrap_or(state.time)
            .0
            .saturating_sub(GRACE_MS),
    );
    settled.max(books::sealed_until(state))
}

/// Returns why the oldest open month does not close although its time has come. `leading_ms` is
/// how long the leader has been in office.
pub fn blocked(state: &State, leading_ms: u64) -> Option<String> {
    if invoice::numbering::is_awaited(state) {
        return Some(invoice::numbering::AWAITED.to_owned());
    }
    let month = books::first_open(state);
    let overdue_ms = state.time.since_ms(month.end());
    if overdue_ms < GRACE_MS || books::current(state).confirmed >= Some(month) {
        return None;
    }
    if let Some(why) = invoice::vat::obstacle(state, month) {
        return Some(why);
    }
    if Some(month) < books::current(state).upgraded_in {
        return Some("it ended before the upgrade that introduced invoices".to_owned());
    }
    if clock::unconfirmed_since(state).is_some() {
        return Some("cluster time has skipped ahead, and is not confirmed".to_owned());
    }
    if overdue_ms > AUTOMATIC_MS {
        return Some("it ended more than 62 days ago by the cluster's clock".to_owned());
    }
    let has_waited = overdue_ms > HOST_WAIT_MS && leading_ms > RESTART_WAIT_MS;
    let is_unproven = unproven(state, month.end()).next().is_some()
        || state
            .instances
            .iter()
            .any(|instance| instance.is_catching_up(state.time));
    (is_unproven && !has_waited)
        .then(|| "a host with running instances has not reported since it ended".to_owned())
}

/// Defers the past months when invoices become available, as no seller could be set before.
pub(crate) fn defer_past_months(state: &mut State) {
    let month = UtcMonth::containing(state.time);
    if books::first_open(state) < month {
        books::update(state, |books| books.upgraded_in = Some(month));
    }
}

/// Returns the next commands, to be proposed in order. Invoicing reads the whole ledger.
pub fn plan(state: &State, leading_ms: u64) -> Vec<Command> {
    if invoice::numbering::is_awaited(state) {
        return Vec::new();
    }
    let books = books::current(state);
    if let (Some(month), Some(Closing::Invoicing(after))) = (books.sealed, books.closing) {
        return invoices(state, month, after);
    }
    let month = books::first_open(state);
    if version::current(state) < version::BILLING
        || state.time.since_ms(month.end()) < GRACE_MS
        || blocked(state, leading_ms).is_some()
    {
        return Vec::new();
    }
    // A limit can waive charges only while the month is open.
    let mut commands = budget::plan(state);
    commands.push(Command::SealMonth(month));
    commands
}

/// Returns every project's charges, from one pass over the ledger.
pub fn statements(state: &State, month: UtcMonth) -> BTreeMap<ProjectId, Vec<Item>> {
    let new_meter = |project| ledger::new_meter(state, &state.prices, project, month, state.time);
    let mut meters = BTreeMap::new();
    let mut intervals = state.usage.iter().peekable();
    // A subject's intervals are adjacent, so the meter is looked up once for each such stretch.
    while let Some(&&UsageInterval { project, .. }) = intervals.peek() {
        let meter = meters.entry(project).or_insert_with(|| new_meter(project));
        while let Some(interval) = intervals.next_if(|interval| interval.project == project) {
            meter.add(interval);
        }
    }
    let days = month.first_day().0..=month.last_day().0;
    let traffic = state.traffic_usage.iter();
    for row in traffic.filter(|row| days.contains(&row.day.into())) {
        let meter = meters
            .entry(row.project)
            .or_insert_with(|| new_meter(row.project));
        meter.add_traffic(row.price_version, row.bytes_out);
    }
    let finish = |(project, meter)| (project, ledger::finish(state, project, month, meter));
    meters.into_iter().map(finish).collect()
}

/// Returns the entries that invoice the projects after `after`, each of about
/// [`WEIGHT_PER_ENTRY`]. The last one ends the invoicing, and may be empty.
fn invoices(state: &State, month: UtcMonth, after: Option<ProjectId>) -> Vec<Command> {
    let empty_entry = |after| IssueInvoices {
        month,
        after,
        statements: BTreeMap::new(),
        is_last: false,
    };
    let mut commands = Vec::new();
    let mut entry = empty_entry(after);
    let mut weight = 0;
    let mut statements = statements(state, month);
    let is_child = |project: &ProjectId, _: &mut _| child::parent_of(state, *project).is_some();
    for (project, items) in Vec::from_iter(statements.extract_if(.., is_child)) {
        let line = invoice::child_line(state, project, &items);
        statements
            .entry(child::payer(state, project))
            .or_default()
            .extend(line);
    }
    for &account::Account { project, .. } in state.accounts.iter() {
        let charges = account::charge::in_month(state, project, month);
        statements
            .entry(project)
            .or_default()
            .extend_from_slice(charges);
    }
    for (project, items) in statements {
        if Some(project) <= after || !is_billable(&items, &state.prices.currency) {
            continue;
        }
        weight += INVOICE_WEIGHT + items.len();
        entry.statements.insert(project, items);
        if weight >= WEIGHT_PER_ENTRY {
            commands.push(std::mem::replace(&mut entry, empty_entry(Some(project))));
            weight = 0;
        }
    }
    entry.is_last = true;
    commands.push(entry);
    commands.into_iter().map(Command::IssueInvoices).collect()
}

/// Returns the refusal of a step that an earlier leader has already taken.
pub(crate) fn stale() -> Refusal {
    Refusal::invalid("month", "this step of closing is not the next one")
}

pub(crate) fn seal(state: &mut State, month: UtcMonth) -> Result<Outcome, Refusal> {
    let is_invoicing = matches!(books::current(state).closing, Some(Closing::Invoicing(_)));
    let is_due = state.time.since_ms(month.end()) >= GRACE_MS;
    if month != books::first_open(state) || is_invoicing || !is_due {
        return Err(stale());
    }
    books::update(state, |books| {
        books.sealed = Some(month);
        books.closing = Some(Closing::Invoicing(None));
    });
    let note = Note::new("invoice.close", Kind::Invoice, month, month);
    state.notes.push(note);
    Ok(Outcome::Done)
}

pub(crate) fn issue(state: &mut State, command: &IssueInvoices) -> Result<Outcome, Refusal> {
    let books = books::current(state);
    let month = command.month;
    let is_new = |project: &ProjectId| Some(*project) > command.after;
    let is_next_step =
        books.sealed == Some(month) && books.closing == Some(Closing::Invoicing(command.after));
    if !is_next_step
        || !command.statements.keys().all(is_new)
        || invoice::numbering::is_awaited(state)
    {
        return Err(stale());
    }
    for (project, items) in &command.statements {
        let credit = account::get_or_default(state, *project).credit;
        invoice::issue(state, (*project, month), items, credit, None);
        for item in items {
            if let Charge::Child { project: child, .. } = item.charge {
                state.children.update(&(*project, child), |child| {
                    child.invoiced = child.invoiced.saturating_add(item.exact);
                });
            }
        }
    }
    if command.is_last {
        child::forget_invoiced(state, month);
    }
    let last = command.statements.keys().next_back().copied();
    let closing = match command.is_last {
        true => Closing::Archiving((ProjectId(0), Subject::FIRST)),
        false => Closing::Invoicing(last.or(command.after)),
    };
    books::update(state, |books| books.closing = Some(closing));
    Ok(Outcome::Done)
}

pub(crate) fn confirm(state: &mut State, month: UtcMonth) -> Result<Outcome, Refusal> {
    if state.time.since_ms(month.end()) < GRACE_MS {
        let rule = format!("{month} can close one hour after its end at the earliest");
        return Err(Refusal::invalid("month", rule));
    }
    books::update(state, |books| {
        books.confirmed = books.confirmed.max(Some(month))
    });
    Ok(Outcome::Done)
}

pub(crate) fn note_confirm(_: &State, month: UtcMonth) -> Note {
    Note::new("invoice.confirm", Kind::Invoice, month, month)
}

/// Returns the earliest end that leaves a run's charges in sealed months as they were invoiced.
pub(crate) fn earliest_end(state: &State, run: &UsageInterval) -> TimestampMs {
    let sealed_until = books::sealed_until(state);
    if run.start >= sealed_until {
        return TimestampMs(0);
    }
    // A shorter run would owe more of the minimum charge.
    let start = TimestampMs(run.start_second() * 1000);
    let version = state.prices.version_at(start);
    let minimum_ms = version.map_or(0, |version| u64::from(version.minimum_seconds) * 1000);
    sealed_until.max(TimestampMs(start.0 + minimum_ms))
}
