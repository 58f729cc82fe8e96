//! A project's billing account: its details as a buyer, its credit and its budget. The record
//! outlives the project, whose last month is invoiced after it was deleted.

pub mod charge;
pub mod payment;
pub mod suspension;

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_billing::invoice::Credit;
use nube_billing::party::{self, Party, Seller, Vat};
use nube_billing::terms::BASIS_POINTS;
use nube_billing::{UtcDay, UtcMonth, code};
use nube_types::limits::AMOUNT_NANOS_MAX;
use nube_types::{Name, Nanos, ProjectId, TimestampMs};

use crate::billing::budget::{self, Budget, BudgetMonth};
use crate::billing::{books, ledger};
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::identity::project::{self, Project};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::site::mail::{self, Topic};
use crate::state::State;
use crate::table::Record;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Account {
    #[n(0)]
    pub project: ProjectId,
    /// The name that the project had, once it is deleted.
    #[n(1)]
    pub last_name: Option<Name>,
    #[n(2)]
    pub buyer: Option<Box<Party>>,
    /// The operator's VAT rate for this buyer, in basis points.
    #[n(3)]
    pub vat_rate: Option<u32>,
    #[n(4)]
    pub credit: Credit,
    /// Instances stop when the credit is used up.
    #[n(5)]
    pub is_prepaid: bool,
    /// The prepaid credit is used up, and none was added since.
    #[n(6)]
    pub is_exhausted: bool,
    #[n(7)]
    pub budget: Option<Budget>,
    /// Months that are not invoiced.
    #[n(8)]
    pub months: BTreeMap<UtcMonth, BudgetMonth>,
    /// Details that would lower VAT, and wait for the operator's approval.
    #[n(9)]
    pub pending_buyer: Option<Box<Party>>,
    /// The operator's reason. It acts like a limit that stops instances.
    #[n(10)]
    pub suspension: Option<String>,
    /// The last warning of low funds, unless the budget or the credit has changed since.
    #[n(11)]
    pub warned_at: Option<TimestampMs>,
    /// How many notices were mailed on the day of the last one.
    #[n(12)]
    pub notices: Option<(UtcDay, u32)>,
    /// The addresses of a deleted project's admins, who get its last invoice.
    #[cbor(n(13), skip_if = "Vec::is_empty")]
    pub last_admins: Vec<String>,
    /// The tenant has entered `buyer`, and it did not lower VAT then.
    #[cbor(n(14), skip_if = "std::ops::Not::not")]
    pub is_buyer_unapproved: bool,
    /// The project that pays for this one.
    #[n(15)]
    pub parent: Option<ProjectId>,
    /// At a hard limit, instances sleep instead of stopping.
    #[cbor(n(16), skip_if = "std::ops::Not::not")]
    pub sleeps_at_limit: bool,
}

impl Record for Account {
    type Key = ProjectId;
    fn key(&self) -> ProjectId {
        self.project
    }
}

impl Account {
    pub fn vat(&self, state: &State) -> Vat {
        self.vat_as(state, self.buyer.as_deref())
    }

    /// Returns whether the buyer pays less VAT than one without details, ignoring any override.
    fn buyer_lowers_vat(&self, state: &State) -> bool {
        let automatic = Self {
            vat_rate: None,
            ..self.clone()
        };
        automatic.vat(state).basis_points() < automatic.vat_as(state, None).basis_points()
    }

    fn vat_as(&self, state: &State, buyer: Option<&Party>) -> Vat {
        let seller = books::current(state).seller.as_deref();
        match version::current(state) >= version::ACCOUNTING {
            true => Vat::between(seller, buyer, self.vat_rate),
            false => Vat::by_place(seller, buyer, self.vat_rate, |party| &party.country),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AddCredit {
    #[n(0)]
    pub project: ProjectId,
    /// Negative to take credit back.
    #[n(1)]
    pub amount: Nanos,
    #[n(2)]
    pub is_granted: bool,
    #[n(3)]
    pub note: String,
}

/// Returns a copy of the account, with defaults if there is no record.
pub fn get_or_default(state: &State, project: ProjectId) -> Account {
    state.accounts.get(&project).cloned().unwrap_or(Account {
        project,
        last_name: None,
        buyer: None,
        vat_rate: None,
        credit: Credit::default(),
        is_prepaid: false,
        is_exhausted: false,
        budget: None,
        months: BTreeMap::new(),
        pending_buyer: None,
        suspension: None,
        warned_at: None,
        notices: None,
        last_admins: Vec::new(),
        is_buyer_unapproved: false,
        parent: None,
        sleeps_at_limit: false,
    })
}

/// Returns the name of a project, also of a deleted one, or its id if the name is unknown.
pub fn project_name(state: &State, project: ProjectId) -> String {
    let existing = state.projects.get(&project).map(|project| &project.name);
    let name = existing.or_else(|| state.accounts.get(&project)?.last_name.as_ref());
    name.map_or_else(|| project.to_string(), ToString::to_string)
}

/// Keeps what the last invoice of a deleted project needs, if the project has a billing history.
pub(crate) fn forget_project(state: &mut State, project: &Project, admins: Vec<String>) {
    let has_history = ledger::subjects(state, project.id).next().is_some()
        || crate::billing::invoice::of_project(state, project.id)
            .next()
            .is_some()
        || state.accounts.get(&project.id).is_some();
    if has_history && version::current(state) >= version::BILLING {
        budget::act_and_waive(state, project.id);
        state.accounts.put(Account {
            last_name: Some(project.name.clone()),
            last_admins: if version::current(state) >= version::V3 {
                admins
            } else {
                Vec::new()
            },
            budget: None,
            is_prepaid: false,
            pending_buyer: None,
            ..get_or_default(state, project.id)
        });
    }
}

/// Converts a rule that a party's details violate into a refusal.
pub(crate) fn broken((field, rule): party::Broken) -> Refusal {
    Refusal::invalid(field, rule)
}

pub(crate) fn set_seller(state: &mut State, seller: &Seller) -> Result<Outcome, Refusal> {
    seller.check().map_err(broken)?;
    // Another VAT rate changes what paid credit covers, so the limits of prepaid accounts act
    // before the change and are reviewed after it.
    let prepaid = state.accounts.iter().filter(|account| account.is_prepaid);
    let prepaid: Vec<_> = prepaid.map(|account| account.project).collect();
    for project in &prepaid {
        budget::act_and_waive(state, *project);
    }
    // Buyer details that needed no approval under the old seller may lower VAT under the new one.
    let unapproved = state
        .accounts
        .iter()
        .filter(|account| account.is_buyer_unapproved && !account.buyer_lowers_vat(state));
    let not_lowering_vat: Vec<_> = unapproved.map(|account| account.project).collect();
    books::update(state, |books| books.seller = Some(seller.clone().into()));
    for project in not_lowering_vat {
        ask_for_approval_if_needed(state, project);
    }
    for project in prepaid {
        budget::review(state, project);
    }
    Ok(Outcome::Done)
}

/// Details that a tenant has entered need approval as soon as they lower VAT.
fn ask_for_approval_if_needed(state: &mut State, project: ProjectId) {
    let mut account = get_or_default(state, project);
    if account.buyer_lowers_vat(state) {
        let entered = account.buyer.take();
        account.pending_buyer = account.pending_buyer.or(entered);
        account.is_buyer_unapproved = false;
        state.accounts.put(account);
        state.notes.push(note_request(state, project, None));
    }
}

pub(crate) fn set_buyer(
    state: &mut State,
    project: ProjectId,
    buyer: Box<Party>,
) -> Result<Outcome, Refusal> {
    check_invoiced(state, project)?;
    buyer.check().map_err(broken)?;
    budget::change(state, project, |account| {
        account.buyer = Some(buyer);
        account.pending_buyer = None;
        account.is_buyer_unapproved = false;
    });
    Ok(Outcome::Done)
}

/// Sets a tenant's buyer details at once, unless they lower VAT: then they wait for the operator's
/// approval. `None` drops the details that wait.
pub(crate) fn request_buyer(
    state: &mut State,
    project: ProjectId,
    buyer: Option<Box<Party>>,
) -> Result<Outcome, Refusal> {
    check_invoiced(state, project)?;
    let mut account = get_or_default(state, project);
    if let Some(buyer) = &buyer {
        buyer.check().map_err(broken)?;
        // The operator's override may end later, so the rates without it are compared too.
        let automatic = Account {
            vat_rate: None,
            ..account.clone()
        };
        let lowers_vat = |account: &Account| {
            account.vat_as(state, Some(buyer)).basis_points() < account.vat(state).basis_points()
        };
        if !lowers_vat(&account) && !lowers_vat(&automatic) {
            set_buyer(state, project, buyer.clone())?;
            if version::current(state) >= version::V3 {
                state
                    .accounts
                    .update(&project, |account| account.is_buyer_unapproved = true);
            }
            return Ok(Outcome::Done);
        }
    }
    account.pending_buyer = buyer;
    state.accounts.put(account);
    Ok(Outcome::Done)
}

pub(crate) fn set_vat_rate(
    state: &mut State,
    project: ProjectId,
    rate: Option<u32>,
) -> Result<Outcome, Refusal> {
    check_invoiced(state, project)?;
    if rate.is_some_and(|rate| rate > BASIS_POINTS) {
        let rule = format!("0 to {BASIS_POINTS}");
        return Err(Refusal::invalid("basis_points", rule));
    }
    budget::change(state, project, |account| account.vat_rate = rate);
    Ok(Outcome::Done)
}

pub(crate) fn set_prepaid(
    state: &mut State,
    project: ProjectId,
    is_prepaid: bool,
) -> Result<Outcome, Refusal> {
    check_invoiced(state, project)?;
    budget::change(state, project, |account| account.is_prepaid = is_prepaid);
    Ok(Outcome::Done)
}

/// Refuses unless the project exists and gets invoices of its own.
fn check_invoiced(state: &State, project: ProjectId) -> Result<(), Refusal> {
    project::find(state, project)?;
    crate::identity::child::check_pays_itself(state, project)
}

pub(crate) fn set_sleep_at_limit(
    state: &mut State,
    project: ProjectId,
    sleeps: bool,
) -> Result<Outcome, Refusal> {
    project::find(state, project)?;
    state.accounts.put(Account {
        sleeps_at_limit: sleeps,
        ..get_or_default(state, project)
    });
    Ok(Outcome::Done)
}

pub(crate) fn note_sleep_at_limit(state: &State, project: ProjectId, sleeps: bool) -> Note {
    note("budget.at_limit", state, project).detail(if sleeps { "sleep" } else { "stop" })
}

/// Suspends the project, or resumes it if `reason` is `None`. Its instances then stay stopped.
pub(crate) fn suspend(
    state: &mut State,
    project: ProjectId,
    reason: Option<String>,
) -> Result<Outcome, Refusal> {
    project::find(state, project)?;
    party::check_text("reason", reason.as_deref().unwrap_or_default()).map_err(broken)?;
    if get_or_default(state, project).suspension != reason {
        budget::change(state, project, |account| {
            account.suspension.clone_from(&reason)
        });
        if reason.is_some() {
            budget::halt_all(state, project);
        }
        mail::queue(state, Some(project), Topic::Suspension(reason));
    }
    Ok(Outcome::Done)
}

/// Refuses an amount that an invoice could not show.
pub(crate) fn check_amount(state: &State, amount: Nanos) -> Result<(), Refusal> {
    let unit = code::minor_unit(&state.prices.currency);
    if amount.0 == 0 || amount.0 % unit.0 != 0 {
        let amount = amount.text(2);
        let unit = unit.text(2);
        let rule = format!("{amount} must be a multiple of {unit}, and not zero");
        return Err(Refusal::invalid("amount_nanos", rule));
    }
    Ok(())
}

fn add_credit(state: &mut State, command: &AddCredit) -> Result<Outcome, Refusal> {
    // What a deleted project has left can be paid back.
    let is_refund = command.amount.0 < 0 && version::current(state) >= version::ACCOUNTING;
    if !is_refund || state.accounts.get(&command.project).is_none() {
        check_invoiced(state, command.project)?;
    }
    check_amount(state, command.amount)?;
    party::check_text("note", &command.note).map_err(broken)?;
    let mut credit = get_or_default(state, command.project).credit;
    let balance = match command.is_granted {
        true => &mut credit.granted,
        false => &mut credit.paid,
    };
    let sum = balance.saturating_add(command.amount);
    if !(0..=AMOUNT_NANOS_MAX).contains(&sum.0) {
        let current = balance.text(2);
        let max = Nanos(AMOUNT_NANOS_MAX).text(2);
        let rule = format!("this kind of credit is {current} now, and must stay from 0 to {max}");
        return Err(Refusal::invalid("amount_nanos", rule));
    }
    *balance = sum;
    budget::change(state, command.project, |account| {
        account.credit = credit;
        account.warned_at = None;
    });
    Ok(Outcome::Done)
}

/// Returns an event about a project's account.
pub(crate) fn note(action: &'static str, state: &State, project: ProjectId) -> Note {
    Note::new(action, Kind::Project, project, project_name(state, project)).in_project(project)
}

pub(crate) fn note_seller(_: &State, seller: &Seller) -> Note {
    Note::new("invoice.seller", Kind::Invoice, "", "").detail(&seller.party.name)
}

pub(crate) fn note_buyer(state: &State, project: ProjectId, buyer: impl AsRef<Party>) -> Note {
    let buyer = buyer.as_ref();
    let detail = format!("{}, {} {}", buyer.name, buyer.country, buyer.vat_id);
    note("invoice.buyer", state, project).detail(detail.trim_end())
}

pub(crate) fn note_request(state: &State, project: ProjectId, buyer: Option<Box<Party>>) -> Note {
    match (buyer, get_or_default(state, project).pending_buyer) {
        (Some(buyer), None) => note_buyer(state, project, buyer),
        (_, Some(pending)) => {
            let detail = format!("{}, {} {}", pending.name, pending.country, pending.vat_id);
            note("invoice.buyer_request", state, project).detail(detail.trim_end())
        }
        (None, None) => note("invoice.buyer_reject", state, project),
    }
}

pub(crate) fn note_vat_rate(state: &State, project: ProjectId, rate: Option<u32>) -> Note {
    let rate = rate.map(|rate| format!("{}.{:02}%", rate / 100, rate % 100));
    note("invoice.vat", state, project).detail(rate.unwrap_or_else(|| "automatic".to_owned()))
}

pub(crate) fn note_prepaid(state: &State, project: ProjectId, is_prepaid: bool) -> Note {
    note("credit.prepaid", state, project).detail(if is_prepaid { "on" } else { "off" })
}

pub(crate) fn note_credit(state: &State, command: &AddCredit) -> Note {
    let kind = if command.is_granted {
        "granted"
    } else {
        "paid"
    };
    let amount = command.amount.text(2);
    let currency = &state.prices.currency;
    let detail = format!("{amount} {currency} {kind} {}", command.note);
    note("credit.add", state, command.project).detail(detail.trim_end())
}

pub(crate) fn note_suspend(state: &State, project: ProjectId, reason: Option<String>) -> Note {
    match reason {
        Some(reason) => note("project.suspend", state, project).detail(reason),
        None => note("project.resume", state, project),
    }
}
