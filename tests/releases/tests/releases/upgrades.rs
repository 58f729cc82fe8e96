//! Upgrades of clusters with real guests. The suite builds the releases from git.

use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use nube_harness::{Process, eventually, guest_of, run, run_then_set, shim_of};
use nube_release_tests::cluster::{Cluster, PATIENCE, isolated};
use nube_release_tests::fixture::{self, THREE};
use nube_release_tests::listings::{self, Listings};
use nube_release_tests::programs::Programs;
use serde_json::Value;

use crate::{FORMAT_1, FORMAT_3, VERSION_1, VERSION_2, VERSION_3};

fn create(cluster: &Cluster, nodes: u32) -> Result<()> {
    cluster.ctl(&format!("up {}", cluster.sizes(3, nodes)?))?;
    add_key_and_images(cluster)
}

pub fn add_key_and_images(cluster: &Cluster) -> Result<()> {
    cluster.ctl("ssh-key generate me")?;
    cluster.import("micro")?;
    if cluster.programs.has_containers()? {
        cluster.import("micro-container")?;
    }
    Ok(())
}

pub fn ctl_of(cluster: &Cluster, programs: &Programs, line: &str) -> Result<String> {
    run(&mut cluster.command(programs, "cloudctl", line))?.ok()
}

/// A run that `down` interrupts is billed only to its host's last recorded heartbeat, so an
/// open item can shrink.
fn closed_bills(cluster: &Cluster) -> Result<Listings> {
    let bill = format!("bill {}", listings::period()?);
    let mut bills = Listings::new();
    for (line, list) in [(bill.as_str(), "lines"), ("bill usage", "intervals")] {
        let mut printed = cluster.json(line)?;
        let items = printed[list].as_array_mut().context(list)?;
        let running: Vec<_> = items
            .iter()
            .filter(|item| listings::is_open(item))
            .map(|item| item["instance_id"].clone())
            .collect();
        // Up to 0.4.0, the traffic of a running instance was not marked as open.
        let is_open_traffic = |item: &Value| {
            item["resource"] == "internet-out" && running.contains(&item["instance_id"])
        };
        items.retain(|item| !listings::is_open(item) && !is_open_traffic(item));
        ensure!(!items.is_empty(), "`{line}` has nothing closed");
        bills.insert(line.to_owned(), printed);
    }
    Ok(bills)
}

fn stop_and_upgrade(commit: &str) -> Result<()> {
    let old = Programs::release(commit)?;
    let mut guests = vec![("vm", "micro")];
    guests.extend(old.has_containers()?.then_some(("box", "micro-container")));
    let test = |cluster: &mut Cluster| {
        create(cluster, 1)?;
        cluster.ctl("launch micro --name gone --wait running")?;
        cluster.ctl("delete gone --wait")?;
        let mut host_keys = Vec::new();
        for (name, image) in &guests {
            cluster.ctl(&format!("launch {image} --name {name}"))?;
            cluster.ssh(name, "echo before the upgrade > /note && sync")?;
            host_keys.push(cluster.json(&format!("show {name}"))?["ssh_host_public_key"].clone());
        }
        let bills = closed_bills(cluster)?;
        cluster.ctl("down")?;

        cluster.programs = Programs::current()?;
        cluster.ctl("up")?;
        for ((name, image), host_key) in guests.iter().zip(host_keys) {
            // `ssh` accepts only the host key that `show` prints.
            assert_eq!(cluster.ssh(name, "cat /note")?, "before the upgrade\n");
            let instance = cluster.json(&format!("show {name}"))?;
            assert!(host_key.is_string() && instance["ssh_host_public_key"] == host_key);
            cluster.ctl(&format!("launch {image} --name new-{name}"))?;
            cluster.ssh(&format!("new-{name}"), "test ! -e /note")?;
        }
        listings::compare(cluster, &bills)?;

        cluster.programs = old.clone();
        listings::compare(cluster, &bills)?;
        for line in [
            "status",
            "launch micro --name by-old-client",
            "ssh by-old-client -- true",
            "logs by-old-client",
            "delete by-old-client --wait",
            "events",
            "type list",
            "bill -o csv",
            "bill verify",
        ] {
            cluster.ctl(line)?;
        }
        cluster.programs = Programs::current()?;
        Ok(())
    };
    isolated(|| Cluster::new(old.clone())?.check(test))
}

#[test]
#[ignore = "suite releases"]
fn a_stopped_cluster_of_042676a_is_upgraded() -> Result<()> {
    stop_and_upgrade(FORMAT_1)
}

#[test]
#[ignore = "suite releases"]
fn a_stopped_cluster_of_4ca8fc2_is_upgraded() -> Result<()> {
    stop_and_upgrade(FORMAT_3)
}

#[test]
#[ignore = "suite releases"]
fn a_stopped_cluster_of_1214e685_is_upgraded() -> Result<()> {
    stop_and_upgrade(VERSION_1)
}

#[test]
#[ignore = "suite releases"]
fn a_stopped_cluster_of_7a281577_is_upgraded() -> Result<()> {
    stop_and_upgrade(VERSION_2)
}

#[test]
#[ignore = "suite releases"]
fn a_stopped_cluster_of_ab1cbe2f_is_upgraded() -> Result<()> {
    stop_and_upgrade(VERSION_3)
}

#[test]
#[ignore = "suite releases"]
fn a_running_cluster_of_4ca8fc2_is_upgraded_one_process_at_a_time() -> Result<()> {
    let old = Programs::release(FORMAT_3)?;
    let release = Release {
        programs: &old,
        cluster_version: 0,
        gated: "cluster revoke-certificates --yes",
    };
    let test = |cluster: &mut Cluster| {
        create(cluster, 2)?;
        launch_on_both_hosts(cluster)?;
        upgrade_while_running(cluster, &release)?;
        cluster.ctl(release.gated)?;
        cluster.verify_bill().map(drop)
    };
    isolated(|| Cluster::new(old.clone())?.check(test))
}

/// The steps of a rolling upgrade that need no build of the release.
#[test]
#[ignore = "CI"]
fn a_stored_cluster_raises_its_version_and_restarts_one_process_at_a_time() -> Result<()> {
    restart_stored_cluster(VERSION_3, 3)
}

#[test]
#[ignore = "suite releases"]
fn a_stored_cluster_of_an_earlier_release_raises_its_version_too() -> Result<()> {
    restart_stored_cluster(VERSION_1, 1).context(VERSION_1)?;
    restart_stored_cluster(VERSION_2, 2).context(VERSION_2)
}

fn restart_stored_cluster(commit: &str, version: u64) -> Result<()> {
    let test = |cluster: &mut Cluster| {
        fixture::open(commit, THREE, cluster)?;
        cluster.ctl("up")?;
        wait_for_version_above(cluster, version)?;
        // The fixture has this VM's disk, but none of a container.
        cluster.ctl("start idle --project shop --wait")?;
        let instance = cluster.json("show idle --project shop")?;
        let id = instance["id"].as_str().context("an id")?;
        let guest = eventually("its QEMU runs", PATIENCE, || guest_of(id))?;
        under_load(cluster, [&cluster.programs; 2], || {
            for member in ["node-1", "controller-1", "controller-2", "controller-3"] {
                cluster.stop(member)?;
                cluster.ctl("up")?;
            }
            Ok(())
        })?;
        assert_eq!(guest_of(id)?, guest, "it was not restarted");
        cluster.ctl("stop idle --project shop --force --wait")?;
        eventually("the new agent stops it", PATIENCE, || {
            ensure!(!guest.is_alive(), "it still runs");
            Ok(())
        })?;
        cluster.verify_bill().map(drop)
    };
    isolated(|| Cluster::at_recorded_path(Programs::current()?)?.check(test))
}

/// The release that a running cluster is upgraded from.
pub struct Release<'a> {
    pub programs: &'a Programs,
    pub cluster_version: u64,
    /// A command that needs the next cluster version.
    pub gated: &'a str,
}

/// The guests are `vm-1`, `vm-2`, `box-1` and `box-2`.
pub fn launch_on_both_hosts(cluster: &Cluster) -> Result<()> {
    for (name, image) in [("vm", "micro"), ("box", "micro-container")] {
        cluster.ctl(&format!("launch {image} --name {name} --count 2"))?;
        let node = |number| cluster.json(&format!("show {name}-{number}"));
        assert_ne!(node(1)?["node_id"], node(2)?["node_id"]);
    }
    Ok(())
}

pub fn upgrade_while_running(cluster: &mut Cluster, release: &Release<'_>) -> Result<()> {
    let before = guest_processes(cluster)?;
    cluster.programs = Programs::current()?;
    // The new client must not let an old controller ignore a part of the request. The command may
    // renew the certificate, which a released client cannot read at the same time.
    cluster.try_ctl(release.gated)?.refused(1)?;
    let clients = [release.programs, &cluster.programs];
    under_load(cluster, clients, || replace_all(cluster, release))?;
    assert_eq!(guest_processes(cluster)?, before);
    before
        .keys()
        .try_for_each(|id| cluster.ssh(id, "true").map(drop))
}

/// Upgrades a cluster of 0.3.0 or later with `cluster roll`. No guest may restart.
pub fn upgrade_by_roll(cluster: &mut Cluster, old_version: u64) -> Result<()> {
    let before = guest_processes(cluster)?;
    cluster.programs = Programs::current()?;
    // The controllers of a local cluster share one machine, which is named by its address.
    let restart = format!(
        "case $1 in node-*) members=$1;; *) members='{controllers}';; esac
         for member in $members; do
             pid=$(cut -d' ' -f1 $NUBE_DIR/$member/pid); kill $pid
             while grep -qs '^State:.[^Z]' /proc/$pid/status; do sleep 0.1; done
         done
         {cloudctl} up",
        controllers = cluster.controllers().join(" "),
        cloudctl = cluster.programs.command("cloudctl").get_program().display(),
    );
    fs::write(cluster.home().join("restart"), restart)?;
    cluster.ctl("cluster roll --nube-only -- sh -e restart {}")?;
    wait_for_version_above(cluster, old_version)?;
    let mut after = guest_processes(cluster)?;
    // A sleeping container wakes briefly when its agent restarts.
    after.retain(|id, _| before.contains_key(id));
    assert_eq!(after, before);
    Ok(())
}

/// Returns the process of each instance that is awake, by the instance's id.
fn guest_processes(cluster: &Cluster) -> Result<BTreeMap<String, Process>> {
    let listed = cluster.json("list")?;
    let instances = listed["instances"].as_array().context("instances")?;
    ensure!(instances.len() >= 4, "{listed}");
    let awake = instances
        .iter()
        .filter(|instance| instance["sleep"]["asleep"] != true);
    let processes = awake.map(|instance| {
        ensure!(instance["state"] == "INSTANCE_STATE_RUNNING", "{instance}");
        let id = instance["id"].as_str().context("an id")?;
        let is_vm = instance["kind"] == "INSTANCE_KIND_MACHINE";
        let find = if is_vm { guest_of } else { shim_of };
        Ok((id.to_owned(), find(id)?))
    });
    processes.collect()
}

/// Runs `work` while a client of each version reads and writes. No call may fail.
fn under_load(
    cluster: &Cluster,
    clients: [&Programs; 2],
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let is_done = &AtomicBool::new(false);
    let load = |number: usize| -> Result<u32> {
        let mut rounds = 0;
        while !is_done.load(Ordering::Relaxed) {
            for line in [
                format!("security-group create load-{number}"),
                format!("security-group show load-{number}"),
                format!("security-group delete load-{number}"),
                "list".into(),
                "bill".into(),
            ] {
                ctl_of(cluster, clients[number], &line)?;
            }
            rounds += 1;
        }
        Ok(rounds)
    };
    std::thread::scope(|scope| {
        let threads = [0, 1].map(|number| scope.spawn(move || load(number)));
        let result = run_then_set(is_done, work);
        for thread in threads {
            let rounds = thread.join().expect("no client panics")?;
            println!("a client made {rounds} rounds of calls");
            ensure!(rounds > 0, "there was no load");
        }
        result
    })
}

/// A new agent serves old controllers, and an old agent serves new ones.
fn replace_all(cluster: &Cluster, release: &Release<'_>) -> Result<()> {
    let old = release.programs;
    let new = &cluster.programs;
    let replace = |member: &str, programs: &Programs| {
        cluster.stop(member)?;
        // It starts only what is not running, and waits until that is ready.
        ctl_of(cluster, programs, "up").map(drop)
    };
    replace("node-1", new)?;
    replace("controller-1", new)?;
    assert_held_back(
        cluster,
        release,
        1,
        &["controller 2", "controller 3", "node node-2"],
    )?;
    replace("controller-2", new)?;
    assert_held_back(cluster, release, 2, &["controller 3", "node node-2"])?;

    // It has been the leader with the new release, and is rolled back.
    replace("controller-2", old)?;
    assert_held_back(
        cluster,
        release,
        1,
        &["controller 2", "controller 3", "node node-2"],
    )?;
    replace("controller-2", new)?;
    assert_held_back(cluster, release, 1, &["controller 3", "node node-2"])?;

    replace("controller-3", new)?;
    wait_for_version_above(cluster, release.cluster_version)?;
    wait_until_left(cluster, release, &["node node-2"])?;
    replace("node-2", new)?;
    wait_until_left(cluster, release, &[])
}

pub fn wait_for_version_above(cluster: &Cluster, version: u64) -> Result<()> {
    eventually("the cluster version rises", PATIENCE, || {
        let status = cluster.json("cluster status")?;
        ensure!(
            status["cluster_version"].as_u64() > Some(version),
            "{status}"
        );
        Ok(())
    })
}

pub fn make_leader(cluster: &Cluster, leader: u32) -> Result<()> {
    eventually("the leader changes", PATIENCE, || {
        cluster.ctl(&format!("cluster transfer-leader {leader}"))?;
        let status = cluster.json("cluster status")?;
        let current = listings::number(&status["leader_id"])?;
        ensure!(current == u64::from(leader), "{status}");
        Ok(())
    })
}

/// With a new controller as the leader, the features of the next cluster version stay off.
fn assert_held_back(
    cluster: &Cluster,
    release: &Release<'_>,
    leader: u32,
    left: &[&str],
) -> Result<()> {
    make_leader(cluster, leader)?;
    wait_until_left(cluster, release, left)?;
    let gated = release.gated;
    cluster.try_ctl(gated)?.refused(1)?;
    // An old controller knows neither the method nor the version, so also ask a new one.
    let mut config: toml::Table = fs::read_to_string(cluster.dir().join("client.toml"))?.parse()?;
    let endpoint = format!("127.0.0.1:{}", 7100 + leader);
    config.insert("endpoints".into(), vec![endpoint].into());
    fs::write(cluster.dir().join("leader.toml"), config.to_string())?;
    let to_leader = "--config cluster/leader.toml";
    let error = cluster
        .try_ctl(&format!("{to_leader} {gated}"))?
        .refused(1)?;
    ensure!(error.contains("upgrade"), "{error}");
    let status = cluster.json(&format!("{to_leader} cluster status"))?;
    ensure!(status["answered_by"] == status["leader_id"], "{status}");
    ensure!(
        status["cluster_version"] == release.cluster_version,
        "{status}"
    );
    Ok(())
}

fn wait_until_left(cluster: &Cluster, release: &Release<'_>, expected: &[&str]) -> Result<()> {
    // `status` compares version numbers, and they are equal until the next release gets its own.
    let is_older = release.programs.version()? != cluster.programs.version()?;
    let expected = if is_older { expected } else { &[] };
    eventually("`status` shows what is left to upgrade", PATIENCE, || {
        let text = cluster.ctl("status")?;
        let lines = text
            .lines()
            .filter_map(|line| line.strip_prefix("to upgrade: "));
        let left: Vec<&str> = lines.filter_map(|line| line.split(" (").next()).collect();
        ensure!(left == expected, "expected {expected:?}: {text}");
        Ok(())
    })
}
