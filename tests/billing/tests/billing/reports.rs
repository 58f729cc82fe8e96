//! Checks that bills, reports, the FOCUS export and the feed agree with the invoices.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use nube_billing::UtcMonth;
use serde_json::Value;

use crate::cluster::{CONTROLLERS, Cluster, keep, number, rows, sum, text};
use crate::documents::is_credit_note;
use crate::model::month_of;
use crate::year::{DEPARTED, DOMESTIC, FORMULA, Year};

/// Reads the whole feed, each page from another controller. It ends with the closed months, because
/// a silent host holds back the later days.
pub fn feed(cluster: &Cluster) -> Result<Vec<Value>> {
    let mut lines = Vec::new();
    let mut cursor = String::new();
    let mut pages = 0;
    let read = |controller: u16, cursor: &str| -> Result<Value> {
        let args = ["bill", "feed", "--all-projects", "--cursor", cursor];
        let out = cluster.try_as(&cluster.config(controller, None)?, &args)?;
        Ok(serde_json::from_str(&out.ok()?)?)
    };
    loop {
        let page = read(pages % CONTROLLERS + 1, &cursor)?;
        lines.extend_from_slice(rows(&page, "lines")?);
        text(&page["cursor"]).clone_into(&mut cursor);
        pages += 1;
        if page["more"] != true {
            break;
        }
        ensure!(pages < 100, "the feed does not end: {cursor}");
    }
    ensure!(pages > 1, "the feed was never resumed");
    ensure!(
        rows(&read(1, &cursor)?, "lines")?.is_empty(),
        "lines follow the end"
    );
    let ids: BTreeSet<_> = lines.iter().map(|line| text(&line["id"])).collect();
    assert_eq!(ids.len(), lines.len(), "a line is repeated");
    Ok(lines)
}

fn amounts<'a>(lines: impl IntoIterator<Item = &'a Value>) -> BTreeMap<&'a str, &'a str> {
    let pair = |line: &'a Value| (text(&line["id"]), text(&line["amount_nanos"]));
    lines.into_iter().map(pair).collect()
}

/// A month's bill has the feed's lines, and adds up to the invoice before rounding and credit.
pub fn bills_add_up(cluster: &Cluster, all: &[Value], feed: &[Value]) -> Result<()> {
    // A deleted project has no bill.
    let has_bill =
        |document: &&Value| !is_credit_note(document) && document["project_name"] != DEPARTED.name;
    for invoice in all.iter().filter(has_bill) {
        let [name, project, month, from, to] =
            ["number", "project_id", "month", "first_day", "last_day"]
                .map(|field| text(&invoice[field]));
        let bill = cluster.json(&["--project", project, "bill", "--from", from, "--to", to])?;
        let lines = rows(&bill, "lines")?;
        let fed = feed
            .iter()
            .filter(|record| record["project_id"] == project && month_of(record) == month);
        assert_eq!(amounts(lines), amounts(fed), "{name}");
        let total = number(&bill["total_nanos"])?;
        assert_eq!(sum(lines, "amount_nanos")?, total, "{name}");
        let items = rows(invoice, "lines")?;
        assert_eq!(
            sum(items, "amount_nanos")?,
            number(&invoice["net_nanos"])?,
            "{name}"
        );
        let charges = items
            .iter()
            .filter(|line| line["kind"] != "INVOICE_LINE_KIND_GRANTED_CREDIT");
        let billed = total + number(&bill["adjustment_nanos"])?;
        let invoiced = sum(charges, "exact_nanos")?;
        // Each line of a bill is rounded to a nano-unit.
        let is_equal = billed.abs_diff(invoiced) <= u64::try_from(lines.len())?;
        ensure!(is_equal, "{name} has {invoiced}, and its bill {billed}");
    }
    Ok(())
}

pub fn archived_months_are_readable(cluster: &Cluster, year: &Year, feed: &[Value]) -> Result<()> {
    let ask = |args: &[&str]| cluster.json(&[&["--project", DOMESTIC.name][..], args].concat());
    let job = year.early_job.to_string();
    let line = feed.iter().find(|line| line["instance_id"] == job);
    let line = line.context("the early job has no line")?;
    assert_eq!(line["labels"]["team"], "batch");
    assert_eq!(
        number(&line["seconds"])? + number(&line["minimum_seconds"])?,
        60
    );
    let explained = ask(&["bill", "explain", text(&line["id"])])?;
    for field in [
        "id",
        "resource_name",
        "seconds",
        "minimum_seconds",
        "amount_nanos",
    ] {
        assert_eq!(explained["line"][field], line[field]);
    }
    assert_eq!(rows(&explained, "parts")?.len(), 1);

    let usage = ask(&["bill", "usage"])?;
    let runs = rows(&usage, "intervals")?.iter();
    let runs = runs.filter(|run| run["resource_id"] == job);
    assert_eq!(sum(runs, "seconds")?, number(&line["seconds"])?);

    let events = ask(&["events", "--last", "100000"])?;
    let is_launch =
        |event: &Value| event["action"] == "instance.launch" && event["resource_id"] == job;
    ensure!(
        rows(&events, "events")?.iter().any(is_launch),
        "no event of its launch"
    );
    Ok(())
}

pub fn groupings_add_up(cluster: &Cluster, year: &Year, feed: &[Value]) -> Result<()> {
    let [from, to] = [year.first.first_day(), year.last().last_day()].map(|day| day.to_string());
    let period = [
        "bill",
        "report",
        "--all-projects",
        "--from",
        &from,
        "--to",
        &to,
    ];
    for (by, pointer) in [
        ("type", "/resource"),
        ("project", "/project_id"),
        ("day", "/day"),
        ("label:team", "/labels/team"),
    ] {
        let mut expected: BTreeMap<&str, i64> = BTreeMap::new();
        for line in feed {
            let key = line.pointer(pointer).map_or("", text);
            *expected.entry(key).or_default() += number(&line["amount_nanos"])?;
        }
        let report = cluster.json(&[&period[..], &["--by", by]].concat())?;
        let mut found = BTreeMap::new();
        for row in rows(&report, "rows")? {
            found.insert(text(&row["key"]), number(&row["amount_nanos"])?);
        }
        assert_eq!(found, expected, "by {by}");
        assert_eq!(number(&report["total_nanos"])?, sum(feed, "amount_nanos")?);
    }
    let by_label =
        |more: &[&str]| cluster.ctl(&[&period[..], &["--by", "label:team"], more].concat());
    let csv = by_label(&["-o", "csv"])?;
    let keys = column(&csv, "key")?;
    ensure!(keys.contains(&format!("'{FORMULA}")), "{csv}");
    ensure!(!keys.iter().any(|key| key.starts_with('=')), "{csv}");
    keep("report-year.txt", by_label(&[])?)?;
    keep("report-year.svg", by_label(&["--svg", "-"])?)?;
    let from = year.last().first_day().to_string();
    let month = [
        "bill",
        "report",
        "--all-projects",
        "--from",
        &from,
        "--to",
        &to,
    ];
    keep("report-month.txt", cluster.ctl(&month)?)?;
    keep(
        "report-month.svg",
        cluster.ctl(&[&month[..], &["--svg", "-"]].concat())?,
    )
}

fn column(table: &str, name: &str) -> Result<Vec<String>> {
    let mut reader = csv::Reader::from_reader(table.as_bytes());
    let at = reader.headers()?.iter().position(|header| header == name);
    let at = at.with_context(|| format!("no column {name}"))?;
    reader
        .records()
        .map(|row| Ok(row?[at].to_owned()))
        .collect()
}

fn nanos(decimal: &str) -> Result<i64> {
    let (units, fraction) = decimal.split_once('.').unwrap_or((decimal, ""));
    let parsed = format!("{units}{fraction:0<9}").parse();
    parsed.with_context(|| format!("`{decimal}` is not an amount"))
}

pub fn focus(cluster: &Cluster, month: UtcMonth) -> Result<String> {
    cluster.ctl(&[
        "bill",
        "export",
        "--all-projects",
        "--month",
        &month.to_string(),
    ])
}

/// The rows of each document add up to its gross total, and no other row has a cost.
pub fn focus_adds_up(cluster: &Cluster, year: &Year, all: &[Value]) -> Result<()> {
    let mut left: BTreeMap<String, i64> = BTreeMap::new();
    for document in all {
        let sign = if is_credit_note(document) { -1 } else { 1 };
        let gross = sign * number(&document["gross_nanos"])?;
        left.insert(text(&document["number"]).to_owned(), gross);
    }
    for month in year.first.through(year.last()) {
        let csv = focus(cluster, month)?;
        let numbers = column(&csv, "InvoiceId")?;
        let costs = column(&csv, "BilledCost")?;
        for (number, cost) in numbers.into_iter().zip(costs) {
            *left.entry(number).or_default() -= nanos(&cost)?;
        }
        keep(&format!("focus-{month}.csv"), csv)?;
    }
    left.retain(|_, difference| *difference != 0);
    ensure!(left.is_empty(), "gross minus BilledCost: {left:#?}");
    Ok(())
}
