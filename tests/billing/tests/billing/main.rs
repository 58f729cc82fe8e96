//! A simulated year of billing. It runs in this process, is restored into real controllers, and is
//! then checked through `cloudctl` and with independent Python programs.
//!
//! If `NUBE_KEEP` names a directory, sample documents, charts and exports are copied there.

mod cluster;
mod documents;
mod model;
mod python;
mod reports;
mod year;

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use nube_billing::UtcMonth;
use nube_harness::eventually;
use nube_types::TimestampMs;

use crate::cluster::{CONTROLLERS, Cluster, keep, number, text};
use crate::model::Model;
use crate::python::Python;
use crate::year::{DOMESTIC, HOUR_MS, MONTHS, Year};

const SEED: u64 = 31;
const PATIENCE: Duration = Duration::from_secs(60);

/// The oldest month that cannot close yet. A month can close an hour after its end.
fn current_month() -> Result<UtcMonth> {
    let now = u64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
    Ok(UtcMonth::containing(TimestampMs(now - 2 * HOUR_MS)))
}

fn past_year() -> Result<Year> {
    Year::simulate(UtcMonth(current_month()?.0 - MONTHS), SEED)
}

/// Restores the year, and lets the real leader close and archive its last two months.
fn closed(year: &Year) -> Result<Cluster> {
    let cluster = Cluster::restore(year, |file| year.save(file))?;
    let last = year.last().to_string();
    let details = || cluster.json(&["invoice", "seller"]);
    // The last month waits for a host that has a grown disk. The one before closes by itself,
    // except in the first hours after two long months, when it is too old.
    eventually("a month is held back", PATIENCE, || {
        let details = details()?;
        let why = text(&details["closing_blocked"]);
        let is_waiting = details["open_month"] == last && why.contains("host");
        ensure!(is_waiting || why.contains("62 days"), "{details:#}");
        Ok(())
    })?;
    cluster.ctl(&["invoice", "close", &last])?;
    eventually("the months are closed and archived", PATIENCE, || {
        let details = details()?;
        let open = year.last().next().to_string();
        ensure!(details["open_month"] == open, "{details:#}");
        let files = fs::read_dir(cluster.archive())?.count();
        ensure!(files > year.files.len(), "no new archive file");
        Ok(())
    })?;
    Ok(cluster)
}

fn verify(cluster: &Cluster, documents: usize) -> Result<()> {
    let verified = cluster.json(&["bill", "verify"])?;
    ensure!(verified["exact"] == true, "{verified:#}");
    assert_eq!(number(&verified["invoices"])?, i64::try_from(documents)?);
    Ok(())
}

fn archive_is_copied_and_repaired(cluster: &mut Cluster, year: &Year) -> Result<()> {
    cluster.separate()?;
    let mut names = year.state.archives.iter();
    let name = hex::encode(names.next().context("no archive")?.file.sha256);
    eventually("the others fetch the files", 2 * PATIENCE, || {
        let count = |id| anyhow::Ok(fs::read_dir(cluster.archive_of(id))?.count());
        ensure!([count(2)?, count(3)?] == [count(1)?; 2], "some are missing");
        ensure!((2..=3).all(|id| cluster.archive_of(id).join(&name).exists()));
        Ok(())
    })?;
    let path = |id| cluster.archive_of(id).join(&name);
    let intact = fs::read(path(1))?;
    let mut damaged = intact.clone();
    *damaged.last_mut().context("an empty file")? ^= 1;

    fs::write(path(1), &damaged)?;
    let first = cluster.config(1, None)?;
    let day = year.first.first_day().to_string();
    let bill = ["bill", "report", "--all-projects", "--from", &day];
    cluster.try_as(&first, &bill)?.ok()?;
    ensure!(fs::read(path(1))? == intact, "the copy was not replaced");

    (1..=CONTROLLERS).try_for_each(|id| fs::write(path(id), &damaged))?;
    let error = cluster.try_ctl(&["bill", "verify"])?.refused(1)?;
    ensure!(
        error.contains(&name) && error.contains("damaged"),
        "{error}"
    );
    Ok(())
}

#[test]
fn the_ledger_equals_the_model_in_any_calendar() -> Result<()> {
    for (seed, first) in [(1, "2026-01"), (2, "2027-08")] {
        let year = Year::simulate(first.parse().map_err(anyhow::Error::msg)?, seed)?;
        assert_eq!(Model::of_ledger(&year.state, &year.files)?, year.model);
    }
    Ok(())
}

#[test]
#[ignore = "CI"]
fn the_leader_issues_an_invoice_and_a_tenant_downloads_it_in_the_console() -> Result<()> {
    let month = UtcMonth(current_month()?.0 - 1);
    let year = Year::with_an_address(month)?;
    let cluster = Cluster::restore(&year, |file| year.save(file))?;
    let month = month.to_string();
    let invoice = eventually("the month is invoiced", PATIENCE, || {
        let mut all = documents::list(&cluster)?.into_iter();
        let own = all
            .find(|invoice| invoice["project_name"] == DOMESTIC.name && invoice["month"] == month);
        own.context("no invoice")
    })?;
    assert_eq!(invoice["kind"], "INVOICE_KIND_INVOICE");
    documents::the_console_downloads(&cluster, text(&invoice["number"]))
}

#[test]
#[ignore = "suite billing"]
fn a_year_of_ledger_invoices_and_offline_checks_agrees() -> Result<()> {
    let python = Python::find("ubl", "tests/billing/tools")?;
    let year = past_year()?;
    let cluster = closed(&year)?;
    documents::corrections_leave_originals_unchanged(&cluster, &year)?;
    let all = documents::list(&cluster)?;
    documents::are_complete(&all, &year)?;
    documents::exports_are_recomputed(&cluster, &all, &python)?;
    documents::every_controller_renders_the_same(&cluster, &all)?;
    documents::ubl_is_valid(&cluster, &all, &python)?;
    let lines = reports::feed(&cluster)?;
    assert_eq!(Model::of_lines(&lines)?, year.model);
    reports::bills_add_up(&cluster, &all, &lines)?;
    reports::archived_months_are_readable(&cluster, &year, &lines)?;
    reports::groupings_add_up(&cluster, &year, &lines)?;
    reports::focus_adds_up(&cluster, &year, &all)?;
    verify(&cluster, all.len())?;

    let mut copy = Cluster::restore(&year, |file| {
        cluster.ctl(&["cluster", "backup", file]).map(drop)
    })?;
    drop(cluster);
    verify(&copy, all.len())?;
    assert_eq!(documents::list(&copy)?, all);
    archive_is_copied_and_repaired(&mut copy, &year)
}

#[test]
#[ignore = "suite billing"]
fn the_focus_validator_accepts_every_month() -> Result<()> {
    let python = Python::find("focus", "tests/billing/tools --focus")?;
    let year = past_year()?;
    let cluster = closed(&year)?;
    documents::corrections_leave_originals_unchanged(&cluster, &year)?;
    // The month after the last one has drafts.
    for month in year.first.through(year.last().next()) {
        let name = format!("focus-{month}.csv");
        let file = cluster.file(&name);
        let csv = reports::focus(&cluster, month)?;
        fs::write(&file, &csv)?;
        keep(&name, csv)?;
        let validated = python.run("tests/billing/validate/focus.py", &[file])?;
        validated.ok()?;
    }
    Ok(())
}

#[test]
#[ignore = "suite billing"]
fn a_parents_invoice_follows_from_its_own_and_its_childrens_usage() -> Result<()> {
    let python = Python::find("ubl", "tests/billing/tools")?;
    let month = UtcMonth(current_month()?.0 - 2);
    let year = Year::with_children(month)?;
    let cluster = Cluster::restore(&year, |file| year.save(file))?;
    let invoiced = documents::list(&cluster)?;
    let invoice = invoiced
        .iter()
        .find(|invoice| invoice["project_name"] == year::POLISH.name);
    let invoice = invoice.context("the parent has no invoice")?;
    let lines = cluster::rows(invoice, "lines")?.iter();
    let children = lines.filter(|line| line["kind"] == "INVOICE_LINE_KIND_CHILD");
    let names = Vec::from_iter(children.map(|line| text(&line["description"])));
    assert_eq!(names, ["capped", "deleted", "steady"]);
    documents::ubl_is_valid(&cluster, std::slice::from_ref(invoice), &python)?;
    assert_eq!(cluster.json(&["bill", "verify"])?["exact"], true);

    let file = cluster.download(&cluster.operator(), text(&invoice["number"]), "usage")?;
    let files = std::slice::from_ref(&file);
    python.run(documents::CHECKER, files)?.ok()?;
    let mut export: serde_json::Value = serde_json::from_slice(&fs::read(&file)?)?;
    ensure!(number(&export["children"][0]["waived_nanos"])? > 0);
    export["children"][2]["traffic"] = serde_json::json!([]);
    fs::write(&file, export.to_string())?;
    ensure!(
        python.run(documents::CHECKER, files)?.ok().is_err(),
        "the checker misses lost rows"
    );
    Ok(())
}
