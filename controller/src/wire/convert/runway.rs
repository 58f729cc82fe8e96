//! How long a project's money lasts.

use nube_billing::{Subject, UtcMonth};
use nube_proto::v1;
use nube_state::budget::{self, Action};
use nube_state::ledger::totals;
use nube_state::{DesiredState, InstanceState, State};
use nube_types::{Nanos, ProjectId};

pub fn action(action: Action) -> v1::BudgetAction {
    match action {
        Action::Warn => v1::BudgetAction::Warn,
        Action::Refuse => v1::BudgetAction::Refuse,
        Action::Stop => v1::BudgetAction::Stop,
    }
}

/// Returns what an hour costs after the discount, including instances that are about to run.
pub fn hourly_cost(state: &State, project: ProjectId) -> Nanos {
    let quote = super::quote(state, project);
    let instances = state.instances_of(project, None);
    let running = instances
        .filter(|instance| {
            instance.desired == DesiredState::Running
                && instance.state != InstanceState::Failed
                && !instance.is_asleep()
        })
        .map(|instance| quote.hourly(&instance.instance_type, 1));
    let held = totals::open_runs(state, project)
        .filter(|run| !matches!(run.subject, Subject::Instance(_)))
        .map(|run| quote.hourly(&run.resource, run.size));
    running.chain(held).sum()
}

/// Returns the limit that acts most strongly, and of those the soonest. `more` is an added hourly
/// cost.
pub fn runway(state: &State, project: ProjectId, more: Nanos) -> Option<v1::Runway> {
    let account = state.accounts.get(&project)?;
    let month = UtcMonth::containing(state.time);
    let of_credit = account
        .is_prepaid
        .then(|| (Action::Stop, budget::credit_left(state, account), true));
    let of_budget = account.budget.as_ref().and_then(|budget| {
        let strongest = budget
            .thresholds
            .iter()
            .max_by_key(|threshold| threshold.action)?;
        let limit = match strongest.action {
            Action::Warn => budget.monthly,
            Action::Refuse | Action::Stop => budget.amount(*strongest),
        };
        let left = limit.saturating_sub(budget::spent(state, project, month));
        Some((strongest.action, left, false))
    });
    of_credit.or(of_budget)?;
    let Nanos(hourly) = hourly_cost(state, project).saturating_add(more);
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
    limits.min_by_key(|runway| (-runway.action, runway.seconds.unwrap_or(u64::MAX)))
}
