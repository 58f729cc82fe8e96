//! The billing service: bills, explanations of their lines, and verification against the committed
//! history.

use nube_billing::{LineId, RatedLine, Subject, Unit, UsageInterval, UtcDay};
use nube_proto::v1;
use nube_proto::v1::billing_service_server::BillingService;
use nube_state::{self as state, State};
use nube_types::{InstanceId, ProjectId, TimestampMs};
use tonic::{Request, Response, Status};

use super::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{convert, page, status};

mod traffic;

use crate::replica::replay::Proof;

pub struct Service(pub SharedContext);

/// Limit on the findings in one response.
const FINDINGS_MAX: usize = 100;

fn nanos(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

/// The subject's name, or an empty string if it no longer exists.
fn name(state: &State, subject: Subject) -> String {
    let name = match subject {
        Subject::Instance(id) | Subject::Disk(id) => {
            state.instances.get(&id).map(|instance| &instance.name)
        }
        Subject::Address(id) => state.addresses.get(&id).map(|address| &address.name),
        Subject::Image(id) => state.images.get(&id).map(state::Image::name),
        Subject::Snapshot(id) => state.snapshots.get(&id).map(|snapshot| &snapshot.name),
    };
    name.map(ToString::to_string).unwrap_or_default()
}

/// The lines of a project's time, storage and traffic, ordered by id.
fn rated(
    state: &State,
    project: ProjectId,
    is_wanted: impl Fn(Subject) -> bool,
    range: std::ops::Range<TimestampMs>,
) -> Vec<RatedLine> {
    let intervals = state
        .usage
        .iter()
        .filter(|row| row.project == project && is_wanted(row.subject));
    let traffic = state
        .traffic_usage
        .iter()
        .filter(|row| row.project == project && is_wanted(row.instance.into()));
    let mut lines = nube_billing::rate(intervals, &state.prices, state.time, range.clone());
    lines.extend(nube_billing::rate_traffic(
        traffic.map(traffic::row),
        &state.prices,
        range,
    ));
    lines.sort_by_cached_key(|line| line.id().to_string());
    lines
}

fn line(state: &State, line: &RatedLine) -> v1::BillLine {
    let subject = line.subject;
    let resource_name = name(state, subject);
    let (instance_id, instance_name) = match subject.instance() {
        Some(id) => (id.to_string(), resource_name.clone()),
        None => Default::default(),
    };
    let is_storage = line.unit() == Unit::MibSecond;
    let (price_nanos_per_hour, price_nanos_per_gib, bytes_out, bytes_in) = match &line.traffic {
        Some(row) => (0, nanos(line.price_nanos), row.bytes_out, row.bytes_in),
        None => (nanos(line.price_nanos), 0, 0, 0),
    };
    let ran = state.instance_types.get(&line.resource);
    v1::BillLine {
        id: line.id().to_string(),
        instance_id,
        instance_name,
        resource: line.resource.clone(),
        day: line.day.to_string(),
        price_version: line.price_version,
        price_nanos_per_hour,
        price_nanos_per_gib,
        bytes_out,
        bytes_in,
        seconds: line.seconds,
        minimum_seconds: line.minimum_seconds_added,
        amount_nanos: line.amount.0,
        open: line.parts.iter().any(|part| part.end_index.is_none()),
        resource_id: subject.to_string(),
        resource_name,
        mib_seconds: if is_storage { line.quantity } else { 0 },
        kind: ran
            .map_or(v1::InstanceKind::Unspecified, convert::kind_of_type)
            .into(),
    }
}

/// Zero unless the subject is billed by size.
fn size_mib(subject: Subject, size: u64) -> u64 {
    match subject.unit() {
        Unit::MibSecond => size,
        Unit::Second | Unit::Byte => 0,
    }
}

fn end_word(interval: &UsageInterval) -> String {
    use nube_billing::EndReason;
    let word = interval.end_reason.map_or("", |reason| match reason {
        EndReason::Stopped => "stop",
        EndReason::DeleteRequested => "delete",
        EndReason::HostLost => "host-lost",
        EndReason::Failed => "guest",
        EndReason::Resized => "resize",
    });
    word.to_owned()
}

fn interval(state: &State, interval: &UsageInterval) -> v1::UsageInterval {
    v1::UsageInterval {
        instance_id: (interval.subject.instance())
            .map(|id| id.to_string())
            .unwrap_or_default(),
        resource_id: interval.subject.to_string(),
        project_id: interval.project.to_string(),
        run: interval.run,
        resource: interval.resource.clone(),
        started_at_ms: interval.start.0,
        start_index: interval.start_index,
        ended_at_ms: interval.end.map_or(0, |end| end.0),
        end_index: interval.end_index.unwrap_or_default(),
        end_reason: end_word(interval),
        seconds: interval.seconds(state.time),
        size_mib: size_mib(interval.subject, interval.size),
    }
}

/// The requested range of days. The default is the month to date.
fn range(
    state: &State,
    request: &v1::GetBillRequest,
) -> Result<std::ops::Range<TimestampMs>, Status> {
    let today = UtcDay(state.time.day());
    let day = |field: &str, text: &str| {
        text.parse::<UtcDay>()
            .map_err(|error| status::invalid(field, error.to_string()))
    };
    let first = if request.from_day.is_empty() {
        let (year, month, _) = today.date();
        UtcDay::from_date(year, month, 1).unwrap_or(today)
    } else {
        day("from_day", &request.from_day)?
    };
    let last = if request.to_day.is_empty() {
        today
    } else {
        day("to_day", &request.to_day)?
    };
    if last.0 < first.0 {
        return Err(status::invalid("to_day", "not before from_day"));
    }
    Ok(first.start()..last.end())
}

#[tonic::async_trait]
impl BillingService for Service {
    async fn get_bill(
        &self,
        request: Request<v1::GetBillRequest>,
    ) -> Result<Response<v1::Bill>, Status> {
        let (caller, message) = auth::take(request)?;
        let state = self.0.read().await?;
        let project = caller.project;
        let range = range(&state, &message)?;
        let only = wanted_instance(&state, project, &message.instance)?;
        let is_wanted = |subject: Subject| only.is_none() || only == subject.instance();
        let rated = rated(&state, project, is_wanted, range);
        Ok(Response::new(v1::Bill {
            currency: state.prices.currency.clone(),
            as_of_ms: state.time.0,
            lines: rated.iter().map(|rated| line(&state, rated)).collect(),
            total_nanos: nube_billing::total(&rated).0,
            revision: state.index,
        }))
    }

    async fn explain_bill_line(
        &self,
        request: Request<v1::ExplainBillLineRequest>,
    ) -> Result<Response<v1::BillLineExplanation>, Status> {
        let (caller, message) = auth::take(request)?;
        let text = message.line_id;
        let rule = "a line id as `cloudctl bill -o wide` shows it";
        let id: LineId = text.parse().map_err(|_| status::invalid("line_id", rule))?;
        let state = self.0.read().await?;
        let day = id.day.start()..id.day.end();
        let lines = rated(&state, caller.project, |subject| subject == id.subject, day);
        let found = lines.iter().find(|line| line.id() == id);
        let found = found.ok_or_else(|| status::not_found("bill line", &text))?;
        explanation(&state, found).map(Response::new)
    }

    async fn verify_bill(
        &self,
        request: Request<v1::VerifyBillRequest>,
    ) -> Result<Response<v1::BillVerification>, Status> {
        let caller = auth::caller(&request)?;
        // The replay covers the whole ledger, but a tenant sees only its own numbers.
        let only = (!caller.sees_hosts()).then_some(caller.project);
        let proof = crate::replica::replay::prove(&self.0).await?;
        let verified = tokio::task::spawn_blocking(move || verify(&proof, only)).await;
        let verified = verified.map_err(|e| status::fault("verifying the bill", &e))?;
        Ok(Response::new(verified))
    }

    async fn list_usage(
        &self,
        request: Request<v1::ListUsageRequest>,
    ) -> Result<Response<v1::ListUsageResponse>, Status> {
        let (caller, message) = auth::take(request)?;
        let state = self.0.read().await?;
        let project = caller.project;
        let intervals = state
            .usage
            .iter()
            .filter(|interval| interval.project == project);
        let key = |interval: &UsageInterval| RunKey(interval.subject, interval.run);
        let (page, next_page_token) =
            page::cut(intervals, key, message.page_size, &message.page_token)?;
        Ok(Response::new(v1::ListUsageResponse {
            intervals: page.into_iter().map(|row| interval(&state, row)).collect(),
            next_page_token,
            as_of_ms: state.time.0,
            revision: state.index,
        }))
    }
}

/// Deleted instances are still billed, so an id is accepted even if it is unknown.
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
    resolve::instance(state, project, reference).map(|instance| Some(instance.id))
}

fn explanation(state: &State, rated: &RatedLine) -> Result<v1::BillLineExplanation, Status> {
    let explained = nube_billing::explain(rated, &state.prices)
        .map_err(|error| status::fault("explaining a bill line", &error))?;
    let parts = rated.parts.iter().map(|part| v1::BillLinePart {
        run: part.run,
        from_ms: part.from.0,
        to_ms: part.to.0,
        seconds: part.seconds(),
        minimum_seconds: part.minimum_seconds_added,
        start_index: part.start_index,
        end_index: part.end_index.unwrap_or_default(),
        size_mib: size_mib(rated.subject, part.size),
    });
    let rounded = rated.rounded();
    let version = state.prices.version(rated.price_version);
    Ok(v1::BillLineExplanation {
        line: Some(line(state, rated)),
        parts: parts.collect(),
        price_effective_from_ms: version.map_or(0, |version| version.effective_from.0),
        numerator: rounded.numerator.to_string(),
        denominator: rounded.denominator.to_string(),
        steps: explained.steps.iter().map(ToString::to_string).collect(),
    })
}

/// Compares the live ledger, the ledger rebuilt from the snapshot and log on disk, and the usage
/// recomputed from the committed transitions.
fn verify(proof: &Proof, only: Option<ProjectId>) -> v1::BillVerification {
    let state = &proof.state;
    // A tenant verifies its own lines. The hash covers the whole state.
    let mine = |project: ProjectId| only.is_none_or(|only| only == project);
    let transitions: Vec<_> = state
        .transitions
        .iter()
        .filter(|transition| mine(transition.project))
        .cloned()
        .collect();
    let ledger: Vec<_> = state
        .usage
        .iter()
        .filter(|interval| mine(interval.project))
        .cloned()
        .collect();
    let report = nube_billing::verify(&transitions, &ledger, &state.prices, state.time);
    let mut findings: Vec<String> = report
        .findings
        .iter()
        .take(FINDINGS_MAX)
        .map(|finding| format!("{finding:?}"))
        .collect();
    if proof.live != proof.replayed {
        findings.push("the replayed state has another hash".to_owned());
    }
    if !proof.same_ledger {
        findings.push("the replayed ledger differs".to_owned());
    }
    let traffic = traffic::verify(state, only);
    findings.extend(traffic.findings);
    let seconds_ledger = ledger
        .iter()
        .map(|interval| interval.seconds(state.time))
        .sum();
    v1::BillVerification {
        exact: findings.is_empty(),
        index: state.index,
        snapshot_index: proof.snapshot_index,
        entries_replayed: proof.entries_replayed,
        intervals: ledger.len() as u64,
        transitions: transitions.len() as u64,
        seconds_ledger,
        seconds_recomputed: report.seconds,
        state_hash: hex::encode(proof.live),
        replayed_state_hash: hex::encode(proof.replayed),
        findings,
        bytes_ledger: traffic.bytes_ledger,
        bytes_recomputed: traffic.bytes_recomputed,
    }
}

/// A ledger row as a page token.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RunKey(Subject, u32);

impl std::fmt::Display for RunKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.0, self.1)
    }
}

impl std::str::FromStr for RunKey {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        let (subject, run) = text.split_once('/').ok_or(())?;
        Ok(Self(
            subject.parse().map_err(|_| ())?,
            run.parse().map_err(|_| ())?,
        ))
    }
}
