//! The budget service.

use nube_billing::{UtcMonth, party};
use nube_proto::v1;
use nube_proto::v1::budget_service_server::BudgetService;
use nube_state::billing::budget::{self, Action, Budget, Threshold};
use nube_state::billing::ledger::Ledger;
use nube_state::billing::{account, invoice};
use nube_state::cluster::version;
use nube_state::command::AddCredit;
use nube_state::identity::child;
use nube_state::{Account, Command, Kind, State};
use nube_types::limits::THRESHOLDS_PER_BUDGET_MAX;
use nube_types::{Nanos, ProjectId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Change, mutate};
use crate::archive::{Reader, with_reader};
use crate::auth::{self, Caller, Permit};
use crate::context::SharedContext;
use crate::replica::view::View;
use crate::wire::convert::runway::{action, hourly_cost, runway};
use crate::wire::{Reply, convert, field, page, status};

/// The percentages at which a new budget warns if the request gives no thresholds.
const DEFAULT_WARNING_PERCENTS: [u32; 2] = [80, 100];
const ETAG_BYTES: usize = 8;

pub struct Service {
    pub context: SharedContext,
}

fn thresholds(requested: &[v1::BudgetThreshold]) -> Result<Vec<Threshold>, Status> {
    field::at_most("thresholds", requested.len(), THRESHOLDS_PER_BUDGET_MAX)?;
    let threshold = |requested: &v1::BudgetThreshold| {
        let actions = [Action::Warn, Action::Refuse, Action::Stop];
        let matching = actions
            .into_iter()
            .find(|candidate| action(*candidate) == requested.action());
        let action = matching.ok_or_else(|| status::invalid("action", "warn, refuse or stop"))?;
        let percent = requested.percent;
        Ok(Threshold { percent, action })
    };
    let mut thresholds = requested
        .iter()
        .map(threshold)
        .collect::<Result<Vec<_>, Status>>()?;
    thresholds.sort();
    thresholds.dedup();
    Ok(thresholds)
}

/// The new budget, or `None` to remove it.
fn requested_budget(
    state: &State,
    project: ProjectId,
    request: &v1::SetBudgetRequest,
) -> Result<Option<Budget>, Status> {
    let current = state
        .accounts
        .get(&project)
        .and_then(|account| account.budget.as_ref());
    let etag_bytes = hex::decode(&request.if_etag).map(|bytes| bytes.len());
    if !matches!(etag_bytes, Ok(0 | ETAG_BYTES)) {
        return Err(status::invalid(
            "if_etag",
            "the `etag` of a budget, or empty",
        ));
    }
    if !request.if_etag.is_empty() && request.if_etag != etag(state, project) {
        return Err(status::changed(
            "the budget was changed meanwhile; read it again",
        ));
    }
    let mut thresholds = thresholds(&request.thresholds)?;
    // No amount and no thresholds remove the budget. An amount alone keeps the current thresholds,
    // or gets the default warnings.
    if thresholds.is_empty() {
        if request.monthly_nanos == 0 {
            return Ok(None);
        }
        let action = Action::Warn;
        let warnings = DEFAULT_WARNING_PERCENTS.map(|percent| Threshold { percent, action });
        thresholds = current.map_or(warnings.into(), |budget| budget.thresholds.clone());
    }
    let monthly = Nanos(request.monthly_nanos);
    Ok(Some(Budget {
        monthly,
        thresholds,
    }))
}

fn etag(state: &State, project: ProjectId) -> String {
    hex::encode(budget::etag(state, project).to_be_bytes())
}

fn show(state: &State, project: ProjectId) -> v1::Budget {
    let account = account::get_or_default(state, project);
    let month = UtcMonth::containing(state.time);
    let reached = account
        .months
        .get(&month)
        .map(|month| month.reached.as_slice());
    let threshold = |threshold: &Threshold| v1::BudgetThreshold {
        percent: threshold.percent,
        action: action(threshold.action).into(),
        reached: reached.unwrap_or_default().contains(threshold),
    };
    let budget = account.budget.as_ref();
    let credit = account.credit;
    let children_spent =
        child::billed_to(state, project).map(|child| budget::spent(state, child.project, month));
    let forecasts =
        child::family(state, project).map(|member| Ledger::live(state, member).forecast());
    let thresholds = budget.into_iter().flat_map(|budget| &budget.thresholds);
    v1::Budget {
        currency: state.prices.currency.clone(),
        month: month.to_string(),
        monthly_nanos: budget.map_or(0, |budget| budget.monthly.0),
        thresholds: thresholds.map(threshold).collect(),
        spent_nanos: budget::spent(state, project, month).0,
        children_spent_nanos: children_spent.sum::<Nanos>().0,
        forecast_nanos: forecasts.sum::<Nanos>().0,
        sleep_at_limit: budget::sleeps_at_limit(state, project),
        cost_nanos_per_hour: hourly_cost(state, project).0,
        in_force: budget::in_force(state, project).map_or(0, |in_force| action(in_force).into()),
        paid_credit_nanos: credit.paid.0,
        granted_credit_nanos: credit.granted.0,
        balance_nanos: balance(state, &account).0,
        prepaid: account.is_prepaid,
        runway: runway(state, project, Nanos(0)),
        as_of_ms: state.time.0,
        etag: etag(state, project),
        suspension: convert::id_or_empty(account::suspension::reason(state, project)),
    }
}

/// Returns the credit that is left after the usage that is not invoiced yet.
pub(crate) fn balance(state: &State, account: &Account) -> Nanos {
    let used = budget::uninvoiced(state, account.project);
    account.credit.balance(account.vat(state), used)
}

/// Describes an account as a row of the list of accounts.
fn account_row(state: &State, account: &Account) -> v1::Account {
    let project = account.project;
    let checked = account
        .buyer
        .as_ref()
        .map_or(Ok(()), |buyer| buyer.check_vat_id());
    let buyer_problem = match checked {
        Err((_, rule)) => rule,
        Ok(()) if invoice::vat::lacks_address(state, project) => {
            "it has no street or city".to_owned()
        }
        Ok(()) => String::new(),
    };
    let pending = account
        .pending_buyer
        .as_ref()
        .map(|buyer| format!("{} {}", buyer.country, buyer.vat_id));
    let sum = |part: fn(&State, &invoice::Invoice) -> Nanos| {
        invoice::of_project(state, project)
            .map(|invoice| part(state, invoice))
            .sum::<Nanos>()
            .0
    };
    v1::Account {
        project_id: project.to_string(),
        buyer_name: convert::id_or_empty(account.buyer.as_ref().map(|buyer| &buyer.name)),
        open_nanos: sum(invoice::open),
        overdue_nanos: sum(invoice::overdue),
        suspension: account.suspension.clone().unwrap_or_default(),
        project_name: account::project_name(state, project),
        deleted: state.projects.get(&project).is_none(),
        paid_credit_nanos: account.credit.paid.0,
        granted_credit_nanos: account.credit.granted.0,
        balance_nanos: balance(state, account).0,
        prepaid: account.is_prepaid,
        pending_buyer: pending.unwrap_or_default().trim_end().to_owned(),
        buyer_problem,
    }
}

/// Lists one page of the projects that have an account or, with `all_projects`, of all projects.
fn accounts(
    state: &State,
    request: &v1::ListAccountsRequest,
) -> Result<v1::ListAccountsResponse, Status> {
    let only = project_id("project_id", &request.project_id)?;
    let first = only
        .or(page::after(&request.page_token)?)
        .unwrap_or(ProjectId(0));
    let is_wanted = |project: &ProjectId| only.is_none_or(|only| only == *project);
    let with_account = state
        .accounts
        .range_from(first)
        .map(|account| account.project)
        .take_while(is_wanted);
    let others = state
        .projects
        .range_from(first)
        .map(|project| project.id)
        .take_while(|id| request.all_projects && is_wanted(id));
    let mut projects = std::collections::BTreeSet::from_iter(with_account.chain(others));
    // A child's usage is in its parent's balance.
    projects.retain(|project| only.is_some() || child::parent_of(state, *project).is_none());
    let (page, next_page_token) = page::cut(
        projects.iter(),
        |id| *id,
        request.page_size,
        &request.page_token,
    )?;
    Ok(v1::ListAccountsResponse {
        accounts: page
            .into_iter()
            .map(|id| account_row(state, &account::get_or_default(state, *id)))
            .collect(),
        next_page_token,
        revision: state.index,
        currency: state.prices.currency.clone(),
    })
}

fn project_id(field: &str, text: &str) -> Result<Option<ProjectId>, Status> {
    let id = (!text.is_empty()).then(|| text.parse()).transpose();
    id.map_err(|_| {
        status::invalid(
            field,
            "the id of a project, as `cloudctl credit list` shows it",
        )
    })
}

impl Service {
    async fn show(&self, caller: &Caller, project: ProjectId, state: View) -> Reply<v1::Budget> {
        let work = move |reader: &mut Reader<'_>| Ok(show(reader.state, project));
        with_reader(&self.context, caller, state, work).await
    }

    async fn change<T: Sync>(
        &self,
        permit: &Permit,
        change: &Change<T>,
        command: impl Fn(&State) -> Result<Command, Status> + Send + Sync,
    ) -> Reply<v1::Budget> {
        let done = mutate(&self.context, change, permit, command).await?;
        self.show(permit, permit.project, done.state).await
    }
}

#[tonic::async_trait]
impl BudgetService for Service {
    async fn get_budget(&self, request: Request<v1::GetBudgetRequest>) -> Reply<v1::Budget> {
        let caller = auth::caller(&request)?;
        self.show(&caller, caller.project, self.context.read().await?)
            .await
    }

    async fn set_budget(&self, request: Request<v1::SetBudgetRequest>) -> Reply<v1::Budget> {
        let (permit, change) = mutate::take(request)?;
        let project = permit.project;
        // A stale view would bring back earlier thresholds, and accept an outdated etag.
        self.context.read().await?;
        let set = |state: &State| {
            let new = requested_budget(state, project, &change)?;
            // If another change gets ahead of this command, the request is checked again.
            let is_checked = version::current(state) >= version::V4;
            let if_etag = is_checked.then(|| budget::etag(state, project));
            Ok(Command::SetBudget(project, new, if_etag))
        };
        self.change(&permit, &change, set).await
    }

    async fn set_sleep_at_limit(
        &self,
        request: Request<v1::SetSleepAtLimitRequest>,
    ) -> Reply<v1::Budget> {
        let (permit, change) = mutate::take(request)?;
        let command = Command::SetSleepAtLimit(permit.project, change.sleep);
        self.change(&permit, &change, |_| Ok(command.clone())).await
    }

    async fn list_accounts(
        &self,
        request: Request<v1::ListAccountsRequest>,
    ) -> Reply<v1::ListAccountsResponse> {
        let (caller, message) = auth::take(request)?;
        let work = move |reader: &mut Reader<'_>| accounts(reader.state, &message);
        with_reader(&self.context, &caller, self.context.read().await?, work).await
    }

    async fn add_credit(&self, request: Request<v1::AddCreditRequest>) -> Reply<v1::Budget> {
        let (permit, change) = mutate::take(request)?;
        party::check_text("note", &change.note).map_err(super::invoice::broken)?;
        let deleted = project_id("deleted_project_id", &change.deleted_project_id)?;
        let project = deleted.unwrap_or(permit.project);
        let add = |state: &State| {
            if deleted.is_some_and(|id| state.accounts.get(&id).is_none()) {
                return Err(status::not_found(Kind::Project, &change.deleted_project_id));
            }
            Ok(Command::AddCredit(AddCredit {
                project,
                amount: Nanos(change.amount_nanos),
                is_granted: change.granted,
                note: change.note.clone(),
            }))
        };
        let done = mutate(&self.context, &change, &permit, add).await?;
        self.show(&permit, project, done.state).await
    }

    async fn list_payments(
        &self,
        request: Request<v1::ListPaymentsRequest>,
    ) -> Reply<v1::ListPaymentsResponse> {
        let caller = auth::caller(&request)?;
        let state = self.context.read().await?;
        let shown = |payment: &account::payment::Payment| v1::Payment {
            number: payment.number,
            amount_nanos: payment.credit.amount.0,
            granted: payment.credit.is_granted,
            note: payment.credit.note.clone(),
            currency: state.prices.currency.clone(),
            recorded_at_ms: payment.recorded_at.0,
            removed_at_ms: payment.removed_at.map_or(0, |at| at.0),
        };
        let recorded = account::payment::of_project(&state, caller.project);
        let mut payments = Vec::from_iter(recorded.map(shown));
        payments.reverse();
        Ok(Response::new(v1::ListPaymentsResponse { payments }))
    }

    async fn remove_payment(
        &self,
        request: Request<v1::RemovePaymentRequest>,
    ) -> Reply<v1::Budget> {
        let (permit, change) = mutate::take(request)?;
        let command = Command::RemovePayment(permit.project, change.number);
        self.change(&permit, &change, |_| Ok(command.clone())).await
    }

    async fn set_suspended(&self, request: Request<v1::SetSuspendedRequest>) -> Reply<v1::Budget> {
        let (permit, change) = mutate::take(request)?;
        let reason = match (change.suspended, field::line("reason", &change.reason)?) {
            (None, _) => return Err(status::invalid("suspended", "required")),
            (Some(true), reason) if reason.is_empty() => {
                return Err(status::invalid("reason", "required: the customer sees it"));
            }
            (Some(suspended), reason) => suspended.then_some(reason),
        };
        let command = Command::SuspendProject(permit.project, reason);
        self.change(&permit, &change, |_| Ok(command.clone())).await
    }

    async fn set_charge(&self, request: Request<v1::SetChargeRequest>) -> Reply<v1::Budget> {
        let (permit, change) = mutate::take(request)?;
        let description = field::line("description", &change.description)?;
        let command = Command::SetCharge(permit.project, description, Nanos(change.amount_nanos));
        self.change(&permit, &change, |_| Ok(command.clone())).await
    }

    async fn set_prepaid(&self, request: Request<v1::SetPrepaidRequest>) -> Reply<v1::Budget> {
        let (permit, change) = mutate::take(request)?;
        let command = Command::SetPrepaid(permit.project, change.prepaid);
        self.change(&permit, &change, |_| Ok(command.clone())).await
    }
}
