//! Sums bill lines by project, label, type or day, and forecasts the rest of the month.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use nube_billing::rate::saved_by_sleep;
use nube_billing::round::price_of;
use nube_billing::{INTERNET_OUT, RatedLine, Unit, UtcDay, UtcMonth};
use nube_proto::v1::{self, ReportGrouping};
use nube_state::billing::account;
use nube_state::billing::ledger::Ledger;
use nube_state::label::history::History;
use nube_types::{Nanos, ProjectId, TimestampMs};
use tonic::Status;

use crate::archive::Reader;
use crate::wire::status;

/// Keeps the response below the message limit.
const ROWS_MAX: usize = 10_000;

#[derive(Default)]
struct Sums {
    /// The amounts, by the row's key and name.
    rows: BTreeMap<(String, String), Nanos>,
    days: BTreeMap<UtcDay, Nanos>,
    adjustment: Nanos,
    forecast_days: BTreeMap<UtcDay, Nanos>,
    forecast: Nanos,
    saved: Nanos,
    /// What sleep will save in the rest of the month.
    still_saved: Nanos,
}

fn add<K: Ord>(sums: &mut BTreeMap<K, Nanos>, key: K, amount: Nanos) {
    let sum = sums.entry(key).or_default();
    *sum = sum.saturating_add(amount);
}

/// Returns the key and the name of the row that a line is summed in. Only projects have a name.
fn row_key(
    ledger: Ledger<'_>,
    line: &RatedLine,
    request: &v1::GetReportRequest,
) -> (String, String) {
    let key = match request.grouping() {
        ReportGrouping::Day => line.day.to_string(),
        ReportGrouping::Project => {
            let name = account::project_name(ledger.state, line.project);
            return (line.project.to_string(), name);
        }
        _ => line.resource.clone(),
    };
    (key, String::new())
}

impl Sums {
    /// Adds one project's lines and, if `range` is the month to date, its forecast.
    fn add(
        &mut self,
        ledger: Ledger<'_>,
        range: &Range<TimestampMs>,
        request: &v1::GetReportRequest,
    ) {
        let lines = ledger.lines(|_| true, range.clone());
        let history =
            (request.grouping() == ReportGrouping::Label).then(|| History::from_ledger(ledger));
        for line in &lines {
            match &history {
                None => add(&mut self.rows, row_key(ledger, line, request), line.amount),
                Some(history) => {
                    for (labels, amount) in history.shares(line) {
                        let value = labels.and_then(|labels| labels.get(&request.label));
                        let key = (value.cloned().unwrap_or_default(), String::new());
                        add(&mut self.rows, key, amount);
                    }
                }
            }
            add(&mut self.days, line.day, line.amount);
        }
        self.saved = self
            .saved
            .saturating_add(saved_by_sleep(&lines, &ledger.state.prices));
        let adjustment = super::monthly_adjustment(ledger, range, &lines);
        self.adjustment = self.adjustment.saturating_add(adjustment);
        let now = ledger.state.time;
        if range.start == UtcMonth::containing(now).start() && range.end > now {
            self.add_forecast(ledger);
        }
    }

    /// Adds what one project will cost in the rest of the month if its usage stays as it is.
    fn add_forecast(&mut self, ledger: Ledger<'_>) {
        let book = &ledger.state.prices;
        let now = ledger.state.time;
        let month = UtcMonth::containing(now);
        self.forecast = self.forecast.saturating_add(ledger.forecast());
        // Runs that are open now are assumed to last until the month ends.
        let open = ledger
            .intervals()
            .into_iter()
            .filter(|interval| interval.is_open());
        let lines = nube_billing::rate(open, book, month.end(), now..month.end());
        self.still_saved = self
            .still_saved
            .saturating_add(saved_by_sleep(&lines, book));
        for line in lines {
            add(&mut self.forecast_days, line.day, line.amount);
        }
        // Expected traffic is added for the rest of today, and then for each remaining day.
        let price = book
            .price_at(INTERNET_OUT, now)
            .map_or(0, |(_, price)| price);
        let traffic_cost = |ms| price_of(ledger.expected_traffic(ms), price, Unit::Byte).amount;
        let today = UtcDay::from(now);
        add(
            &mut self.forecast_days,
            today,
            traffic_cost(today.end().since_ms(now)),
        );
        let daily = traffic_cost(today.end().since_ms(today.start()));
        for day in today.0 + 1..=month.last_day().0 {
            add(&mut self.forecast_days, UtcDay(day), daily);
        }
    }
}

/// Returns a row for every day from the first to the last, including days without an amount.
fn daily_rows(days: &BTreeMap<UtcDay, Nanos>) -> Vec<v1::ReportRow> {
    let (Some(first), Some(last)) = (days.keys().next(), days.keys().next_back()) else {
        return Vec::new();
    };
    let row = |day| v1::ReportRow {
        key: UtcDay(day).to_string(),
        name: String::new(),
        amount_nanos: days.get(&UtcDay(day)).map_or(0, |amount| amount.0),
    };
    (first.0..=last.0).map(row).collect()
}

pub fn report(
    reader: &mut Reader<'_>,
    only: Option<ProjectId>,
    request: &v1::GetReportRequest,
) -> Result<v1::Report, Status> {
    let state = reader.state;
    let range = super::parse_range(state, &request.from_day, &request.to_day)?;
    if ReportGrouping::try_from(request.grouping).is_err() {
        return Err(status::invalid("grouping", "type, project, label or day"));
    }
    if (request.grouping() == ReportGrouping::Label) == request.label.is_empty() {
        let rule = "a label key is required to group by label, and allowed only then";
        return Err(status::invalid("label", rule));
    }
    let mut sums = Sums::default();
    for project in reader.projects(only, range.start) {
        reader.ledger(project, range.start, |ledger| {
            sums.add(ledger, &range, request)
        })?;
    }
    let row = |((key, name), Nanos(amount_nanos))| v1::ReportRow {
        key,
        name,
        amount_nanos,
    };
    let mut rows: Vec<_> = sums.rows.into_iter().map(row).collect();
    if request.grouping() != ReportGrouping::Day {
        rows.sort_by_key(|row| Reverse(row.amount_nanos));
    }
    let omitted = rows.drain(rows.len().min(ROWS_MAX)..);
    let omitted: Nanos = omitted.map(|row| Nanos(row.amount_nanos)).sum();
    Ok(v1::Report {
        currency: state.prices.currency.clone(),
        as_of_ms: state.time.0,
        from_day: UtcDay::from(range.start).to_string(),
        to_day: UtcDay(range.end.day().saturating_sub(1)).to_string(),
        rows,
        omitted_nanos: omitted.0,
        days: daily_rows(&sums.days),
        total_nanos: sums.days.into_values().sum::<Nanos>().0,
        adjustment_nanos: sums.adjustment.0,
        forecast_days: daily_rows(&sums.forecast_days),
        forecast_nanos: sums.forecast.0,
        saved_by_sleep_nanos: sums.saved.0,
        forecast_saved_by_sleep_nanos: sums.saved.saturating_add(sums.still_saved).0,
    })
}
