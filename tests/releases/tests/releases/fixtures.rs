//! The current programs open what each release stored.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nube_harness::{eventually, guest_of, run};
use nube_release_tests::cluster::{Cluster, PATIENCE, isolated};
use nube_release_tests::fixture::{self, INVOICED, KILLED, SINGLE, THREE};
use nube_release_tests::listings::{self, Listings, differences};
use nube_release_tests::person;
use nube_release_tests::programs::Programs;
use serde_json::Value;

use crate::{FORMAT_1, RELEASES, VERSION_1, since};

/// Runs `test` with a fixture whose controllers are not started yet.
pub fn with_controllers(
    commit: &str,
    name: &str,
    test: impl FnOnce(&mut Cluster, &Listings) -> Result<()> + Send,
) -> Result<()> {
    let result = isolated(|| {
        let mut cluster = Cluster::without_agents(Programs::current()?, &std::env::temp_dir())?;
        let listings = open(commit, name, &cluster)?;
        cluster.check(|cluster| test(cluster, &listings))
    });
    result.with_context(|| format!("{commit} {name}"))
}

/// Also replaces the operator's certificate, which expires 397 days after the recording.
pub fn open(commit: &str, name: &str, cluster: &Cluster) -> Result<Listings> {
    let listings = fixture::open(commit, name, cluster)?;
    let line = "certify-operator --if-due --out cluster/pki \
        --config cluster/controller-1/controller.toml";
    run(&mut cluster.command(&cluster.programs, "cloud-controller", line))?.ok()?;
    Ok(listings)
}

/// Listings, host keys, audit log and ledger are as recorded, and the cluster takes writes.
pub fn assert_intact(cluster: &Cluster, listings: &Listings) -> Result<()> {
    listings::compare(cluster, listings)?;
    cluster.verify_bill()?;
    let client = "endpoints = [\"127.0.0.1:7101\"]\nca = \"cluster/pki/ca.pem\"\n\
        token_file = \"robot.token\"\n";
    fs::write(cluster.home().join("robot.toml"), client)?;
    assert_eq!(cluster.json("--config robot.toml show web")?["name"], "web");
    let forbidden = cluster.try_ctl("--config robot.toml delete web")?;
    forbidden.refused(7)?;
    if listings.contains_key("user list") {
        person::assert_password_works(cluster)?;
    }
    cluster.ctl("network create after-upgrade --project shop")?;
    cluster.verify_bill().map(drop)
}

pub fn assert_acknowledged_writes_exist(cluster: &Cluster) -> Result<()> {
    let names = fs::read_to_string(cluster.home().join("acknowledged"))?;
    let principals = cluster.ctl("principal list -o json")?;
    ensure!(names.lines().count() >= 20, "the fixture has no load");
    for name in names.lines() {
        ensure!(
            principals.contains(&format!("\"{name}\"")),
            "{name} is lost"
        );
    }
    Ok(())
}

/// The second start reads what the current programs wrote.
fn opens_twice(name: &str) -> Result<()> {
    RELEASES.iter().try_for_each(|(commit, _)| {
        with_controllers(commit, name, |cluster, listings| {
            cluster.start_controllers()?;
            listings::compare(cluster, listings)?;
            for name in cluster.controllers() {
                cluster.stop(&name)?;
            }
            cluster.start_controllers()?;
            assert_intact(cluster, listings)
        })
    })
}

#[test]
#[ignore = "suite releases"]
fn one_controller_keeps_its_state() -> Result<()> {
    opens_twice(SINGLE)
}

#[test]
#[ignore = "suite releases"]
fn three_controllers_keep_their_state() -> Result<()> {
    opens_twice(THREE)
}

/// Format 1 needs a clean stop; `migration` tests that case.
#[test]
#[ignore = "suite releases"]
fn killed_controllers_keep_every_acknowledged_write() -> Result<()> {
    for (commit, _) in RELEASES.iter().filter(|(commit, _)| *commit != FORMAT_1) {
        with_controllers(commit, KILLED, |cluster, listings| {
            cluster.start_controllers()?;
            assert_acknowledged_writes_exist(cluster)?;
            assert_intact(cluster, listings)
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "CI"]
fn invoices_and_archived_usage_are_unchanged() -> Result<()> {
    since(VERSION_1).try_for_each(|commit| {
        with_controllers(commit, INVOICED, |cluster, listings| {
            cluster.start_controllers()?;
            listings::compare(cluster, listings)?;
            // The new document continues the numbers and the chain of hashes.
            cluster.ctl("invoice credit INV-000001 --reissue --reason upgrade")?;
            cluster.verify_bill().map(drop)
        })
    })
}

#[test]
#[ignore = "CI"]
fn backups_are_restored() -> Result<()> {
    for (commit, _) in RELEASES {
        let restore = |cluster: &mut Cluster| {
            let mut listings = fixture::open(commit, THREE, cluster)?;
            fs::rename(cluster.dir(), cluster.home().join("lost"))?;
            let secret = "--secret lost/controller-1/cluster.secret";
            let sizes = cluster.sizes(1, 1)?;
            let restored =
                cluster.json(&format!("cluster restore backup.nube {secret} {sizes}"))?;
            // The files of disk backups are not part of a cluster's backup.
            fs::create_dir_all(cluster.dir().join("images"))?;
            fs::rename(
                cluster.home().join("lost/images/sha256"),
                cluster.dir().join("images/sha256"),
            )?;
            // Without the agent, which would report that its disks are gone.
            cluster.add_listen_address()?;
            cluster.start_controllers()?;
            let keys = restored["sleeping_keys"].as_array().context("keys")?;
            ensure!(!keys.is_empty(), "no access key is suspended");
            for key in keys {
                let id = key["id"].as_str().context("an id")?;
                cluster.ctl(&format!("access-key confirm {id}"))?;
            }
            if listings.contains_key("user list") {
                cluster.ctl("user confirm --all")?;
            }
            listings.retain(|line, _| !line.starts_with("access-key list"));
            assert_intact(cluster, &listings)
        };
        isolated(|| Cluster::new(Programs::current()?)?.check(restore)).context(commit)?;
    }
    Ok(())
}

/// `cloudctl up` reads every configuration file, and the agent reads its records.
#[test]
#[ignore = "CI"]
fn up_starts_the_agent_with_its_records() -> Result<()> {
    for (commit, _) in RELEASES {
        let test = |cluster: &mut Cluster| start_with_agent(commit, cluster);
        isolated(|| Cluster::at_recorded_path(Programs::current()?)?.check(test))
            .context(commit)?;
    }
    Ok(())
}

fn start_with_agent(commit: &str, cluster: &Cluster) -> Result<()> {
    fixture::open(commit, SINGLE, cluster)?;
    let records = guest_records(cluster)?;
    ensure!(records.len() >= 3, "the fixture has too few guests");
    cluster.ctl("up")?;
    assert_eq!(cluster.json("--context robot show web")?["name"], "web");

    // Only these two have their disks in the fixture.
    cluster.ctl("start idle --project shop --wait")?;
    cluster.ctl("start tiny --wait")?;
    for name in ["tiny", "idle --project shop"] {
        let instance = cluster.json(&format!("show {name}"))?;
        let id = instance["id"].as_str().context("an id")?;
        eventually("its QEMU runs", PATIENCE, || guest_of(id))?;
    }
    // A record holds the user-data and the host key that the controller sent.
    for (path, recorded) in &records {
        let mut current: Value = serde_json::from_slice(&fs::read(path)?)?;
        let spec = &mut current["spec"];
        if spec["hostname"] == "idle" && since(VERSION_1).any(|release| release == commit) {
            // It got a second key while it was stopped, which reaches the record at its start.
            let keys = spec["authorized_keys"].as_array_mut().context("keys")?;
            ensure!(keys.len() == 2, "{keys:?}");
            keys.retain(|key| *key == recorded["spec"]["authorized_keys"][0]);
            spec["login"]["version"] = 0.into();
        }
        // In a further subnet, these releases gave a guest the first subnet's gateway.
        let gateway = &recorded["spec"]["port"]["gateway"];
        if (gateway, &spec["port"]["gateway"]) == (&"10.1.0.1".into(), &"10.1.1.1".into()) {
            let address = spec["port"]["address"].as_str().context("an address")?;
            ensure!(address.starts_with("10.1.1."), "{address}");
            spec["port"]["gateway"] = gateway.clone();
        }
        let changed = differences(recorded, &current);
        ensure!(changed.is_empty(), "{}: {changed:#?}", path.display());
    }
    let journal = fixture::files(&cluster.dir().join("node-1/data/journal"))?;
    let is_unreadable = |file: &PathBuf| file.extension().is_some_and(|end| end == "unreadable");
    ensure!(!journal.iter().any(is_unreadable), "{journal:?}");
    let node = cluster.json("node show node-1")?;
    assert_eq!(node["unknown_resources"], serde_json::json!([]));
    if since(VERSION_1).any(|release| release == commit) {
        // The agent fills the volume from the release's backup, and checks the data.
        cluster.ctl("volume attach restored tiny --wait-timeout 180")?;
    }
    cluster.verify_bill().map(drop)
}

/// Only the specification: the agent may convert the rest.
fn guest_records(cluster: &Cluster) -> Result<Vec<(PathBuf, Value)>> {
    let guests = fs::read_dir(cluster.dir().join("node-1/data/instances"))?;
    let records = guests.map(|entry| {
        let path = entry?.path().join("record.json");
        let record: Value = serde_json::from_slice(&fs::read(&path)?)?;
        Ok((path, serde_json::json!({ "spec": record["spec"] })))
    });
    records.collect()
}
