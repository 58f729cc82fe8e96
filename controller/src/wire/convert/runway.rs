//! How long a project's money lasts.

use nube_billing::{Subject, UtcMonth};
use nube_proto::v1;
use nube_state::billing::budget::{self, Action, child_limit};
use nube_state::billing::ledger::totals;
use nube_state::identity::child;
use nube_state::{DesiredState, InstanceState, State};
use nube_types::{Nanos, ProjectId};

const HOUR_SECONDS: i128 = 3_600;

/// An amount of money that a project can use up: its credit, its budget, or its parent's limit.
#[derive(Clone, Copy)]
struct Limit {
    action: Action,
    left: Nanos,
    source: Source,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Credit,
    Budget,
    Parent { is_monthly: bool },
}

pub fn action(action: Action) -> v1::BudgetAction {
    match action {
        Action::Warn => v1::BudgetAction::Warn,
        Action::Refuse => v1::BudgetAction::Refuse,
        Action::Stop => v1::BudgetAction::Stop,
    }
}

/// Returns what an hour of the project and its children costs after the discount, including
/// instances that are about to run.
pub fn hourly_cost(state: &State, project: ProjectId) -> Nanos {
    child::family(state, project)
        .map(|member| own_hourly_cost(state, member))
        .sum()
}

fn own_hourly_cost(state: &State, project: ProjectId) -> Nanos {
    let quote = super::quote(state, project);
    let instances = state.instances_of(project, None);
    let running = instances
        .filter(|instance| {
            instance.desired == DesiredState::Running
                && instance.state != InstanceState::Failed
                && !instance.is_asleep()
                && !instance.is_held_asleep()
        })
        .map(|instance| quote.hourly(&instance.instance_type, 1));
    let other_resources = totals::open_runs(state, project)
        .filter(|run| !matches!(run.subject, Subject::Instance(_)))
        .map(|run| quote.hourly(&run.resource, run.size));
    running.chain(other_resources).sum()
}

/// Returns the limit that acts most strongly, and of those the soonest. `added_hourly` is a cost on
/// top of the current one.
pub fn runway(state: &State, project: ProjectId, added_hourly: Nanos) -> Option<v1::Runway> {
    let account = state.accounts.get(&project)?;
    let month = UtcMonth::containing(state.time);
    let of_credit = account.is_prepaid.then(|| Limit {
        action: Action::Stop,
        left: budget::credit_left(state, account),
        source: Source::Credit,
    });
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
        Some(Limit {
            action: strongest.action,
            left,
            source: Source::Budget,
        })
    });
    let of_parent = child::get(state, project).and_then(|child| {
        Some(Limit {
            action: Action::Stop,
            left: child
                .limits
                .spending?
                .saturating_sub(child_limit::used(state, child, month)),
            source: Source::Parent {
                is_monthly: child.limits.is_monthly,
            },
        })
    });
    of_credit.or(of_budget).or(of_parent)?;
    let Nanos(hourly) = hourly_cost(state, project).saturating_add(added_hourly);
    let limits = of_credit.into_iter().chain(of_budget).chain(of_parent);
    let limits = limits.map(|limit| {
        let left_nanos = limit.left.0.max(0);
        let seconds = (i128::from(left_nanos) * HOUR_SECONDS).checked_div(hourly.into());
        let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok());
        // A budget starts again each month, so it can run out only before the month ends.
        let month_left_s = month.end().since_ms(state.time) / 1000;
        let is_monthly = matches!(
            limit.source,
            Source::Budget | Source::Parent { is_monthly: true }
        );
        v1::Runway {
            is_credit: limit.source == Source::Credit,
            is_parents_limit: matches!(limit.source, Source::Parent { .. }),
            action: action(limit.action).into(),
            left_nanos,
            seconds: seconds.filter(|seconds| !is_monthly || *seconds < month_left_s),
            currency: state.prices.currency.clone(),
        }
    });
    // A stronger action has a higher number.
    limits.min_by_key(|runway| (-runway.action, runway.seconds.unwrap_or(u64::MAX)))
}
