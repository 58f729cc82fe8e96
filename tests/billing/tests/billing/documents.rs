//! Checks of invoices and credit notes, in each of their formats.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::{CONTROLLERS, Cluster, keep, rows, text};
use crate::python::Python;
use crate::year::{DEPARTED, DOMESTIC, MONTHS, POLISH, TENANTS, Year};

pub const CHECKER: &str = "docs/examples/check_invoice.py";
const TOKEN: &str = "tenant.token";

pub fn list(cluster: &Cluster) -> Result<Vec<Value>> {
    let list = cluster.json(&["invoice", "list", "--all-projects"])?;
    Ok(rows(&list, "invoices")?.to_vec())
}

pub fn is_credit_note(document: &Value) -> bool {
    document["kind"] == "INVOICE_KIND_CREDIT_NOTE"
}

/// A document as PDF, UBL and JSON.
fn rendered(cluster: &Cluster, config: &str, number: &str) -> Result<Vec<Vec<u8>>> {
    let read = |format: &str| -> Result<Vec<u8>> {
        Ok(fs::read(cluster.download(config, number, format)?)?)
    };
    ["pdf", "ubl", "json"].into_iter().map(read).collect()
}

/// Issues a partial credit note, a full one and a replacement, and marks an invoice as paid.
pub fn corrections_leave_originals_unchanged(cluster: &Cluster, year: &Year) -> Result<()> {
    let corrections: [(&str, &str, &[&str]); 4] = [
        (
            DOMESTIC.name,
            "credit",
            &["--amount", "1", "--reason", "Outage"],
        ),
        (DOMESTIC.name, "credit", &["--reason", "Goodwill"]),
        (
            POLISH.name,
            "credit",
            &["--reissue", "--reason", "Wrong address"],
        ),
        (DOMESTIC.name, "paid", &[]),
    ];
    let street = "Przykładowa 2";
    cluster.ctl(&[
        "--project",
        POLISH.name,
        "invoice",
        "buyer",
        "--street",
        street,
    ])?;
    let operator = cluster.operator();
    for (month, (project, verb, flags)) in (1..).zip(corrections) {
        let month = year.month(month).to_string();
        let show = |which: &str| cluster.json(&["--project", project, "invoice", "show", which]);
        let original = show(&month)?;
        let number = text(&original["number"]);
        let before = rendered(cluster, &operator, number)?;
        cluster.ctl(&[&["invoice", verb, number][..], flags].concat())?;
        ensure!(show(number)? != original, "{number} has no mark");
        ensure!(
            rendered(cluster, &operator, number)? == before,
            "{number} has changed"
        );
        let is_replaced = show(&month)?["buyer"]["street"] == street;
        assert_eq!(is_replaced, flags.contains(&"--reissue"), "{number}");
    }
    Ok(())
}

/// Numbers have no gaps, each month has one invoice, and the year has every kind of line and VAT.
pub fn are_complete(all: &[Value], year: &Year) -> Result<()> {
    for (number, document) in (1..).zip(all) {
        assert_eq!(text(&document["number"]), format!("INV-{number:06}"));
    }
    for pair in all.windows(2) {
        assert_eq!(pair[1]["previous_hash"], pair[0]["hash"]);
    }
    for tenant in TENANTS {
        let own = all
            .iter()
            .filter(|document| document["project_name"] == tenant.name);
        let originals = own.filter(|document| document["corrects"] == "");
        let months: Vec<_> = originals.map(|document| text(&document["month"])).collect();
        let last = if tenant.id == DEPARTED.id { 7 } else { MONTHS };
        let expected: Vec<_> = (1..=last)
            .map(|number| year.month(number).to_string())
            .collect();
        assert_eq!(months, expected, "{}", tenant.name);
    }
    let mut kinds = BTreeSet::new();
    for document in all {
        kinds.extend(
            rows(document, "lines")?
                .iter()
                .map(|line| text(&line["kind"])),
        );
    }
    assert_eq!(kinds.len(), 6, "{kinds:?}");
    let categories: BTreeSet<_> = all
        .iter()
        .map(|document| text(&document["vat_category"]))
        .collect();
    assert_eq!(categories.len(), 3, "{categories:?}");
    Ok(())
}

/// A client configuration with a viewer's access key for [`DOMESTIC`].
fn tenant(cluster: &Cluster) -> Result<String> {
    let name = "accounting";
    let project = DOMESTIC.name;
    let token = cluster.file(TOKEN);
    cluster.ctl(&["principal", "create", name])?;
    cluster.ctl(&["principal", "role", name, "viewer", "--project", project])?;
    let create = [
        "access-key",
        "create",
        "--principal",
        name,
        "--role",
        "viewer",
    ];
    cluster.ctl(&[&create[..], &["--project", project, "--save", &token]].concat())?;
    cluster.config(1, Some(&token))
}

/// A viewer of [`DOMESTIC`] gets the same PDF in Chromium as from `cloudctl`.
pub fn the_console_downloads(cluster: &Cluster, number: &str) -> Result<()> {
    let config = tenant(cluster)?;
    // This read also ensures that the browser's controller knows the key.
    let by_cli = cluster.download(&config, number, "pdf")?;
    let browser = cluster.browser()?;
    browser.open("/")?;
    browser.click("#with-key")?;
    browser.fill("_key", fs::read_to_string(cluster.file(TOKEN))?.trim())?;
    browser.click("form .primary")?;
    browser.wait_until("document.querySelector('#live[data-state=live]')")?;
    browser.open("/bill/invoices")?;
    browser.click(&format!("a[href$='/{number}']"))?;
    browser.wait_for("table", "Elastic address")?;
    let saved = browser.download("a[href$='/pdf']", "pdf")?;
    ensure!(saved == fs::read(&by_cli)?, "the PDFs differ");
    let out = text_of_pdf(&by_cli)?;
    for part in [number, "Köln", "Elastic address"] {
        ensure!(out.contains(part), "`{part}` is not in: {out}");
    }
    let errors = browser.errors()?;
    ensure!(errors.is_empty(), "{errors:?}");
    Ok(())
}

fn text_of_pdf(file: &str) -> Result<String> {
    let mut extract = Command::new("pdftotext");
    nube_harness::run(extract.args(["-enc", "UTF-8", file, "-"]))?.ok()
}

pub fn exports_are_recomputed(cluster: &Cluster, all: &[Value], python: &Python) -> Result<()> {
    let tenant = tenant(cluster)?;
    let operator = cluster.operator();
    let mut files = Vec::new();
    for invoice in all.iter().filter(|document| !is_credit_note(document)) {
        let is_own = invoice["project_name"] == DOMESTIC.name;
        let config = if is_own { &tenant } else { &operator };
        files.push(cluster.download(config, text(&invoice["number"]), "usage")?);
    }
    let out = python.run(CHECKER, &files)?.ok()?;
    assert_eq!(out.matches(", matches").count(), files.len(), "{out}");

    let first = files.first().context("no invoice")?;
    let mut export: Value = serde_json::from_slice(&fs::read(first)?)?;
    let intervals = export["intervals"].as_array_mut().context("no intervals")?;
    let run = intervals
        .iter_mut()
        .find(|interval| interval["resource"] == "n1.small");
    let start = &mut run.context("no run")?["started_at_ms"];
    *start = (crate::cluster::number(start)? + 1000).to_string().into();
    let tampered = cluster.file("tampered.json");
    fs::write(&tampered, export.to_string())?;
    python.run(CHECKER, &[tampered])?.refused(1)?;

    let foreign = all
        .iter()
        .find(|document| document["project_name"] == POLISH.name);
    let number = text(&foreign.context("no invoice")?["number"]);
    let show = ["invoice", "show", number];
    let export = [
        "invoice", "download", number, "--format", "usage", "--file", "-",
    ];
    cluster.try_as(&tenant, &show)?.refused(3)?;
    cluster.try_as(&tenant, &export)?.refused(3).map(drop)
}

/// For one invoice of each project, and for every correction.
pub fn every_controller_renders_the_same(cluster: &Cluster, all: &[Value]) -> Result<()> {
    // The third month has all of the price rules.
    let months: BTreeSet<_> = all
        .iter()
        .map(|document| text(&document["month"]))
        .collect();
    let third = months.into_iter().nth(2).context("too few months")?;
    for document in all
        .iter()
        .filter(|document| document["month"] == third || document["corrects"] != "")
    {
        let number = text(&document["number"]);
        let project = text(&document["project_name"]);
        let first = rendered(cluster, &cluster.config(1, None)?, number)?;
        for controller in 2..=CONTROLLERS {
            let other = rendered(cluster, &cluster.config(controller, None)?, number)?;
            ensure!(
                other == first,
                "{number} differs on controller {controller}"
            );
        }
        let pdf = cluster.file(&format!("{number}.pdf"));
        let out = text_of_pdf(&pdf)?;
        let city = text(&document["buyer"]["city"]);
        ensure!(out.contains(number) && out.contains(city), "{out}");
        assert_eq!(out.contains("Łódź"), project == POLISH.name, "{out}");
        keep(&format!("{number}-{project}.pdf"), fs::read(pdf)?)?;
    }
    let draft = cluster.file("draft.pdf");
    cluster.ctl(&[
        "--project",
        POLISH.name,
        "invoice",
        "download",
        "draft",
        "--file",
        &draft,
    ])?;
    keep("draft.pdf", fs::read(draft)?)
}

pub fn ubl_is_valid(cluster: &Cluster, all: &[Value], python: &Python) -> Result<()> {
    let mut files = Vec::new();
    for number in all.iter().map(|document| text(&document["number"])) {
        let file = cluster.download(&cluster.operator(), number, "ubl")?;
        keep(&format!("{number}.xml"), fs::read(&file)?)?;
        files.push(file);
    }
    let validated = python.run("tests/billing/validate/ubl.py", &files)?;
    validated.ok().map(drop)
}
