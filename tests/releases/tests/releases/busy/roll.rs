//! A busy cluster of 0.3.0 is upgraded by `cluster roll`. The features of 0.4.0 then work on its
//! old guests and backups.

use std::fs;

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{eventually, guest_of, shim_of};
use nube_release_tests::cluster::{Cluster, PATIENCE, isolated};
use nube_release_tests::programs::Programs;
use nube_release_tests::{https, invoiced, person};

use super::{BOOT, VOLUME, bills_are_unchanged, invoice_files, populate, read, steps, write};
use crate::VERSION_2;
use crate::upgrades::{ctl_of, upgrade_by_roll};

const SLEEPERS: [&str; 2] = ["napping-vm", "napping-box"];
/// The targets of the load balancer `front`.
const WEB_SERVERS: [&str; 2] = ["vm-2", "box-2"];

#[test]
#[ignore = "suite releases"]
fn a_busy_cluster_of_7a281577_is_upgraded_by_a_roll() -> Result<()> {
    let old = Programs::release(VERSION_2)?;
    let test = |cluster: &mut Cluster| {
        let closed_month = invoiced::populate(cluster, 3, 2)?;
        cluster.ctl("up")?;
        populate(cluster)?;
        add_site_and_people(cluster)?;
        let boots = add_sleepers(cluster)?;
        let issued = invoice_files(cluster)?;
        upgrade_by_roll(cluster, 2)?;

        person::assert_password_works(cluster)?;
        an_old_key_calls_the_json_api(cluster).context("JSON")?;
        publish_site(cluster).context("names")?;
        sleepers_continue(cluster, &old, &boots).context("sleep")?;
        an_old_vm_is_backed_up_and_restored(cluster).context("backups")?;
        steps(
            cluster,
            "top vm-2 --period day
            scaling-group update workers --ready-port 22 --replace-members
            child allow --children 1 --project shop
            child create intern --limit 5 --project shop
            project delete former --with-contents --yes",
        )?;
        for line in ["scale workers 0", "list", "backup list", "events", "status"] {
            ctl_of(cluster, &old, line)?;
        }
        a_host_is_emptied_and_refilled(cluster).context("maintenance")?;
        a_lost_host_is_recovered(cluster).context("recovery")?;
        bills_are_unchanged(cluster, &old, &closed_month, &issued)
    };
    isolated(|| Cluster::new(old.clone())?.check(test))
}

pub fn add_site_and_people(cluster: &Cluster) -> Result<()> {
    for name in WEB_SERVERS {
        let page = "mkdir -p /var/tmp/www && echo welcome >/var/tmp/www/index.html";
        let server = "httpd -p 8080 -h /var/tmp/www </dev/null >/dev/null 2>&1";
        cluster.ssh(name, &format!("{page} && {server}"))?;
        cluster.ctl(&format!("label instance {name} app=web"))?;
    }
    steps(
        cluster,
        "load-balancer create front --listener tcp:80:8080 --target-label app=web
        backup create box-1 --all-disks --name old-box
        principal create robot --service
        principal role robot viewer --project default
        access-key create --principal robot --role viewer --project default --save robot.token
        project create former
        volume create leftover --size 16MiB --project former",
    )?;
    let invitation = cluster.json(&format!("invite {} --role member --print", person::EMAIL))?;
    person::set_password(cluster, &invitation)
}

/// Returns what identifies the boot of each sleeper.
pub fn add_sleepers(cluster: &Cluster) -> Result<Vec<String>> {
    let mut boots = Vec::new();
    for (name, image) in SLEEPERS.into_iter().zip(["micro", "micro-container"]) {
        cluster.ctl(&format!("launch {image} --name {name}"))?;
        boots.push(cluster.ssh(name, BOOT)?);
        cluster.ctl(&format!("sleep {name}"))?;
    }
    Ok(boots)
}

pub fn sleepers_continue(cluster: &Cluster, old: &Programs, boots: &[String]) -> Result<()> {
    for (name, boot) in SLEEPERS.into_iter().zip(boots) {
        eventually(&format!("{name} sleeps"), PATIENCE, || {
            let shown = cluster.json(&format!("show {name}"))?;
            ensure!(shown["sleep"]["asleep"] == true, "{shown}");
            Ok(())
        })?;
        let woken = ctl_of(cluster, old, &format!("ssh {name} -- {BOOT}"))?;
        ensure!(
            woken == *boot,
            "{name} had the boot {boot}, and has {woken}"
        );
        cluster.ctl(&format!("delete {name} --wait"))?;
    }
    Ok(())
}

pub fn an_old_key_calls_the_json_api(cluster: &Cluster) -> Result<()> {
    let key = fs::read_to_string(cluster.home().join("robot.token"))?;
    let options = ["--oauth2-bearer", key.trim(), "--json", "{}"];
    let answer = https::request(cluster, "/nube.v1.InstanceService/ListInstances", &options)?;
    ensure!(answer.body.contains(r#""name":"vm-1""#), "{}", answer.body);
    Ok(())
}

/// Publishes each web server and their load balancer.
pub fn publish_site(cluster: &Cluster) -> Result<()> {
    // `up` gives a trial cluster its domain once the cluster version allows it.
    steps(
        cluster,
        "up
        security-group add-rule default --protocol tcp --port 8080 --from 0.0.0.0/0
        load-balancer update front --health-path / --apply-security-groups",
    )?;
    for target in ["vm-2 8080", "box-2 8080", "front 80"] {
        let url = cluster.ctl(&format!("publish {target}"))?;
        await_page(url.trim(), &[])?;
    }
    Ok(())
}

/// `options` are curl's.
pub fn await_page(url: &str, options: &[&str]) -> Result<()> {
    eventually(&format!("{url} serves the page"), PATIENCE, || {
        let https::Answer { status, body } = https::fetch(url, options)?;
        ensure!(body == "welcome\n", "{status}: {body}");
        Ok(())
    })
}

/// The release has started this VM's QEMU, without a record of changed blocks.
fn an_old_vm_is_backed_up_and_restored(cluster: &Cluster) -> Result<()> {
    cluster.ctl("backup verify old-root")?;
    cluster.ctl("backup create vm-1 --all-disks --name first")?;
    write(cluster, "new")?;
    steps(
        cluster,
        "backup create vm-1 --all-disks --name second
        restore vm-1 --backup old-root --yes",
    )?;
    // The volume was not backed up with that root disk, so it keeps its data.
    assert_eq!(read(cluster, "vm-1", VOLUME)?, "old\nnew\n");
    write(cluster, "bad")?;
    cluster.ctl("restore vm-1 --backup second --yes")?;
    assert_eq!(read(cluster, "vm-1", VOLUME)?, "new\nnew\n");
    Ok(())
}

fn a_host_is_emptied_and_refilled(cluster: &Cluster) -> Result<()> {
    let host = || text(&cluster.json("show vm-2")?, "node_name");
    let home = host()?;
    let boot = cluster.ssh("vm-2", BOOT)?;
    cluster.ctl(&format!("node maintain {home}"))?;
    assert_ne!(host()?, home);
    cluster.ctl(&format!("node maintain {home} --done"))?;
    assert_eq!(host()?, home);
    assert_eq!(cluster.ssh("vm-2", BOOT)?, boot);
    Ok(())
}

/// The only backup of `box-1` is the one that the release took.
fn a_lost_host_is_recovered(cluster: &Cluster) -> Result<()> {
    let lost = text(&cluster.json("show box-1")?, "node_name")?;
    let listed = cluster.json("list")?;
    cluster.process(&lost)?.kill()?;
    let instances = listed["instances"].as_array().context("instances")?;
    for instance in instances {
        if instance["node_name"] == lost.as_str() {
            let is_vm = instance["kind"] == "INSTANCE_KIND_MACHINE";
            let find = if is_vm { guest_of } else { shim_of };
            find(&text(instance, "id")?)?.kill()?;
        }
    }
    eventually("the host counts as silent", PATIENCE, || {
        let preview = cluster.json(&format!("node recover {lost} --dry-run"))?;
        ensure!(preview["reachable"] != true, "{preview}");
        Ok(())
    })?;
    cluster.ctl(&format!("node recover {lost} --from-image --yes"))?;
    assert_eq!(read(cluster, "box-1", "/files/note")?, "old\nold\n");
    Ok(())
}
