//! Changes to existing resources, and a tenant who has only a credentials file. All checks share one
//! cluster with a simulated host.

mod labels;
mod tenant;

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Size, eventually};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(60);
const HOST_VCPUS: i64 = 4_096;

/// Three controllers, and a simulated host for each entry of `zones`.
pub fn up(zones: &[&str]) -> Result<Cloud> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up(Size {
        controllers: 3,
        nodes: u32::try_from(zones.len())?,
    })?;
    for (n, zone) in (1..).zip(zones) {
        cloud.process(&format!("node-{n}"))?.kill()?;
        let file = cloud.dir().join(format!("node-{n}/agent.toml"));
        let mut config: toml::Table = fs::read_to_string(&file)?.parse()?;
        config.insert("driver".to_owned(), "simulated".into());
        config.insert("zone".to_owned(), (*zone).into());
        config.insert("vcpus".to_owned(), HOST_VCPUS.into());
        for key in ["memory_mib", "disk_mib"] {
            config.insert(key.to_owned(), 10_000_000_i64.into());
        }
        fs::write(file, toml::to_string(&config)?)?;
    }
    cloud.start()?;
    for n in 1..=zones.len() {
        eventually("the simulated host is ready", LIMIT, || {
            let node = json(&cloud, &format!("node show node-{n}"))?;
            let is_ready = node["state"] == "NODE_STATE_READY";
            ensure!(is_ready && node["vcpus_total"] == HOST_VCPUS, "{node}");
            Ok(())
        })?;
    }
    Ok(cloud)
}

/// Waits until a new cluster accepts the commands of a cluster version.
pub fn await_version(cloud: &Cloud, version: i64) -> Result<()> {
    eventually("the cluster version has risen", LIMIT, || {
        let cluster = json(cloud, "cluster status")?;
        ensure!(number(&cluster["cluster_version"])? >= version, "{cluster}");
        Ok(())
    })
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

pub fn ctl(cloud: &Cloud, line: &str) -> Result<String> {
    cloud.ctl(&words(line))
}

pub fn json(cloud: &Cloud, line: &str) -> Result<Value> {
    cloud.json(&words(line))
}

/// Standard error of a command that must exit with `code`.
pub fn refused(cloud: &Cloud, line: &str, code: i32) -> Result<String> {
    cloud.try_ctl(&words(line))?.refused(code)
}

/// Runs a command that must exit with `code` and mention `cause`. Returns its standard error.
pub fn refused_for(cloud: &Cloud, line: &str, code: i32, cause: &str) -> Result<String> {
    let error = refused(cloud, line, code)?;
    ensure!(
        error.contains(cause),
        "`{line}` does not say `{cause}`: {error}"
    );
    Ok(error)
}

pub fn text(value: &Value) -> Result<&str> {
    value
        .as_str()
        .with_context(|| format!("{value} is no text"))
}

/// JSON has 64-bit numbers as text.
pub fn number(value: &Value) -> Result<i64> {
    value.as_i64().map_or_else(|| Ok(text(value)?.parse()?), Ok)
}

/// One field of each entry of a list.
pub fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    let entries = list.as_array().into_iter().flatten();
    entries.filter_map(|entry| entry[field].as_str()).collect()
}

/// Attaches three groups to `web` and detaches a fourth at the same time, and then undoes that.
fn change_groups_at_once(cloud: &Cloud) -> Result<()> {
    await_version(cloud, 4)?;
    for name in ["old", "a", "b", "c"] {
        ctl(cloud, &format!("security-group create {name}"))?;
    }
    let id = uuid::Uuid::new_v4();
    let attach = format!("security-group attach web old --request-id {id}");
    assert_eq!(ctl(cloud, &attach)?, ctl(cloud, &attach)?, "a retry");

    let mut clients = Vec::new();
    for change in [
        "attach web a",
        "detach web old",
        "attach web b",
        "attach web c",
    ] {
        let line = format!("security-group {change}");
        clients.push(cloud.command(&words(&line))?.spawn()?);
    }
    for mut client in clients {
        ensure!(client.wait()?.success(), "a change has failed");
    }
    let shown = json(cloud, "show web")?;
    let mut groups: Vec<String> = serde_json::from_value(shown["security_groups"].clone())?;
    groups.sort();
    assert_eq!(groups, ["a", "b", "c", "default"]);
    ctl(cloud, "security-group detach web a b c").map(drop)
}

#[test]
#[ignore = "suite compute"]
fn resources_change_and_a_tenant_needs_only_its_file() -> Result<()> {
    let cloud = up(&["default"])?;
    let tenant = tenant::onboard(&cloud)?;
    ctl(&cloud, "launch micro --name first --disk 3G --wait running")?;
    let brief = json(&cloud, "launch micro --name brief --expires 2s --wait none")?;
    let brief = &brief["instances"][0];
    let life_ms = number(&brief["expires_at_ms"])? - number(&brief["created_at_ms"])?;
    ensure!(life_ms <= 2_000 && brief["expires_at_ms"] != "0", "{brief}");
    rename_and_protect(&cloud)?;
    rebuild(&cloud)?;
    labels::of_each_kind(&cloud)?;
    labels::concurrent_edits(&cloud)?;
    change_groups_at_once(&cloud)?;
    tenant.sees_only_its_project(&cloud)?;
    tenant.past_usage_keeps_its_label()?;
    change_keys(&cloud)?;
    eventually("only the expired instance is deleted", LIMIT, || {
        let list = json(&cloud, "list")?;
        ensure!(column(&list["instances"], "name") == ["web"], "{list}");
        Ok(())
    })?;
    labels::large_instances_are_paged(&cloud)?;
    tenant.outlives_its_controller(&cloud)?;
    tenant.forward_ends_with_its_key(&cloud)
}

/// Leaves the instance `web`, unprotected.
fn rename_and_protect(cloud: &Cloud) -> Result<()> {
    let first = json(cloud, "show first")?;
    assert_eq!(first["disk_mib"], "3072");
    ctl(cloud, "rename first web")?;
    assert_eq!(json(cloud, "show web")?["id"], first["id"]);
    refused(cloud, "show first", 3)?;

    let protected = json(cloud, "update web --protect")?;
    assert_eq!(protected["delete_protection"], true);
    for line in ["delete web", "rebuild web --yes"] {
        let error = refused(cloud, line, 1)?;
        ensure!(error.contains("--unprotect"), "{line}: {error}");
    }
    let error = refused(cloud, "update web --expires 1h", 1)?;
    ensure!(error.contains("both be protected and expire"), "{error}");
    let expiring = json(cloud, "update web --unprotect --expires 1h")?;
    let life_ms = number(&expiring["expires_at_ms"])? - number(&first["created_at_ms"])?;
    ensure!((3_600_000..3_900_000).contains(&life_ms), "{expiring}");
    let lasting = json(cloud, "update web --expires never")?;
    assert_eq!(lasting["expires_at_ms"], "0");
    assert_eq!(lasting["delete_protection"], false);
    Ok(())
}

fn rebuild(cloud: &Cloud) -> Result<()> {
    let before = json(cloud, "show web")?;
    ctl(cloud, "rebuild web micro --yes --wait running")?;
    let after = json(cloud, "show web")?;
    assert_eq!(after["state"], "INSTANCE_STATE_RUNNING");
    assert_eq!(
        number(&after["placement_epoch"])?,
        number(&before["placement_epoch"])? + 1
    );
    for field in words("id private_ip mac_address ssh_host_public_key disk_mib") {
        assert_eq!(text(&after[field])?, text(&before[field])?, "{field}");
    }
    Ok(())
}

fn change_keys(cloud: &Cloud) -> Result<()> {
    let error = refused(cloud, "ssh-key detach me web", 1)?;
    ensure!(error.contains("--force"), "{error}");
    ctl(cloud, "ssh-key generate spare")?;
    let spare = json(cloud, "ssh-key show spare")?;
    ctl(cloud, "ssh-key attach spare web")?;
    ctl(cloud, "ssh-key detach me web")?;
    let web = json(cloud, "show web")?;
    assert_eq!(web["ssh_key_ids"], serde_json::json!([spare["id"]]));
    assert_eq!(web["ssh_key_state"], "SSH_KEY_STATE_CURRENT");
    // A lost key must go even if it is the last one.
    ctl(cloud, "ssh-key revoke spare")?;
    let web = json(cloud, "show web")?;
    assert_eq!(web["ssh_key_ids"], serde_json::json!([]));
    refused(cloud, "ssh-key show spare", 3).map(drop)
}
