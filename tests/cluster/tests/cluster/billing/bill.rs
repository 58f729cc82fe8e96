//! An operator's prices, types and overcommit, and a project's budget and credit, through
//! `cloudctl`.

mod details;
mod webhooks;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Finished, Size, eventually, shell};
use serde_json::Value;

const ONE: Size = Size {
    controllers: 1,
    nodes: 1,
};
const PATIENCE: Duration = Duration::from_secs(60);
/// One unit of the currency, in nano-units.
const UNIT: i64 = 1_000_000_000;

/// Billing commands need the cluster version that a new cluster reaches within a few ticks.
fn up() -> Result<Cloud> {
    let cloud = Cloud::empty(ONE)?;
    cloud.start_with(&["--memory-mib-per-node", "1024", "--vcpus-per-node", "8"])?;
    eventually("the cluster version rises", PATIENCE, || {
        let status = json(&cloud, "cluster status")?;
        ensure!(status["cluster_version"].as_u64() > Some(1), "{status}");
        Ok(())
    })?;
    ctl(&cloud, "ssh-key generate me")?;
    Ok(cloud)
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn ctl(cloud: &Cloud, line: &str) -> Result<String> {
    cloud.ctl(&words(line))
}

fn json(cloud: &Cloud, line: &str) -> Result<Value> {
    cloud.json(&words(line))
}

fn assert_refused(done: Finished, code: i32, cause: &str) -> Result<()> {
    let error = done.refused(code)?;
    ensure!(error.contains(cause), "`{cause}` is not in: {error}");
    Ok(())
}

fn refused(cloud: &Cloud, line: &str, code: i32, cause: &str) -> Result<()> {
    assert_refused(cloud.try_ctl(&words(line))?, code, cause)
}

/// proto3 JSON writes 64-bit integers as strings.
fn number(value: &Value) -> Result<i64> {
    Ok(value.as_str().context("not a string")?.parse()?)
}

/// The price book with another value for one key.
fn with(book: &str, key: &str, value: &str) -> String {
    let start = format!("{key} = ");
    assert!(book.contains(&format!("\n{start}")), "{key}: {book}");
    let edit = |line: &str| match line.starts_with(&start) {
        true => format!("{start}{value}\n"),
        false => format!("{line}\n"),
    };
    book.lines().map(edit).collect()
}

fn apply(cloud: &Cloud, book: impl AsRef<[u8]>, flags: &str) -> Result<Finished> {
    let file = cloud.scratch().join("book.toml");
    fs::write(&file, book)?;
    let mut args = vec!["price", "apply", file.to_str().context("a UTF-8 path")?];
    args.extend(words(flags));
    cloud.try_ctl(&args)
}

/// The numbers of the current and the scheduled price versions.
fn versions(cloud: &Cloud) -> Result<Vec<u64>> {
    let book = json(cloud, "price show")?;
    let all = book["versions"].as_array().context("versions")?;
    Ok(all
        .iter()
        .filter_map(|version| version["version"].as_u64())
        .collect())
}

/// Applies a book, and returns what `price show` prints once it is in effect.
fn apply_now(cloud: &Cloud, book: impl AsRef<[u8]>) -> Result<String> {
    apply(cloud, book, "")?.ok()?;
    eventually("the prices take effect", PATIENCE, || {
        ensure!(versions(cloud)?.len() == 1, "they are scheduled");
        ctl(cloud, "price show")
    })
}

const MICRO: &str = "\"c1.micro\"";

#[test]
#[ignore = "CI"]
fn prices_are_changed_through_a_file() -> Result<()> {
    let cloud = up()?;
    let book = ctl(&cloud, "price show")?;
    assert_eq!(apply_now(&cloud, &book)?, book);
    assert_eq!(versions(&cloud)?, [1], "an unchanged book adds no version");

    // As Windows PowerShell saves it. Nothing is metered yet, so the currency can change.
    let edited = with(&with(&book, "currency", "\"usd\""), MICRO, "3.6");
    let windows = format!("\u{feff}{}", edited.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let book = apply_now(&cloud, utf16)?;
    for line in ["currency = \"USD\"", "\"c1.micro\" = \"3.60\""] {
        assert!(book.contains(line), "{book}");
    }

    for (price, cause) in [
        ("0,5", "decimal point"),
        ("\"0,5\"", "decimal point"),
        ("-1", "negative"),
        ("10001", "above the limit"),
    ] {
        assert_refused(apply(&cloud, with(&book, MICRO, price), "")?, 1, cause)?;
    }
    assert_eq!(versions(&cloud)?, [2]);
    a_change_is_scheduled_and_cancelled(&cloud, &book)?;

    cloud.import("micro-container")?;
    ctl(&cloud, "launch micro-container --name box --wait running")?;
    ctl(&cloud, "project create acme")?;
    let euros = with(&book, "currency", "\"EUR\"");
    assert_refused(apply(&cloud, euros, "")?, 1, "cannot change to EUR")?;
    a_dry_run_names_who_pays_more(&cloud, &book)?;
    a_tenant_sees_only_its_own_discount(&cloud, &book)?;
    cloud.verify_bill()
}

fn a_change_is_scheduled_and_cancelled(cloud: &Cloud, book: &str) -> Result<()> {
    let schedule = |price: &str, days: i32| {
        let day = shell(&format!("date -u +%F -d '{days} days'"))?;
        apply(
            cloud,
            with(book, MICRO, price),
            &format!("--effective {day}"),
        )
    };
    let said = schedule("5", 30)?.ok()?;
    assert!(said.contains("version 3 takes effect at"), "{said}");
    assert_refused(schedule("6", 10)?, 1, "price cancel")?;
    assert_refused(schedule("6", -1)?, 1, "in the past")?;
    assert_eq!(versions(cloud)?, [2, 3]);
    let shown = ctl(cloud, "price show")?;
    assert!(shown.contains("Version 3 is scheduled"), "{shown}");
    assert!(shown.contains("\"c1.micro\" = \"3.60\""), "{shown}");
    ctl(cloud, "price cancel")?;
    assert_eq!(versions(cloud)?, [2]);
    Ok(())
}

fn a_dry_run_names_who_pays_more(cloud: &Cloud, book: &str) -> Result<()> {
    let said = apply(cloud, with(book, MICRO, "7.2"), "--dry-run")?.ok()?;
    let pays_more = |line: &str| line.contains("default") && line.contains('+');
    assert!(said.lines().any(pays_more), "{said}");
    assert!(!said.contains("acme"), "{said}");
    assert_eq!(versions(cloud)?, [2]);
    Ok(())
}

fn a_tenant_sees_only_its_own_discount(cloud: &Cloud, book: &str) -> Result<()> {
    // `[discounts]` is the last table.
    let own = "\nacme = \"12.5%\"";
    let other = "\ndefault = \"5%\"";
    let all = apply_now(cloud, format!("{book}{own}{other}\n"))?;
    assert!(all.contains(own) && all.contains(other), "{all}");

    ctl(cloud, "principal create tenant")?;
    ctl(cloud, "principal role tenant admin --project acme")?;
    let token = cloud.scratch().join("tenant.token");
    let mut create = words("access-key create --principal tenant --role admin --project acme");
    create.extend(["--save", token.to_str().context("a UTF-8 path")?]);
    cloud.ctl(&create)?;
    let config = cloud.config_with_token(&token)?;
    let tenant = |verb| cloud.try_ctl(&["--config", &config, "price", verb]);
    let seen = tenant("show")?.ok()?;
    assert!(seen.contains(own) && !seen.contains(other), "{seen}");
    tenant("cancel")?.refused(7).map(drop)
}

#[test]
#[ignore = "CI"]
fn the_currency_is_chosen_at_setup() -> Result<()> {
    let cloud = Cloud::empty(ONE)?;
    cloud.start_with(&["--currency", "pln"])?;
    let book = ctl(&cloud, "price show")?;
    assert!(book.contains("currency = \"PLN\""), "{book}");
    Ok(())
}

#[test]
#[ignore = "suite billing"]
fn a_large_type_is_launched_overcommitted_and_retired() -> Result<()> {
    let cloud = up()?;
    cloud.import("micro")?;
    let create = "type create m1.wide --vcpus 6 --memory 256M --disk 1G --price";
    refused(&cloud, &format!("{create} 0,24"), 2, "decimal point")?;
    ctl(&cloud, &format!("{create} 0.24"))?;
    refused(&cloud, &format!("{create} 0.25"), 1, "exists")?;
    ctl(&cloud, "launch micro --name wide --type m1.wide --cold")?;
    let cpus = cloud.ssh("wide", &["grep -c ^processor /proc/cpuinfo"])?;
    assert_eq!(cpus, "6");
    let bill = json(&cloud, "bill --instance wide")?;
    let lines = bill["lines"].as_array().context("lines")?;
    let line = lines.iter().find(|line| line["resource"] == "m1.wide");
    assert_eq!(line.context("a line")?["price_nanos_per_hour"], "240000000");

    // The host has eight cores.
    let second = "launch micro --name second --type m1.wide";
    refused(&cloud, "node overcommit node-1 --cpu 50", 1, "100 to 10000")?;
    let before = json(&cloud, "node overcommit node-1 --cpu 100")?;
    cloud.try_ctl(&words(second))?.refused(6)?;
    let after = json(&cloud, "node overcommit node-1 --cpu 150 --disk 200")?;
    assert_eq!(after["vcpu_overcommit_percent"], 150);
    let disk = |node: &Value| number(&node["disk_mib_total"]);
    assert_eq!(disk(&after)?, 2 * disk(&before)?);
    ctl(&cloud, &format!("{second} --dry-run"))?;

    ctl(&cloud, "type retire m1.wide")?;
    refused(&cloud, second, 1, "retired")?;
    assert!(!ctl(&cloud, "type list")?.contains("m1.wide"));
    assert!(ctl(&cloud, "type list --all")?.contains("m1.wide"));
    assert_eq!(cloud.ssh("wide", &["hostname"])?, "wide");
    ctl(&cloud, "type offer m1.wide")?;
    ctl(&cloud, &format!("{second} --dry-run"))?;
    cloud.verify_bill()
}

#[test]
#[ignore = "CI"]
fn credit_falls_live_and_limits_refuse_launches() -> Result<()> {
    let cloud = up()?;
    // One unit a second, from the first second on.
    let book = with(&ctl(&cloud, "price show")?, MICRO, "3600");
    apply_now(&cloud, with(&book, "minimum_seconds", "0"))?;
    cloud.import("micro-container")?;
    ctl(&cloud, "credit add 3000")?;
    ctl(&cloud, "credit prepaid on")?;
    let said = ctl(&cloud, "launch micro-container --name box --wait running")?;
    for part in ["EUR of credit lasts about", "minutes, then instances stop"] {
        assert!(said.contains(part), "{said}");
    }
    let balance = || number(&json(&cloud, "credit show")?["balance_nanos"]);
    let first = balance()?;
    eventually("the balance falls", PATIENCE, || {
        ensure!(balance()? <= first - 2 * UNIT, "it has not");
        Ok(())
    })?;

    let second = "launch micro-container --name second --wait running";
    let budget = json(&cloud, "budget set --monthly 2 --refuse 50")?;
    assert_eq!(budget["in_force"], "BUDGET_ACTION_REFUSE");
    refused(&cloud, second, 6, "has reached its budget")?;
    refused(&cloud, "address allocate www", 6, "has reached its budget")?;
    assert_eq!(json(&cloud, "show box")?["state"], "INSTANCE_STATE_RUNNING");
    ctl(&cloud, "budget delete")?;
    ctl(&cloud, second)?;

    ctl(&cloud, "credit remove 3000")?;
    let stopped = cloud.wait_state("box", "INSTANCE_STATE_STOPPED")?;
    assert_eq!(stopped["reason_code"], "REASON_CODE_SPENDING_LIMIT");
    refused(&cloud, "start box", 6, "credit is used up")?;
    ctl(&cloud, "credit add 3000")?;
    ctl(&cloud, "start box --wait")?;
    cloud.verify_bill()
}
