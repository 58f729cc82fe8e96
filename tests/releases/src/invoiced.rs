//! Makes a release issue invoices. Its cluster first runs with the clock set back to an earlier
//! month, and closes that month when it starts again with the real time.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use nube_harness::{eventually, run};
use serde_json::Value;

use crate::cluster::{Cluster, PATIENCE};
use crate::listings::Listings;
use crate::scenario::{lines, write_inputs, write_price_book};

const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// The instances are deleted, because a month waits for a silent host that has any.
const USAGE: &str = "
    invoice seller --name Hosting --street Weg --city Berlin --country DE --vat-id DE136695976 --vat 19
    invoice buyer --name Sklep --street Prosta --city Łódź --country PL --project shop
    credit add 0.05 --project shop
    credit add 0.02 --granted --project shop
    image import stand-in --project shop
    launch stand-in --name gone --label team=web --wait running --project shop
    delete gone --wait --project shop
    address allocate www --project shop
    volume create data --size 10GiB --project shop
    address allocate www";

const CORRECTIONS: &str = "
    invoice paid INV-000001
    invoice credit INV-000002 --amount 0.01 --reason outage";

/// Returns the offset to the middle of the month before yesterday's. That month closes by itself,
/// and enough of it remains for charges that do not round to zero.
fn clock_offset() -> Result<String> {
    let day = run(Command::new("date").args(["-u", "-d", "yesterday", "+%d"]))?.ok()?;
    Ok(format!("-{}d", day.trim().parse::<u32>()? + 15))
}

/// The processes that `up` starts inherit the clock.
fn ctl_in_the_past(cluster: &Cluster, offset: &str, line: &str) -> Result<String> {
    let mut command = cluster.command(&cluster.programs, "cloudctl", line);
    command.env("LD_PRELOAD", FAKETIME).env("FAKETIME", offset);
    run(command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1"))?.ok()
}

/// Leaves the cluster stopped. Later months close whenever it is started, so only the first is
/// listed.
pub fn populate(cluster: &Cluster, controllers: u32, nodes: u32) -> Result<Listings> {
    ensure!(
        Path::new(FAKETIME).exists(),
        "needs the package libfaketime"
    );
    let offset = clock_offset()?;
    let past = |line: &str| ctl_in_the_past(cluster, &offset, line);
    past(&format!("up {}", cluster.sizes(controllers, nodes)?))?;
    past("project create shop")?;
    write_inputs(cluster)?;
    write_price_book(cluster, &past("price show")?)?;
    eventually("cluster version 1", PATIENCE, || {
        past("price apply book.toml")
    })?;
    lines(USAGE).try_for_each(|line| past(line).map(drop))?;
    let draft: Value = serde_json::from_str(&past("invoice show --project shop -o json")?)?;
    past("down")?;

    cluster.start_controllers()?;
    let field = |name: &str| draft[name].as_str().unwrap_or_default();
    let invoices = format!("invoice list --all-projects --month {}", field("month"));
    let needs_confirmation = cluster.programs.has_sleep()?;
    eventually("the invoices", PATIENCE, || {
        // From 0.3.0 on, no month closes after a gap in cluster time until that is confirmed.
        if needs_confirmation {
            cluster.ctl("cluster confirm-clock --yes")?;
        }
        let listed = cluster.json(&invoices)?;
        ensure!(listed["invoices"][1].is_object(), "{listed}");
        Ok(())
    })?;
    lines(CORRECTIONS).try_for_each(|line| cluster.ctl(line).map(drop))?;
    let period = format!("--from {} --to {}", field("first_day"), field("last_day"));
    let mut listings = Listings::new();
    for line in [invoices, format!("bill {period} --project shop")] {
        listings.insert(line.clone(), cluster.json(&line)?);
    }
    cluster.verify_bill()?;
    cluster.ctl("down")?;
    Ok(listings)
}
