//! What a tenant and the operator see of buyers, quotes, budgets and credit.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Finished};
use serde_json::Value;

use super::{MICRO, UNIT, apply_now, assert_refused, ctl, json, number, up, with, words};

/// Runs a command with a client configuration.
fn with_file(cloud: &Cloud, file: &str, line: &str) -> Result<Finished> {
    cloud.try_ctl(&words(&format!("--config {file} {line}")))
}

fn doctor(cloud: &Cloud, name: &str) -> Result<Option<Value>> {
    let report: Value = serde_json::from_str(&cloud.try_ctl(&words("doctor -o json"))?.out)?;
    let mut checks = report["checks"].as_array().context("checks")?.iter();
    Ok(checks.find(|check| check["check"] == name).cloned())
}

#[track_caller]
fn assert_warns(done: Finished, text: &str) {
    assert!(done.code == Some(0) && done.err.contains(text), "{done:?}");
}

/// Onboards `acme` with an admin's key, which is then deleted. Returns the tenant's configuration.
fn onboard(cloud: &Cloud) -> Result<String> {
    let token = cloud.scratch().join("ann");
    let file = cloud.scratch().join("acme.toml");
    ctl(cloud, "principal create ann")?;
    ctl(cloud, "principal role ann admin --cell")?;
    let create = "access-key create --principal ann --role admin --cell --save";
    ctl(cloud, &format!("{create} {}", token.display()))?;
    let admin = cloud.config_with_token(&token)?;
    let file = file.display().to_string();
    let key = with_file(cloud, &admin, "whoami -o json")?.ok()?;
    let key: Value = serde_json::from_str(&key)?;
    with_file(
        cloud,
        &admin,
        &format!("project onboard acme --user alice --out {file}"),
    )?
    .ok()?;
    let key = key["access_key_id"].as_str().context("a key")?;
    ctl(cloud, &format!("access-key delete {key}"))?;
    with_file(cloud, &admin, "whoami")?.refused(7)?;
    let credentials: toml::Table = std::fs::read_to_string(file)?.parse()?;
    let own = cloud.scratch().join("alice");
    std::fs::write(&own, credentials["token"].as_str().context("a token")?)?;
    std::fs::set_permissions(&own, std::fs::Permissions::from_mode(0o600))?;
    cloud.config_with_token(&own)
}

fn vat_is_not_the_tenants_choice(cloud: &Cloud, file: &str) -> Result<()> {
    let buyer = |flags: &str| with_file(cloud, file, &format!("invoice buyer {flags}"));
    let vat =
        || anyhow::Ok(json(cloud, "--project acme invoice buyer")?["vat_basis_points"].take());
    let seller = "invoice seller --name Hosting --country DE --vat-id DE136695976 --vat";
    assert_warns(
        cloud.try_ctl(&words(&format!("{seller} 0.19")))?,
        "was read as 0.19%",
    );
    assert_warns(
        cloud.try_ctl(&words(&format!("{seller} 19")))?,
        "no street or city",
    );
    ctl(cloud, "invoice seller --street Weg --city Berlin")?;
    for (flags, cause) in [
        ("--country GR --vat-id none", "must start with EL"),
        ("--country PL --vat-id PL123", "check digit"),
        ("--country PL --vat-id PL8567346216", "check digit"),
        ("--country DE --vat-id DE136695976", "is the seller's"),
    ] {
        assert_refused(buyer(&format!("--name Shop {flags}"))?, 1, cause)?;
    }
    assert_warns(buyer("--name 東京 --country DE")?, "an installed font");
    let found = doctor(cloud, "buyers")?.context("no warning")?;
    assert_eq!(found["found"], "acme: it has no street or city");
    buyer("--name Shop --street Weg --city Bonn")?.ok()?;
    assert_warns(buyer("--country PL --vat-id pl856-734-62-15")?, "approved");
    // A tenant cannot approve its own details.
    buyer("--approve")?.ok()?;
    assert_eq!(vat()?, 1_900);
    let found = doctor(cloud, "approvals")?.context("no warning")?;
    assert_eq!(found["found"], "acme: PL PL8567346215");
    ctl(cloud, "--project acme invoice buyer --approve")?;
    assert_eq!((vat()?, doctor(cloud, "approvals")?), (0.into(), None));
    Ok(())
}

fn quotes_are_what_the_tenant_pays(cloud: &Cloud, file: &str) -> Result<()> {
    let capped = r#"{ price = "0.0833", monthly_cap = "19.99" }"#;
    apply_now(cloud, with(&ctl(cloud, "price show")?, MICRO, capped))?;
    let types: Value = serde_json::from_str(&with_file(cloud, file, "type list -o json")?.ok()?)?;
    let mut types = types["instance_types"].as_array().context("types")?.iter();
    let micro = types
        .find(|instance_type| instance_type["name"] == "c1.micro")
        .context("c1.micro")?;
    assert_eq!(number(&micro["price_nanos_per_month"])?, 1_999 * UNIT / 100);
    Ok(())
}

#[test]
#[ignore = "CI"]
fn a_tenants_details_quotes_budget_and_credit() -> Result<()> {
    let cloud = up()?;
    let file = onboard(&cloud)?;
    vat_is_not_the_tenants_choice(&cloud, &file)?;
    quotes_are_what_the_tenant_pays(&cloud, &file)?;

    with_file(&cloud, &file, "budget set --monthly 50 --stop 100")?.ok()?;
    let changed = with_file(&cloud, &file, "budget set --monthly 70")?.ok()?;
    assert!(changed.contains("stop at 100%"), "{changed}");

    ctl(&cloud, "aws env")?;
    let events = ctl(&cloud, "events --all-projects")?;
    assert!(events.contains("access_key.aws_secret"), "{events}");
    let stored = doctor(&cloud, "stored files")?.context("no check")?;
    assert_eq!(stored["verdict"], "ok", "{stored}");

    let add = cloud.try_ctl(&words("--project acme credit add 1.000"))?;
    assert_warns(add, "was read as 1.00");
    let said = ctl(&cloud, "project delete acme --yes")?;
    assert!(said.contains("1.00 EUR of credit stays"), "{said}");
    let account = json(&cloud, "credit list")?["accounts"][0].take();
    ensure!(account["deleted"] == true && number(&account["balance_nanos"])? == UNIT);
    let id = account["project_id"].as_str().context("an id")?;
    let left = json(&cloud, &format!("credit remove 1 --deleted-project {id}"))?;
    assert_eq!(number(&left["balance_nanos"])?, 0);
    Ok(())
}
