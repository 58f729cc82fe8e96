//! Budgets and prepaid balances. The leader looks for limits that were reached, and proposes
//! `EnforceBudget`. That entry checks again, records each threshold so that it acts once, stops the
//! instances, and waives what they cost past the limit. The ledger keeps the true run times.

pub mod child_limit;
mod halt;
pub(crate) mod waiver;

use minicbor::{Decode, Encode};
use nube_billing::invoice::scale;
use nube_billing::{UtcMonth, statement};
use nube_types::limits::{AMOUNT_NANOS_MAX, NODE_SEEN_COMMIT_MS, THRESHOLDS_PER_BUDGET_MAX};
use nube_types::{Nanos, ProjectId, TimestampMs};

pub(crate) use self::halt::{close_unproven, halt_all, halt_outside_hours};
use self::waiver::Cause;
use crate::billing::account::{self, Account};
use crate::billing::books;
use crate::billing::ledger::Ledger;
use crate::cluster::clock;
use crate::cluster::event::Note;
use crate::command::Command;
use crate::compute::instance::Instance;
use crate::compute::instance::sleep::hold;
use crate::compute::timetable;
use crate::identity::{child, project};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::site::mail::{self, Topic};
use crate::site::webhook::{self, Notice};
use crate::state::State;

/// Each action includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Action {
    #[n(0)]
    Warn,
    #[n(1)]
    Refuse,
    #[n(2)]
    Stop,
}

impl Action {
    pub fn word(self) -> &'static str {
        match self {
            Self::Warn => "warn",
            Self::Refuse => "refuse",
            Self::Stop => "stop",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Threshold {
    #[n(0)]
    pub percent: u32,
    #[n(1)]
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Budget {
    /// The monthly amount, after discounts and without VAT and credit.
    #[n(0)]
    pub monthly: Nanos,
    /// The thresholds are sorted by percent and then by action, without duplicates.
    #[n(1)]
    pub thresholds: Vec<Threshold>,
}

impl Budget {
    pub fn amount(&self, threshold: Threshold) -> Nanos {
        scale(self.monthly, threshold.percent, 100)
    }

    /// Returns the amount at which the budget stops instances, if it does.
    fn hard_limit(&self) -> Option<Nanos> {
        let mut thresholds = self.thresholds.iter();
        let stop = thresholds.find(|threshold| threshold.action == Action::Stop)?;
        Some(self.amount(*stop))
    }

    fn check(&self) -> Result<(), Refusal> {
        if !(1..=AMOUNT_NANOS_MAX).contains(&self.monthly.0) {
            let rule = format!("above 0, and at most {}", Nanos(AMOUNT_NANOS_MAX).text(2));
            return Err(Refusal::invalid("monthly_nanos", rule));
        }
        let thresholds = &self.thresholds;
        let count = |action| {
            thresholds
                .iter()
                .filter(|threshold| threshold.action == action)
                .count()
        };
        let rule = if thresholds.len() > THRESHOLDS_PER_BUDGET_MAX {
            format!("at most {THRESHOLDS_PER_BUDGET_MAX}")
        } else if let Some(bad) = thresholds
            .iter()
            .find(|threshold| !(1..=1000).contains(&threshold.percent))
        {
            format!("{}% is not 1% to 1000%", bad.percent)
        } else if count(Action::Refuse).max(count(Action::Stop)) > 1 {
            "at most one refuses, and at most one stops".to_owned()
        } else {
            return Ok(());
        };
        Err(Refusal::invalid("thresholds", rule))
    }
}

/// What the limits did in one month, and what the operator has added to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct BudgetMonth {
    #[n(0)]
    pub reached: Vec<Threshold>,
    /// Compute time past the budget's hard limit, which is not charged while that limit stays.
    #[n(1)]
    pub waived: Nanos,
    /// Compute time past the end of the prepaid credit.
    #[n(2)]
    pub waived_for_credit: Nanos,
    /// See [`account::charge`].
    #[cbor(n(3), skip_if = "Vec::is_empty")]
    pub charges: Vec<statement::Item>,
    /// A child's share of the compute time past its parent's budget.
    #[n(4)]
    pub waived_for_parent: Option<Nanos>,
    /// Compute time past the limit that a child's parent has set.
    #[n(5)]
    pub waived_for_child_limit: Option<Nanos>,
}

/// Returns the net charges of one month that is not invoiced, with those of the project's children.
pub fn spent(state: &State, project: ProjectId, month: UtcMonth) -> Nanos {
    let net = |member| statement::net(&Ledger::live(state, member).items(month));
    child::family(state, project).map(net).sum()
}

/// Returns the net charges of all months that are not invoiced.
pub fn uninvoiced(state: &State, project: ProjectId) -> Nanos {
    let months = books::first_uninvoiced(state, project).through(UtcMonth::containing(state.time));
    let charged = |month| statement::net(account::charge::in_month(state, project, month));
    months
        .map(|month| spent(state, project, month).saturating_add(charged(month)))
        .sum()
}

/// Returns the net usage that the credit still pays for. It is negative if that is overdrawn.
pub fn credit_left(state: &State, account: &Account) -> Nanos {
    let currency = &state.prices.currency;
    let covered = account.credit.covers(account.vat(state), currency);
    covered.saturating_sub(uninvoiced(state, account.project))
}

/// Returns the strongest action that applies now.
pub fn in_force(state: &State, project: ProjectId) -> Option<Action> {
    let account = state.accounts.get(&project)?;
    let month = account.months.get(&UtcMonth::containing(state.time));
    let reached = month.into_iter().flat_map(|month| &month.reached);
    let is_forced = account.is_exhausted
        || account.suspension.is_some()
        || child::get(state, project).is_some_and(|child| child.has_ended())
        || is_at_child_limit(state, project);
    let parent_action = account.parent.and_then(|parent| in_force(state, parent));
    reached
        .map(|threshold| threshold.action)
        .chain(is_forced.then_some(Action::Stop))
        .chain(parent_action)
        .max()
}

/// Returns whether a hard limit or the hours of its class keep the project's instances from running.
pub fn is_halted(state: &State, project: ProjectId) -> bool {
    in_force(state, project) == Some(Action::Stop) || timetable::is_closed(state, project)
}

fn is_at_child_limit(state: &State, project: ProjectId) -> bool {
    let month = UtcMonth::containing(state.time);
    child::get(state, project).is_some_and(|child| child_limit::has_acted(child, month))
}

/// Returns whether the project's instances sleep at a hard limit. A suspension or an end stops them.
pub fn sleeps_at_limit(state: &State, project: ProjectId) -> bool {
    let has_chosen = |id| {
        state
            .accounts
            .get(&id)
            .is_some_and(|account| account.sleeps_at_limit)
    };
    let is_chosen = match child::get(state, project) {
        Some(child) if child.has_ended() => false,
        Some(child) => child.limits.sleeps_at_limit || has_chosen(project),
        None => has_chosen(project),
    };
    is_chosen && account::suspension::reason(state, project).is_none()
}

/// Refuses anything that would add to the bill, while a limit is in force or the ledger is full.
pub fn admit(state: &State, project: ProjectId) -> Result<(), Refusal> {
    check_limit(state, project)?;
    crate::billing::ledger::check_room(state, project)
}

/// Refuses while a budget, used-up credit or a suspension is in force that refuses or stops.
pub fn check_limit(state: &State, project: ProjectId) -> Result<(), Refusal> {
    if project::closure::running(state, project).is_some() {
        return Err(Refusal::SpendingLimit {
            project: account::project_name(state, project),
            why: "it is being closed".to_owned(),
        });
    }
    if in_force(state, project) < Some(Action::Refuse) {
        return Ok(());
    }
    let account = account::get_or_default(state, project);
    let why = match account.is_exhausted {
        _ if account::suspension::reason(state, project).is_some() => {
            "the operator has suspended it; contact support"
        }
        _ if child::get(state, project).is_some_and(|child| child.has_ended()) => {
            "it has ended; an admin of its parent project can extend it"
        }
        _ if is_at_child_limit(state, project) => {
            "it has reached its spending limit; an admin of its parent project can raise it"
        }
        _ if account.parent.and_then(|parent| in_force(state, parent)) >= Some(Action::Refuse) => {
            "its parent project has used up its budget or credit; ask an admin of the parent"
        }
        true => "its prepaid credit is used up; ask the operator to add credit",
        false => {
            "it has reached its budget; a project admin can raise it with `cloudctl budget set`"
        }
    };
    Err(Refusal::SpendingLimit {
        project: account::project_name(state, project),
        why: why.to_owned(),
    })
}

/// Returns the limits that are reached and have not acted yet.
fn newly_reached(state: &State, account: &Account) -> Vec<Notice> {
    let mut notices = Vec::new();
    if clock::unconfirmed_since(state).is_some() {
        return notices;
    }
    if let Some(budget) = &account.budget {
        for month in books::first_open(state).through(UtcMonth::containing(state.time)) {
            let reached = account
                .months
                .get(&month)
                .map(|record| record.reached.as_slice());
            let spent = spent(state, account.project, month);
            let is_new = |threshold: &&Threshold| {
                !reached.unwrap_or_default().contains(threshold)
                    && spent >= budget.amount(**threshold)
            };
            let new = budget.thresholds.iter().filter(is_new);
            notices.extend(new.map(|threshold| Notice::Threshold {
                month,
                threshold: *threshold,
                monthly: budget.monthly,
                spent,
            }));
        }
    }
    if account.is_prepaid && !account.is_exhausted && credit_left(state, account).0 <= 0 {
        notices.push(Notice::CreditExhausted);
    }
    if let Some(child) = child::get(state, account.project) {
        notices.extend(child_limit::newly_reached(state, child));
    }
    notices
}

/// Returns the commands that the leader must propose for limits of money and of time.
pub fn plan(state: &State) -> Vec<Command> {
    let accounts = state.accounts.iter();
    let due = accounts.filter(|account| !newly_reached(state, account).is_empty());
    // After an outage of the controllers, wait until the hosts have reported or timed out.
    let has_unknown_usage = |instance: &Instance| {
        let node = state.nodes.get(&instance.node);
        node.is_some_and(|node| node.reachable && is_stale(state, node.last_seen))
            || instance.is_catching_up(state.time)
    };
    due.filter(|account| {
        !child::family(state, account.project)
            .flat_map(|member| state.instances_of(member, None))
            .any(has_unknown_usage)
    })
    .map(|account| Command::EnforceBudget(account.project))
    .chain(hold::plan(state))
    .chain(child::end::plan(state))
    .chain(crate::identity::class::plan(state))
    .chain(crate::compute::lab::together::plan(state))
    .collect()
}

pub(crate) fn enforce(state: &mut State, project: ProjectId) -> Result<Outcome, Refusal> {
    act_and_waive(state, project);
    Ok(Outcome::Done)
}

/// Carries out the limits that were newly reached, and waives what was used past them. It must
/// precede any change to what the limits depend on.
pub(crate) fn act_and_waive(state: &mut State, project: ProjectId) {
    for notice in act(state, project) {
        match notice {
            Notice::Threshold {
                month,
                threshold,
                monthly,
                ..
            } if threshold.action == Action::Stop => {
                let limit = scale(monthly, threshold.percent, 100);
                let excess = spent(state, project, month).saturating_sub(limit);
                waiver::grant(state, project, month, Cause::Budget, excess);
            }
            Notice::ChildLimit { month, limit } => {
                let used =
                    child::get(state, project).map(|child| child_limit::used(state, child, month));
                let excess = used.unwrap_or_default().saturating_sub(limit);
                waiver::grant(state, project, month, Cause::ChildLimit, excess);
            }
            Notice::CreditExhausted => {
                // The overdraft is waived from the newest month backwards.
                let open = books::first_open(state).through(UtcMonth::containing(state.time));
                for month in open.rev() {
                    let left = credit_left(state, &account::get_or_default(state, project));
                    let excess = Nanos(0).saturating_sub(left);
                    waiver::grant(state, project, month, Cause::Credit, excess);
                }
            }
            _ => {}
        }
    }
}

/// Carries out the limits that were newly reached, and returns them.
fn act(state: &mut State, project: ProjectId) -> Vec<Notice> {
    let mut account = account::get_or_default(state, project);
    let notices = newly_reached(state, &account);
    if notices.is_empty() {
        return notices;
    }
    for notice in &notices {
        let note = match notice {
            Notice::Threshold {
                month,
                threshold: threshold @ Threshold { percent, action },
                monthly,
                ..
            } => {
                let reached = &mut account.months.entry(*month).or_default().reached;
                reached.push(*threshold);
                let monthly = monthly.text(2);
                let currency = &state.prices.currency;
                let action = action.word();
                let detail = format!("{percent}% of {monthly} {currency} in {month}: {action}");
                account::note("budget.threshold", state, project).detail(detail)
            }
            Notice::ChildLimit { month, limit } => {
                let key = (child::payer(state, project), project);
                state
                    .children
                    .update(&key, |child| child.limit_reached_in = Some(*month));
                let detail = format!("{} {}", limit.text(2), state.prices.currency);
                account::note("child.limit", state, project).detail(detail)
            }
            _ => {
                account.is_exhausted = true;
                account::note("credit.exhausted", state, project)
            }
        };
        webhook::announce(state, project, note, notice);
    }
    put(state, account);
    for notice in &notices {
        mail::notify(state, project, Topic::Notice(notice.clone()));
    }
    if in_force(state, project) == Some(Action::Stop) {
        halt_all(state, project);
    }
    notices
}

/// Returns whether a heartbeat is so old that the host has missed several in the log.
fn is_stale(state: &State, last_seen: TimestampMs) -> bool {
    state.time.since_ms(last_seen) > 4 * NODE_SEEN_COMMIT_MS
}

/// Changes an account. The old limits act first, so that their excess is waived.
pub(crate) fn change(state: &mut State, project: ProjectId, edit: impl FnOnce(&mut Account)) {
    act_and_waive(state, project);
    let mut account = account::get_or_default(state, project);
    edit(&mut account);
    state.accounts.put(account);
    review(state, project);
}

/// Lifts the limits that no longer apply, and carries out those that do. Nothing is waived: a
/// lower limit must not cancel earlier usage.
pub(crate) fn review(state: &mut State, project: ProjectId) {
    let mut account = account::get_or_default(state, project);
    account.is_exhausted &= account.is_prepaid && credit_left(state, &account).0 <= 0;
    let now = UtcMonth::containing(state.time);
    if let Some(month) = account.months.get_mut(&now) {
        let spent = spent(state, project, now);
        let applies = |budget: &Budget, threshold: &Threshold| {
            budget.thresholds.contains(threshold) && spent >= budget.amount(*threshold)
        };
        let budget = account.budget.as_ref();
        month
            .reached
            .retain(|threshold| budget.is_some_and(|budget| applies(budget, threshold)));
    }
    put(state, account);
    act(state, project);
}

/// Stores the account without its invoiced months, because their invoices show what was waived.
fn put(state: &mut State, mut account: Account) {
    let first = books::first_uninvoiced(state, account.project);
    // A child has no invoice of its own, so it keeps them.
    if account.parent.is_none() {
        account.months.retain(|month, _| *month >= first);
    }
    state.accounts.put(account);
}

/// Returns a short hash of the project's budget, which reveals a concurrent change.
pub fn etag(state: &State, project: ProjectId) -> u64 {
    let account = state.accounts.get(&project);
    let budget = account.and_then(|account| account.budget.as_ref());
    let mut hasher = blake3::Hasher::new();
    hasher.update(&budget.map_or(0, |budget| budget.monthly.0).to_be_bytes());
    for threshold in budget.into_iter().flat_map(|budget| &budget.thresholds) {
        hasher.update(&threshold.percent.to_be_bytes());
        hasher.update(threshold.action.word().as_bytes());
    }
    let mut etag = [0; 8];
    hasher.finalize_xof().fill(&mut etag);
    u64::from_be_bytes(etag)
}

pub(crate) fn set(
    state: &mut State,
    project: ProjectId,
    budget: Option<Budget>,
    if_etag: Option<u64>,
) -> Result<Outcome, Refusal> {
    project::find(state, project)?;
    if if_etag.is_some_and(|expected| expected != etag(state, project)) {
        let (kind, reference) = (Kind::Project, project.to_string());
        return Err(Refusal::StaleName { kind, reference });
    }
    budget.as_ref().map_or(Ok(()), Budget::check)?;
    let first = books::first_open(state);
    let now = UtcMonth::containing(state.time);
    act_and_waive(state, project);
    // What the new budget covers is charged after all. Otherwise a tenant could compute for free by
    // reaching and raising a limit in turn.
    let limit = budget
        .as_ref()
        .and_then(Budget::hard_limit)
        .unwrap_or(Nanos(i64::MAX));
    let room = limit
        .saturating_sub(spent(state, project, now))
        .max(Nanos(0));
    waiver::take_back(state, project, Cause::Budget, room);
    let mut account = account::get_or_default(state, project);
    // A new budget does not apply to months that have ended.
    let thresholds = budget.as_ref().map(|budget| budget.thresholds.clone());
    for month in first.through(now).filter(|month| *month < now) {
        account.months.entry(month).or_default().reached = thresholds.clone().unwrap_or_default();
    }
    account.budget = budget;
    account.warned_at = None;
    state.accounts.put(account);
    review(state, project);
    Ok(Outcome::Done)
}

pub(crate) fn note_set(
    state: &State,
    project: ProjectId,
    budget: Option<Budget>,
    _: Option<u64>,
) -> Note {
    let Some(budget) = budget else {
        return account::note("budget.delete", state, project);
    };
    let mut detail = format!("{} {}", budget.monthly.text(2), state.prices.currency);
    for Threshold { percent, action } in budget.thresholds {
        detail += &format!(", {} at {percent}%", action.word());
    }
    account::note("budget.set", state, project).detail(detail)
}
