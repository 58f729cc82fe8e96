//! The CA and the cluster secret that 0.4.0 has made are replaced, and its schedule of cluster
//! backups is encrypted.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{eventually, run};
use nube_release_tests::cluster::{Cluster, PATIENCE, isolated};
use nube_release_tests::person;
use nube_release_tests::programs::Programs;

use super::{Before, boots, ensure_boots, ensure_same, url_of};
use crate::busy::roll::{an_old_key_calls_the_json_api, await_page};
use crate::busy::{invoice_files, read, steps};
use crate::upgrades::ctl_of;

fn backup_target(cluster: &Cluster) -> PathBuf {
    cluster.home().join("backups")
}

pub fn schedule_backups(cluster: &Cluster) -> Result<()> {
    let target = backup_target(cluster);
    fs::create_dir(&target)?;
    cluster.ctl(&format!("cluster backup-schedule set {}", target.display()))?;
    let readable = readable_backups(cluster)?;
    ensure!(!readable.is_empty(), "the search misses a plain backup");
    Ok(())
}

/// Returns the target's files that have the name of a disk backup, which is in the state.
fn readable_backups(cluster: &Cluster) -> Result<String> {
    let mut grep = Command::new("grep");
    let finished = run(grep.args(["-rlF", "old-root"]).arg(backup_target(cluster)))?;
    ensure!(matches!(finished.code, Some(0 | 1)), "{finished:?}");
    Ok(finished.out)
}

/// Calls the API with the release's `cloudctl`, as a tenant who trusts only this CA.
fn an_old_tenant_is_served(cluster: &Cluster, before: &Before, ca_pem: &str) -> Result<()> {
    let ca = cluster.home().join("tenant-ca.pem");
    fs::write(&ca, ca_pem)?;
    let key = fs::read_to_string(cluster.home().join("robot.token"))?;
    let settings = format!(
        "endpoints = ['127.0.0.1:7101']\nca = '{}'\ntoken = '{}'\n",
        ca.display(),
        key.trim()
    );
    let config = cluster.home().join("tenant.toml");
    fs::write(&config, settings)?;
    fs::set_permissions(&config, Permissions::from_mode(0o600))?;
    let listed = ctl_of(cluster, &before.programs, "--config tenant.toml list")?;
    ensure!(listed.contains("vm-1"), "{listed}");
    Ok(())
}

pub fn the_ca_is_replaced(cluster: &Cluster, before: &Before) -> Result<()> {
    let old_ca = cluster.ctl("cluster ca --pem")?;
    cluster.ctl("cluster rotate-ca")?;
    an_old_tenant_is_served(cluster, before, &old_ca).context("with the old CA")?;
    eventually("the hosts have followed", PATIENCE, || {
        cluster.ctl("cluster rotate-ca --finish")
    })?;
    eventually("the new CA alone suffices", PATIENCE, || {
        let new_ca = cluster.ctl("cluster ca --pem")?;
        ensure!(!new_ca.contains(old_ca.trim()), "the old CA is still valid");
        an_old_tenant_is_served(cluster, before, &new_ca)?;
        an_old_key_calls_the_json_api(cluster)
    })?;
    // This connection passes through an agent, and uses the operator's new certificate.
    let note = eventually("the old cloudctl reaches a guest", PATIENCE, || {
        ctl_of(cluster, &before.programs, "ssh box-1 -- cat /note")
    })?;
    ensure_same("the note", &note, "new\n")
}

pub fn the_secret_is_replaced(cluster: &Cluster, _: &Before) -> Result<()> {
    let host_key = || text(&cluster.json("show box-1")?, "ssh_host_public_key");
    let old_host_key = host_key()?;
    let rotated = cluster.json("cluster rotate-secret second.secret")?;
    ensure!(rotated["generation"] == 2, "{rotated}");
    an_old_key_calls_the_json_api(cluster).context("an old access key")?;
    person::assert_password_works(cluster).context("an old password")?;

    // The guest gets its host key at each start, and `ssh` accepts only the one that `show` prints.
    steps(
        cluster,
        "stop box-1 --force --wait
        start box-1 --wait",
    )?;
    let data = read(cluster, "box-1", "/files/note")?;
    ensure_same("an old guest's data", &data, "new\nnew\n")?;
    ensure_same("its host key", &host_key()?, &old_host_key)
}

/// By now, the directories of the agents and controllers have files of both releases.
pub fn all_processes_start_again(cluster: &Cluster, _: &Before) -> Result<()> {
    let running = boots(cluster)?;
    let nodes = ["node-1", "node-2"].map(String::from);
    for member in nodes.into_iter().chain(cluster.controllers()) {
        cluster.stop(&member)?;
    }
    cluster.ctl("up")?;
    ensure_boots(cluster, &running)?;
    await_page(&url_of("front"), &[])
}

pub fn an_encrypted_backup_is_restored(cluster: &Cluster, before: &Before) -> Result<()> {
    cluster.ctl("cluster backup-schedule set --encrypt --keep 1")?;
    let readable = readable_backups(cluster)?;
    ensure!(readable.is_empty(), "not encrypted: {readable}");

    let restore = format!(
        "cluster restore {} --secret {}",
        backup_target(cluster).display(),
        cluster.dir().join("controller-1/cluster.secret").display()
    );
    let test = |restored: &mut Cluster| {
        let report = restored.json(&format!("{restore} {}", restored.sizes(1, 2)?))?;
        ensure!(report["lost_files"] == 0, "{report}");
        restored.add_listen_address()?;
        restored.start_controllers()?;
        restored.ctl("backup verify old-root")?;
        let invoice = invoice_files(restored)?;
        ensure!(invoice == before.invoice, "the invoice has changed");
        restored.verify_bill().map(drop)
    };
    isolated(|| Cluster::new(Programs::current()?)?.check(test)).context("the restored cluster")
}
