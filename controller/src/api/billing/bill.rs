//! The billing service: bills, explanations of their lines, and the usage ledger.

mod feed;
mod report;
mod storage;
mod usage;
mod verify;

use std::ops::Range;

use nube_billing::{LineId, RatedLine, Subject, UtcDay, UtcMonth, statement};
use nube_proto::v1;
use nube_proto::v1::billing_service_server::BillingService;
use nube_state::State;
use nube_state::billing::ledger::Ledger;
use nube_types::{InstanceId, Nanos, ProjectId, TimestampMs};
use tonic::{Request, Response, Status};

use crate::api::resolve;
use crate::archive::{Reader, with_reader};
use crate::auth;
use crate::context::SharedContext;
use crate::wire::convert::billing as convert;
use crate::wire::{Reply, field, status};

pub struct Service {
    pub context: SharedContext,
}

/// Parses the first and last day of a request into a time range. The default is the month to date.
fn parse_range(state: &State, from: &str, to: &str) -> Result<Range<TimestampMs>, Status> {
    let first =
        field::day("from_day", from)?.unwrap_or(UtcMonth::containing(state.time).first_day());
    let last = field::day("to_day", to)?.unwrap_or(UtcDay::from(state.time));
    if last < first {
        return Err(status::invalid("to_day", "not before from_day"));
    }
    Ok(first.start()..last.end())
}

/// Returns the difference between what a project owes for `range` and the sum of its `lines`.
///
/// Allowances, tiers, caps, discounts and spending limits cause that difference. They apply per
/// month, so the result is 0 unless `range` covers whole months, or ends with the month to date.
fn monthly_adjustment(
    ledger: Ledger<'_>,
    range: &Range<TimestampMs>,
    lines: &[RatedLine],
) -> Nanos {
    let is_month_start = |time| UtcMonth::containing(time).start() == time;
    let ends_in_future = range.end > ledger.state.time;
    let covers_whole_months =
        is_month_start(range.start) && (is_month_start(range.end) || ends_in_future);
    if !covers_whole_months {
        return Nanos(0);
    }

    let months = lines
        .iter()
        .map(|line| UtcMonth::containing(line.day.start()));
    let months: std::collections::BTreeSet<_> = months.collect();
    let owed_for_month = |month| statement::net(&ledger.items(month));
    let owed: Nanos = months.into_iter().map(owed_for_month).sum();
    let difference = owed.saturating_sub(nube_billing::total(lines));

    // Rounding can shift each line by one nano-unit. A difference that small is no adjustment.
    let rounding_error_max = lines.len() as u64;
    match difference.0.unsigned_abs() > rounding_error_max {
        true => difference,
        false => Nanos(0),
    }
}

/// Builds a project's bill for `range`. With `only`, it has the lines of that instance alone.
fn bill(ledger: Ledger<'_>, range: Range<TimestampMs>, only: Option<InstanceId>) -> v1::Bill {
    let is_wanted = |subject: Subject| only.is_none() || only == subject.instance();
    let rated = ledger.lines(is_wanted, range.clone());
    let mut lines: Vec<_> = rated
        .iter()
        .map(|line| convert::line(ledger, line))
        .collect();
    lines.sort_by(|a, b| a.id.cmp(&b.id));
    v1::Bill {
        currency: ledger.state.prices.currency.clone(),
        as_of_ms: ledger.state.time.0,
        lines,
        total_nanos: nube_billing::total(&rated).0,
        saved_by_sleep_nanos: nube_billing::rate::saved_by_sleep(&rated, &ledger.state.prices).0,
        revision: ledger.state.index,
        adjustment_nanos: match only {
            None => monthly_adjustment(ledger, &range, &rated).0,
            Some(_) => 0,
        },
    }
}

impl Service {
    /// Answers a read of the ledger. `work` gets the call's project, or `None` for all.
    async fn answer<M: Send + 'static, T: Send + 'static>(
        &self,
        request: Request<M>,
        all_projects: fn(&M) -> bool,
        work: fn(&mut Reader<'_>, Option<ProjectId>, &M) -> Result<T, Status>,
    ) -> Reply<T> {
        let (caller, message) = auth::take(request)?;
        let scope = caller.scope(all_projects(&message))?;
        let state = self.context.read().await?;
        let work = move |reader: &mut Reader<'_>| work(reader, scope, &message);
        with_reader(&self.context, &caller, state, work).await
    }
}

#[tonic::async_trait]
impl BillingService for Service {
    async fn get_bill(&self, request: Request<v1::GetBillRequest>) -> Reply<v1::Bill> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let project = caller.project;
        let range = parse_range(&state, &message.from_day, &message.to_day)?;
        let only = wanted_instance(&state, project, &message.instance)?;
        let work = move |reader: &mut Reader<'_>| {
            reader.ledger(project, range.start, |ledger| bill(ledger, range, only))
        };
        with_reader(&self.context, &caller, state, work).await
    }

    async fn explain_bill_line(
        &self,
        request: Request<v1::ExplainBillLineRequest>,
    ) -> Reply<v1::BillLineExplanation> {
        let (caller, message) = auth::take(request)?;
        let text = message.line_id;
        let rule = "a line id as `cloudctl bill -o wide` shows it";
        let id: LineId = text.parse().map_err(|_| status::invalid("line_id", rule))?;
        let state = self.context.read().await?;
        let project = caller.project;
        let day = id.day;
        let explain = move |ledger: Ledger<'_>| {
            let lines = ledger.lines(|subject| subject == id.subject, day.start()..day.end());
            let line = lines.iter().find(|line| line.id() == id);
            let line = line.ok_or_else(|| status::not_found("bill line", &text))?;
            convert::explanation(ledger, line)
        };
        let work = move |reader: &mut Reader<'_>| reader.ledger(project, day.start(), explain)?;
        with_reader(&self.context, &caller, state, work).await
    }

    /// Rebuilds the state from this controller's Raft log, and checks the ledger against it.
    async fn verify_bill(
        &self,
        request: Request<v1::VerifyBillRequest>,
    ) -> Reply<v1::BillVerification> {
        let caller = auth::caller(&request)?;
        // The replay covers the whole ledger, but a tenant sees only its own numbers.
        let only_project = (!caller.sees_all_projects()).then_some(caller.project);

        let log_dir = self.context.raft.dir();
        let read_newest = || self.context.read();
        let proof =
            crate::replica::replay::prove(&self.context.proofs, log_dir, read_newest).await?;

        // The checks must read the same view that the replay was compared with.
        let state = proof.state.clone();
        let work = move |reader: &mut Reader<'_>| verify::verify(reader, &proof, only_project);
        with_reader(&self.context, &caller, state, work).await
    }

    async fn list_usage(
        &self,
        request: Request<v1::ListUsageRequest>,
    ) -> Reply<v1::ListUsageResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let project = caller.project;
        let work = move |reader: &mut Reader<'_>| usage::page(reader, project, &message);
        with_reader(&self.context, &caller, state, work).await
    }

    async fn check_storage(&self, _: Request<v1::CheckStorageRequest>) -> Reply<v1::StorageCheck> {
        // Read first: a file is stored before the state refers to it.
        let state = self.context.read().await?;
        let stored = self.context.blobs.sizes().await;
        let stored = stored.map_err(|error| status::blob_status("store", &error))?;
        Ok(Response::new(storage::compare(&state, &stored)))
    }

    async fn get_report(&self, request: Request<v1::GetReportRequest>) -> Reply<v1::Report> {
        self.answer(request, |message| message.all_projects, report::report)
            .await
    }

    async fn read_usage_feed(
        &self,
        request: Request<v1::ReadUsageFeedRequest>,
    ) -> Reply<v1::UsageFeed> {
        self.answer(request, |message| message.all_projects, feed::read)
            .await
    }
}

/// Resolves the instance that a bill is limited to, or `None` for an empty reference.
///
/// Deleted instances are still billed, so an id is accepted even if it is unknown, and a name that
/// no live instance has is looked up in the ledger.
fn wanted_instance(
    state: &State,
    project: ProjectId,
    reference: &str,
) -> Result<Option<InstanceId>, Status> {
    if reference.is_empty() {
        return Ok(None);
    }
    if let Ok(id) = reference.parse() {
        return Ok(Some(id));
    }
    resolve::instance(state, project, reference)
        .map(|instance| Some(instance.id))
        .or_else(|absent| {
            deleted_instance(state, project, reference)?
                .map(Some)
                .ok_or(absent)
        })
}

/// The one deleted instance of this name that is still in the ledger.
fn deleted_instance(
    state: &State,
    project: ProjectId,
    name: &str,
) -> Result<Option<InstanceId>, Status> {
    const EXAMPLES_MAX: usize = 5;
    let rows = nube_state::billing::ledger::Ledger::live(state, project);
    let is_named = |subject: &Subject| {
        rows.describe(*subject)
            .is_some_and(|(subject_name, _)| subject_name.as_str() == name)
    };
    let named = nube_state::billing::ledger::subjects(state, project).filter(is_named);
    let ids: std::collections::BTreeSet<_> =
        named.filter_map(|subject| subject.instance()).collect();
    if ids.len() > 1 {
        let examples: Vec<String> = ids
            .iter()
            .take(EXAMPLES_MAX)
            .map(ToString::to_string)
            .collect();
        let examples = examples.join(", ");
        let count = ids.len();
        let rule =
            format!("{count} deleted instances had this name; give an id, such as {examples}");
        return Err(status::invalid("instance", rule));
    }
    Ok(ids.first().copied())
}
