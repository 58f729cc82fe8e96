//! Converts bill lines, usage intervals and prices.

use nube_billing::{PriceVersion, RatedLine, Subject, Unit, UsageInterval};
use nube_proto::v1;
use nube_state::billing::ledger::Ledger;
use nube_state::billing::{account, price};
use nube_state::label::history::History;
use nube_state::{InstanceState, State};
use nube_types::ProjectId;
use tonic::Status;

use crate::wire::status;

pub(super) fn nanos(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

/// A line of traffic has no runs. It accrues while its instance runs and new reports go to its row.
fn is_accruing(state: &State, line: &RatedLine) -> bool {
    let Some(row) = &line.traffic else {
        return line.parts.iter().any(|part| part.end_index.is_none());
    };
    let instance = state.instances.get(&row.instance);
    let prices = state.prices.version_at(state.time);
    instance.is_some_and(|instance| instance.state == InstanceState::Running)
        && state.time < row.day.end()
        && prices.is_none_or(|current| current.version == row.price_version)
}

pub fn line(ledger: Ledger<'_>, line: &RatedLine) -> v1::BillLine {
    let state = ledger.state;
    let subject = line.subject;
    let resource_name = super::id_or_empty(ledger.describe(subject).map(|(name, _)| name));
    let (instance_id, instance_name) = match subject.instance() {
        Some(id) => (id.to_string(), resource_name.clone()),
        None => Default::default(),
    };
    let is_storage = line.unit() == Unit::MibSecond;
    // Traffic is priced by the GiB, and everything else by the hour.
    let price = nanos(line.price_nanos);
    let traffic = line.traffic.as_ref();
    let type_if_asleep = line
        .resource
        .strip_prefix(nube_types::sleep::RESOURCE_PREFIX)
        .map(str::to_owned);
    let instance_type = state
        .instance_types
        .get(type_if_asleep.as_ref().unwrap_or(&line.resource));
    v1::BillLine {
        id: line.id().to_string(),
        instance_id,
        instance_name,
        resource: line.resource.clone(),
        day: line.day.to_string(),
        price_version: line.price_version,
        price_nanos_per_hour: if traffic.is_none() { price } else { 0 },
        price_nanos_per_gib: if traffic.is_some() { price } else { 0 },
        bytes_out: traffic.map_or(0, |row| row.bytes_out),
        bytes_in: traffic.map_or(0, |row| row.bytes_in),
        seconds: line.seconds,
        minimum_seconds: line.minimum_seconds_added,
        amount_nanos: line.amount.0,
        open: is_accruing(state, line),
        resource_id: subject.to_string(),
        resource_name,
        mib_seconds: if is_storage { line.quantity } else { 0 },
        kind: instance_type
            .map_or(v1::InstanceKind::Unspecified, super::kind_of_type)
            .into(),
        ..v1::BillLine::default()
    }
}

/// Converts a line with the fields that only the feed has, because a bill must fit one message.
pub fn feed_line(ledger: Ledger<'_>, history: &History<'_>, rated: &RatedLine) -> v1::BillLine {
    let labels = history
        .shares(rated)
        .pop()
        .and_then(|(labels, _)| labels.cloned());
    v1::BillLine {
        project_id: rated.project.to_string(),
        project_name: account::project_name(ledger.state, rated.project),
        labels: labels.unwrap_or_default(),
        ..line(ledger, rated)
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
        EndReason::Slept => "sleep",
        EndReason::Woke => "wake",
    });
    word.to_owned()
}

pub fn interval(state: &State, interval: &UsageInterval) -> v1::UsageInterval {
    v1::UsageInterval {
        instance_id: super::id_or_empty(interval.subject.instance()),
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
        earlier_seconds: interval.earlier_seconds.unwrap_or(0),
    }
}

pub fn explanation(
    ledger: Ledger<'_>,
    rated: &RatedLine,
) -> Result<v1::BillLineExplanation, Status> {
    let state = ledger.state;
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
        line: Some(line(ledger, rated)),
        parts: parts.collect(),
        price_effective_from_ms: version.map_or(0, |version| version.effective_from.0),
        numerator: rounded.numerator.to_string(),
        denominator: rounded.denominator.to_string(),
        steps: explained.steps.iter().map(ToString::to_string).collect(),
    })
}

pub(super) fn unit(resource: &str) -> v1::PriceUnit {
    match Unit::for_resource(resource) {
        Unit::Second => v1::PriceUnit::Hour,
        Unit::MibSecond => v1::PriceUnit::GibHour,
        Unit::Byte => v1::PriceUnit::Gib,
    }
}

/// Converts a version with the discount of `only`, or else with those of all existing projects.
pub fn price_version(
    state: &State,
    version: &PriceVersion,
    only: Option<ProjectId>,
) -> v1::PriceVersion {
    let price = |(resource, price): (&String, &u64)| {
        let terms = version.terms(resource);
        let tier = |(from, price): &(u64, u64)| v1::PriceTier {
            from_units: *from,
            price_nanos: nanos(*price),
        };
        v1::Price {
            resource: resource.clone(),
            unit: unit(resource).into(),
            price_nanos: nanos(*price),
            monthly_cap_nanos: nanos(terms.monthly_cap),
            free_units: terms.free,
            tiers: terms.tiers.iter().map(tier).collect(),
        }
    };
    let is_shown = |project: &ProjectId| match only {
        Some(only) => only == *project,
        None => state.projects.get(project).is_some(),
    };
    let discounts = version.rules.iter().flat_map(|rules| &rules.discounts);
    let discounts = discounts.filter(|(project, _)| is_shown(project));
    let discount = |(project, points): (&ProjectId, &u32)| v1::Discount {
        project: account::project_name(state, *project),
        basis_points: *points,
    };
    v1::PriceVersion {
        version: version.version,
        effective_from_ms: version.effective_from.0,
        minimum_seconds: version.minimum_seconds,
        prices: version.entries.iter().map(price).collect(),
        discounts: discounts.map(discount).collect(),
    }
}

pub fn price_book(state: &State, only: Option<ProjectId>) -> v1::PriceBook {
    let versions = price::current_and_scheduled(state).iter();
    let is_unpriced = |resource: &&str| state.prices.price_at(resource, state.time).is_none();
    let unpriced = price::billable(state).filter(is_unpriced);
    v1::PriceBook {
        currency: state.prices.currency.clone(),
        versions: versions
            .map(|version| price_version(state, version, only))
            .collect(),
        unpriced: unpriced.map(str::to_owned).collect(),
        as_of_ms: state.time.0,
    }
}

#[cfg(test)]
mod test {
    use nube_billing::{TrafficRow, UtcDay, rate_traffic};
    use nube_types::TimestampMs;

    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK, PROJECT};

    #[test]
    fn only_the_current_traffic_of_a_running_instance_is_open() {
        let mut cluster = ClusterFixture::new();
        let running = cluster.launch("running", 1, NETWORK, &[]);
        let stopped = cluster.launch("stopped", 1, NETWORK, &[]);
        cluster.seen(stopped, InstanceState::Stopped);
        let mut state = cluster.state.clone();
        let yesterday = UtcDay::of_second(state.time.seconds());
        state.time = yesterday.end();
        let today = UtcDay::of_second(state.time.seconds());
        let current = state.prices.version_at(state.time).expect("it has prices");

        let is_open = |instance, day, price_version| {
            let row = TrafficRow {
                instance,
                project: PROJECT,
                day,
                price_version,
                bytes_out: 570,
                bytes_in: 0,
                first_index: 1,
                last_index: 1,
            };
            let always = TimestampMs(0)..TimestampMs(u64::MAX);
            let rated = rate_traffic([row], &state.prices, always);
            line(Ledger::live(&state, PROJECT), &rated[0]).open
        };
        assert!(is_open(running, today, current.version));
        assert!(!is_open(stopped, today, current.version));
        assert!(!is_open(running, yesterday, current.version));
        assert!(!is_open(running, today, current.version - 1));
    }
}
