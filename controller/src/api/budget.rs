//! The budget service, and how long a project's money lasts.

use nube_billing::invoice::scale;
use nube_billing::round::price_of;
use nube_billing::terms::BASIS_POINTS;
use nube_billing::{Subject, UtcMonth, party};
use nube_proto::v1;
use nube_proto::v1::budget_service_server::BudgetService;
use nube_state::budget::{self, Action, Budget, Threshold};
use nube_state::command::AddCredit;
use nube_state::ledger::{self, Ledger};
use nube_state::{Command, DesiredState, InstanceState, State, account, usage};
use nube_types::limits::THRESHOLDS_PER_BUDGET_MAX;
use nube_types::{Nanos, ProjectId};
use tonic::{Request, Response, Status};

use super::mutate::{self, Change, mutate};
use crate::archive::{Reader, with_reader};
use crate::auth::{self, Caller, Permit};
use crate::context::SharedContext;
use crate::replica::view::View;
use crate::wire::{convert, status};

pub struct Service(pub SharedContext);

fn action(action: Action) -> v1::BudgetAction {
    match action {
        Action::Warn => v1::BudgetAction::Warn,
        Action::Refuse => v1::BudgetAction::Refuse,
        Action::Stop => v1::BudgetAction::Stop,
    }
}

fn thresholds(given: &[v1::BudgetThreshold]) -> Result<Vec<Threshold>, Status> {
    if given.len() > THRESHOLDS_PER_BUDGET_MAX {
        let rule = format!("at most {THRESHOLDS_PER_BUDGET_MAX}");
        return Err(status::invalid("thresholds", rule));
    }
    let threshold = |given: &v1::BudgetThreshold| {
        let all = [Action::Warn, Action::Refuse, Action::Stop];
        let found = all.into_iter().find(|it| action(*it) == given.action());
        let action = found.ok_or_else(|| status::invalid("action", "warn, refuse or stop"))?;
        let percent = given.percent;
        Ok(Threshold { percent, action })
    };
    let mut all = given
        .iter()
        .map(threshold)
        .collect::<Result<Vec<_>, Status>>()?;
    if all.is_empty() {
        let action = Action::Warn;
        all.extend([80, 100].map(|percent| Threshold { percent, action }));
    }
    all.sort();
    all.dedup();
    Ok(all)
}

/// After the discount. It includes instances that are about to run, and `more` at list prices.
fn hourly_cost(state: &State, project: ProjectId, more: Nanos) -> Nanos {
    let instances = state.instances_of(project, None);
    let running = instances
        .filter(|it| it.desired == DesiredState::Running && it.state != InstanceState::Failed)
        .map(|it| Nanos(convert::price(state, &it.instance_type, state.time)));
    let held = ledger::subjects(state, project)
        .filter(|subject| !matches!(subject, Subject::Instance(_)))
        .filter_map(|subject| usage::newest(state, subject).filter(|run| run.is_open()))
        .map(|run| {
            let price = state.prices.price_at(&run.resource, state.time);
            let (quantity, price) = (run.size.saturating_mul(3_600), price.map_or(0, |it| it.1));
            price_of(quantity, price, run.subject.unit()).amount
        });
    let version = state.prices.version_at(state.time);
    let share = BASIS_POINTS - version.map_or(0, |version| version.discount(project));
    scale(running.chain(held).chain([more]).sum(), share, BASIS_POINTS)
}

/// The limit that acts most strongly, and of those the soonest. `more` is an added hourly cost.
pub fn runway(state: &State, project: ProjectId, more: Nanos) -> Option<v1::Runway> {
    let (account, month) = (state.accounts.get(&project)?, UtcMonth::of(state.time));
    let of_credit = account
        .is_prepaid
        .then(|| (Action::Stop, budget::credit_left(state, account), true));
    let of_budget = account.budget.as_ref().and_then(|budget| {
        let strongest = budget.thresholds.iter().max_by_key(|it| it.action)?;
        let limit = match strongest.action {
            Action::Warn => budget.monthly,
            Action::Refuse | Action::Stop => budget.amount(*strongest),
        };
        let left = limit.saturating_sub(budget::spent(state, project, month));
        Some((strongest.action, left, false))
    });
    of_credit.or(of_budget)?;
    let Nanos(hourly) = hourly_cost(state, project, more);
    let limits = of_credit.into_iter().chain(of_budget);
    let limits = limits.map(|(limit, Nanos(left), is_credit)| {
        let seconds = (i128::from(left.max(0)) * 3_600).checked_div(hourly.into());
        let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let month_left = month.end().since_ms(state.time) / 1000;
        v1::Runway {
            is_credit,
            action: action(limit).into(),
            left_nanos: left.max(0),
            seconds: seconds.filter(|seconds| is_credit || *seconds < month_left),
            currency: state.prices.currency.clone(),
        }
    });
    limits.min_by_key(|it| (-it.action, it.seconds.unwrap_or(u64::MAX)))
}

fn show(state: &State, project: ProjectId) -> v1::Budget {
    let (account, month) = (account::of(state, project), UtcMonth::of(state.time));
    let reached = account.months.get(&month).map(|it| it.reached.as_slice());
    let threshold = |threshold: &Threshold| v1::BudgetThreshold {
        percent: threshold.percent,
        action: action(threshold.action).into(),
        reached: reached.unwrap_or_default().contains(threshold),
    };
    let (budget, credit) = (account.budget.as_ref(), account.credit);
    let thresholds = budget.into_iter().flat_map(|budget| &budget.thresholds);
    v1::Budget {
        currency: state.prices.currency.clone(),
        month: month.to_string(),
        monthly_nanos: budget.map_or(0, |budget| budget.monthly.0),
        thresholds: thresholds.map(threshold).collect(),
        spent_nanos: budget::spent(state, project, month).0,
        forecast_nanos: Ledger::live(state, project).forecast().0,
        cost_nanos_per_hour: hourly_cost(state, project, Nanos(0)).0,
        in_force: budget::in_force(state, project).map_or(0, |it| action(it).into()),
        paid_credit_nanos: credit.paid.0,
        granted_credit_nanos: credit.granted.0,
        balance_nanos: credit
            .balance(account.vat(state), budget::uninvoiced(state, project))
            .0,
        prepaid: account.is_prepaid,
        runway: runway(state, project, Nanos(0)),
        as_of_ms: state.time.0,
    }
}

impl Service {
    async fn show(&self, caller: &Caller, state: View) -> Result<Response<v1::Budget>, Status> {
        let project = caller.project;
        let work = move |reader: &mut Reader<'_>| Ok(show(reader.state, project));
        with_reader(&self.0, caller, state, work)
            .await
            .map(Response::new)
    }

    async fn change<T: Sync>(
        &self,
        permit: &Permit,
        change: &Change<T>,
        command: Command,
    ) -> Result<Response<v1::Budget>, Status> {
        let done = mutate(&self.0, change, permit, |_| Ok(command.clone())).await?;
        self.show(permit, done.state).await
    }
}

#[tonic::async_trait]
impl BudgetService for Service {
    async fn get_budget(
        &self,
        request: Request<v1::GetBudgetRequest>,
    ) -> Result<Response<v1::Budget>, Status> {
        let caller = auth::caller(&request)?;
        self.show(&caller, self.0.read().await?).await
    }

    async fn set_budget(
        &self,
        request: Request<v1::SetBudgetRequest>,
    ) -> Result<Response<v1::Budget>, Status> {
        let (permit, change) = mutate::take(request)?;
        let budget = Budget {
            monthly: Nanos(change.monthly_nanos),
            thresholds: thresholds(&change.thresholds)?,
        };
        // Thresholds without an amount are a mistake, not a request to remove the budget.
        let is_removal = change.monthly_nanos == 0 && change.thresholds.is_empty();
        let command = Command::SetBudget(permit.project, (!is_removal).then_some(budget));
        self.change(&permit, &change, command).await
    }

    async fn add_credit(
        &self,
        request: Request<v1::AddCreditRequest>,
    ) -> Result<Response<v1::Budget>, Status> {
        let (permit, change) = mutate::take(request)?;
        party::check_text("note", &change.note).map_err(super::invoice::broken)?;
        let command = Command::AddCredit(AddCredit {
            project: permit.project,
            amount: Nanos(change.amount_nanos),
            is_granted: change.granted,
            note: change.note.clone(),
        });
        self.change(&permit, &change, command).await
    }

    async fn set_prepaid(
        &self,
        request: Request<v1::SetPrepaidRequest>,
    ) -> Result<Response<v1::Budget>, Status> {
        let (permit, change) = mutate::take(request)?;
        let command = Command::SetPrepaid(permit.project, change.prepaid);
        self.change(&permit, &change, command).await
    }
}
