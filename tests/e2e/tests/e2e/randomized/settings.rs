//! The operator's settings, which must outlast kills and restores.

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use rand::Rng;

use super::check::until;
use super::model::Invoicing;
use super::world::{HOSTS, World};

const NANOS: u64 = 1_000_000_000;
/// The ceiling is below the hosts' size, and still enough for all guests.
const CEILING_VCPUS: u32 = 15;

pub fn rename_site(world: &mut World) -> Result<()> {
    let name = world.fresh("site-");
    world.admin(&format!("site set --name {name}"))?;
    world.model.site_name = Some(name);
    check(world)
}

pub fn lower_ceiling(world: &mut World) -> Result<()> {
    let host = world.any(HOSTS).context("a host")?;
    world.admin(&format!("node ceiling {host} --vcpus {CEILING_VCPUS}"))?;
    world.model.limited_host = Some(host);
    check(world)
}

pub fn prepare_invoice(world: &mut World) -> Result<()> {
    let invoicing = Invoicing {
        month: world.field("invoice show", "month")?,
        charge: world.random.random_range(1..100),
        rate: world.random.random_range(2..10),
        number: format!("INV-{:06}", world.random.random_range(2..1000_u32)),
    };
    // Only a seller with another national currency has exchange rates.
    world.admin(
        "invoice seller --name Example --vat-id PL8567346215 --vat 23 --street 'Prosta 1' \
         --postal-code 00-001 --city Warszawa --country PL",
    )?;
    world.admin(&format!(
        "invoice exchange-rate {} {}",
        invoicing.month, invoicing.rate
    ))?;
    world.admin(&format!("invoice next-number {}", invoicing.number))?;
    // The second amount replaces the first.
    for amount in [100, invoicing.charge] {
        world.ok(&format!("invoice charge {amount} Setup"))?;
    }
    world.model.invoicing = Some(invoicing);
    check(world)
}

/// A restored cluster with a mail server holds invoices and notices until it gets the next number.
pub fn confirm_number(world: &World) -> Result<()> {
    let line = "invoice next-number";
    let held = world.json(line)?;
    ensure!(held["awaits_number"] == true, "{held}");
    world.admin(&format!("{line} {}", text(&held, "next_number")?))?;
    let released = world.json(line)?;
    ensure!(released["awaits_number"] == false, "{released}");
    Ok(())
}

pub fn check(world: &World) -> Result<()> {
    if let Some(name) = &world.model.site_name {
        let site = world.json("site show")?;
        ensure!(site["profile"]["name"] == *name, "{site}");
    }
    if let Some(host) = world.model.limited_host {
        until(&format!("{host} keeps to its ceiling"), || {
            let shown = world.json(&format!("node show {host}"))?;
            ensure!(shown["vcpus_total"] == CEILING_VCPUS, "{shown}");
            Ok(())
        })?;
    }
    let Some(expected) = &world.model.invoicing else {
        return Ok(());
    };
    let details = world.json("invoice next-number")?;
    let draft = world.json("invoice show")?;
    let [rate, charge] =
        [expected.rate, expected.charge].map(|amount| (amount * NANOS).to_string());
    // A month may end during a history.
    if draft["month"] == expected.month && details["open_month"] == expected.month {
        ensure!(details["next_number"] == expected.number, "{details}");
        ensure!(details["exchange_rate_nanos"] == rate, "{details}");
        let lines = draft["lines"].as_array().context("lines")?.iter();
        let charges = lines.filter(|line| line["description"] == "Setup");
        let amounts = Vec::from_iter(charges.map(|line| line["amount_nanos"].as_str()));
        ensure!(amounts == [Some(charge.as_str())], "{draft:#}");
    }
    Ok(())
}
