//! A month's bill, the explanation of one of its lines, and its verification.

use std::cmp::Reverse;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use nube_client::error::Result;
use nube_present::bill::{self, Sum};
use nube_present::chart;
use nube_present::text::cents;
use nube_present::text::{capitalized, duration, minute};
use nube_proto::v1::{
    Bill, BillLine, BillLinePart, ExplainBillLineRequest, GetBillRequest, GetReportRequest, Report,
};

use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::{segment, with_query};
use crate::view::{
    Button, Card, Choice, Command, Field, Heading, Page, Part, Table, Tile, Tone, Value,
};
use crate::visit::Visit;

const MONTHS_OFFERED: usize = 24;
pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/bill", show).menu(Menu::Billing, 10, "Usage"),
        Route::page("/bill/lines/{id}", explain),
        Route::page("/bill/verify", verify),
    ]
}

/// Formats a total, rounded to cents. The explanation of a line has the exact amount.
pub fn cost(nanos: i64, currency: &str) -> String {
    format!("{} {currency}", cents(nanos))
}

async fn show(visit: Visit) -> Result<Page> {
    let month = visit.parse("month", bill::parse_month)?;
    let days = month.map(|first| (first.to_string(), first.last_of_month().to_string()));
    let (from_day, to_day) = days.unwrap_or_default();
    let command = Command::new("bill")
        .option("--from", &from_day)
        .option("--to", &to_day)
        .option("--instance", visit.get("instance"))
        .switch("--by line", is_by_line(&visit));
    let request = GetReportRequest {
        from_day,
        to_day,
        ..Default::default()
    };
    let mut report = nube_client::bill::report(&visit.client, request).await?;
    // The bill uses the report's days, so that both agree if the month ends in between.
    let request = GetBillRequest {
        from_day: report.from_day.clone(),
        to_day: report.to_day.clone(),
        instance: visit.get("instance"),
    };
    let bill = visit.client.call("bill", request).await?;
    let rows = [
        Choice::new("", "Per resource"),
        Choice::new("line", "Per day"),
    ];
    let filter = [
        months(report.as_of_ms, month),
        Field::select("by", "Rows", rows),
    ];
    let mut summary = Card::untitled().with(Part::filter(&visit, filter));
    summary = summary.with(totals(&report));
    if month.is_none() {
        summary.parts.extend(children_spending(&visit).await?);
    }
    if report.total_nanos != 0 {
        let from = &report.from_day;
        let to = &report.to_day;
        let label = format!("Cost per day from {from} to {to}, and the largest costs");
        for row in &mut report.rows {
            row.name = super::price::resource_title(&row.key);
        }
        let svg = chart::svg_without_totals(&report);
        summary = summary.with(Part::Picture { label, svg });
    }
    Ok(Page::new("Usage")
        .button(Button::new("Verify the bill", "/bill/verify"))
        .card(summary)
        .card(lines(&visit, &bill))
        .command(command)
        .every(30))
}

/// Returns a note on what the child projects have spent, if anything. The bill has only the project's
/// own usage, but its invoice also has theirs.
async fn children_spending(visit: &Visit) -> Result<Option<Part>> {
    let budget = super::budget::get(visit).await?;
    let spent = cost(budget.children_spent_nanos, &budget.currency);
    let forecast = cost(budget.forecast_nanos, &budget.currency);
    let text = format!(
        "Classes and child projects have spent another {spent} this month. With them, the forecast is {forecast}. The invoice has a line for each project."
    );
    Ok((budget.children_spent_nanos != 0).then(|| Part::note(Tone::Busy, text)))
}

fn is_by_line(visit: &Visit) -> bool {
    visit.get("by") == "line"
}

/// Returns the choice of months, counting back from the cluster's time. A chosen month is always
/// offered, even if it is older.
fn months(now_ms: u64, chosen: Option<Date>) -> Field {
    let now = Timestamp::from_millisecond(now_ms.cast_signed()).unwrap_or_default();
    let first = now.to_zoned(TimeZone::UTC).date().first_of_month();
    let earlier = first.series((-1).months()).skip(1);
    let mut months: Vec<Date> = earlier.take(MONTHS_OFFERED).collect();
    months.extend(chosen.filter(|month| !months.contains(month)));
    let choice = |month: Date| Choice::new(month.strftime("%Y-%m"), month.strftime("%B %Y"));
    Field::select("month", "Month", [Choice::new("", "This month")])
        .choices(months.into_iter().map(choice))
}

fn totals(report: &Report) -> Part {
    let total = report.total_nanos;
    let currency = &report.currency;
    let tile = |label, nanos, detail: &str| {
        Tile::new(label, Value::from(cost(nanos, currency)).detail(detail))
    };
    let as_of = format!("As of {}", minute(report.as_of_ms));
    let mut tiles = match report.adjustment_nanos {
        0 => vec![tile("Total", total, &as_of)],
        adjustment => {
            let after = "After allowances, tiers, caps, discounts and limits";
            let net = tile("Total", total.saturating_add(adjustment), after);
            vec![net, tile("At list prices", total, &as_of)]
        }
    };
    if !report.forecast_days.is_empty() {
        tiles.push(tile(
            "Forecast",
            report.forecast_nanos,
            "For the whole month",
        ));
    }
    if report.saved_by_sleep_nanos != 0 {
        let detail = match report.forecast_days.is_empty() {
            true => "At list prices".to_owned(),
            false => format!(
                "Forecast: {}",
                cost(report.forecast_saved_by_sleep_nanos, currency)
            ),
        };
        tiles.push(tile("Saved by sleep", report.saved_by_sleep_nanos, &detail));
    }
    Part::Tiles(tiles)
}

fn name_of(line: &BillLine) -> &str {
    match line.resource_name.as_str() {
        "" => line.resource_id.as_str(),
        name => name,
    }
}

/// Returns the row for a sum of lines. One line links to its explanation, and several link to the
/// list of them.
fn line_row(sum: &Sum<'_>, month: &str, currency: &str) -> Vec<Value> {
    let line = sum.last;
    let (path, days) = match sum.lines {
        1 => (
            format!("/bill/lines/{}", segment(&line.id)),
            line.day.clone(),
        ),
        count => {
            // The API filters by instance. `lines` applies the filter by resource itself.
            let filter = match line.instance_id.as_str() {
                "" => ("resource", line.resource_id.as_str()),
                id => ("instance", id),
            };
            let query = [("month", month), ("by", "line"), filter];
            (with_query("/bill", query), format!("{count} lines"))
        }
    };
    let minimum = match sum.minimum_seconds {
        0 => String::new(),
        seconds => format!("+{} minimum", duration(seconds)),
    };
    let accruing = if sum.open { "accruing" } else { "" };
    let is_billed_by_time_only = sum.mib_seconds == 0 && !bill::is_traffic(line);
    let used = match is_billed_by_time_only {
        true => duration(sum.seconds),
        false => bill::used(sum),
    };
    vec![
        Value::link(name_of(line), &path).detail(&line.resource_id),
        super::price::resource_title(&line.resource).into(),
        days.into(),
        bill::price(line).into(),
        Value::from(used).detail(minimum),
        Value::link(cost(sum.amount_nanos, currency), &path).detail(accruing),
    ]
}

/// Returns the card with the bill's lines, one row per day or per resource. The API returns the
/// whole month, so this filters and pages it.
fn lines(visit: &Visit, bill: &Bill) -> Card {
    let by_line = is_by_line(visit);
    let month = visit.get("month");
    let instance = visit.get("instance");
    let resource = visit.get("resource");
    let mut sums = match by_line {
        true => bill::sums(bill, |line| line.id.clone()),
        false => bill::sums(bill, bill::thing),
    };
    sums.retain(|sum| resource.is_empty() || sum.last.resource_id == resource);
    // The largest amount comes first. Rows per day are ordered by the newest day before that.
    sums.sort_by_key(|sum| Reverse((by_line.then(|| sum.last.day.clone()), sum.amount_nanos)));
    let row = |sum: &Sum<'_>| line_row(sum, &month, &bill.currency);
    let headings = [
        Heading::new("Name"),
        Heading::new("Billed as"),
        Heading::new("Day"),
        Heading::right("Price"),
        Heading::right("Used"),
        Heading::right("Amount"),
    ];
    let advice =
        "Resources appear here as soon as they cost something. You can also choose another month.";
    let table = Table::new("Lines of the bill", &headings)
        .rows(sums.iter().map(row))
        .paged_in_order(visit, "")
        .or_empty("Nothing was used in this month", advice, None);
    let card = match [instance, resource].concat().as_str() {
        "" => Card::new("Lines"),
        id => {
            let name = sums.first().map_or(id, |sum| name_of(sum.last));
            let show_all = Button::new("Show all", with_query("/bill", [("month", &*month)]));
            Card::new(format!("Lines of {name}")).button(show_all)
        }
    };
    card.with(table)
}

async fn explain(visit: Visit) -> Result<Page> {
    let line_id = visit.parameter("id");
    let command = Command::new("bill explain").argument(&line_id);
    let request = ExplainBillLineRequest { line_id };
    let explanation = visit.client.call("bill explain", request).await?;
    let line = explanation.line.clone().unwrap_or_default();
    let steps = explanation
        .steps
        .iter()
        .map(|step| Part::text(capitalized(step)));
    let calculation = steps.fold(Card::new("Calculation").half(), Card::with);
    let details = Part::details(bill::explained(&line, explanation.price_effective_from_ms));
    let page = Page::new(format!("{} on {}", name_of(&line), line.day))
        .parent("Usage", "/bill")
        .card(Card::new("Details").half().with(details))
        .card(calculation.with(Part::code("Formula", bill::formula(&explanation))))
        .command(command)
        .every(if line.open { 30 } else { 0 });
    if bill::is_traffic(&line) {
        return Ok(page);
    }
    let row = |part: &BillLinePart| {
        let closed = match part.end_index {
            0 => "still open".to_owned(),
            index => format!("log entry {index}"),
        };
        vec![
            part.run.into(),
            Value::time(part.from_ms).detail(format!("log entry {}", part.start_index)),
            Value::time(part.to_ms).detail(closed),
            part.seconds.into(),
            part.minimum_seconds.into(),
        ]
    };
    let headings = [
        Heading::new("Run"),
        Heading::new("From"),
        Heading::new("To"),
        Heading::right("Seconds"),
        Heading::right("Added by the minimum"),
    ];
    let runs = Table::new("Runs", &headings).rows(explanation.parts.iter().map(row));
    Ok(page.card(Card::new("Runs").with(runs.or(Part::text("No usage fell on this line.")))))
}

/// A verification replays the log, so the page is never refreshed.
async fn verify(visit: Visit) -> Result<Page> {
    let verdict = nube_client::bill::verify(&visit.client.without_deadline()).await?;
    let (status, tone, text) = match verdict.exact {
        true => (
            "exact",
            Tone::Good,
            "Both results are equal, to the second.",
        ),
        false => (
            "not exact",
            Tone::Bad,
            "The results differ. Send this page to your operator.",
        ),
    };
    let findings = verdict
        .findings
        .iter()
        .map(|finding| Part::note(Tone::Bad, finding));
    let card = findings.fold(Card::untitled().note(tone, text), Card::with);
    Ok(Page::new("Verification")
        .summary(
            "Nube replayed its log, computed the usage again, and compared it with the ledger.",
        )
        .parent("Usage", "/bill")
        .status(Value::badge(status, tone))
        .button(Button::new("Verify again", "/bill/verify"))
        .card(card.with(Part::details(bill::compared(&verdict))))
        .command(Command::new("bill verify"))
        .fixed())
}
