//! A cluster of 0.2.0 with guests, volumes, backups, a scaling group and invoices is upgraded
//! while it runs. Each new feature then works on its old guests, or says what it needs.

mod networks;
mod roll;
mod term;

use std::fs;

use anyhow::{Context, Result, ensure};
use nube_release_tests::cluster::{Cluster, isolated};
use nube_release_tests::invoiced;
use nube_release_tests::listings::{self, Listings};
use nube_release_tests::programs::Programs;
use nube_release_tests::scenario::lines;

use crate::VERSION_1;
use crate::upgrades::{
    Release, add_key_and_images, ctl_of, launch_on_both_hosts, upgrade_while_running,
};

const NEW_HARDWARE: &str = "update vm-1 --hardware-version latest";
const BOOT: &str = "cat /proc/sys/kernel/random/boot_id && cut -d ' ' -f 22 /proc/1/stat";
/// The last disk of a VM is its newest volume.
const VOLUME: &str = "$(ls /dev/vd? | tail -n 1)";

#[test]
#[ignore = "suite releases"]
fn a_busy_cluster_of_1214e685_is_upgraded_one_process_at_a_time() -> Result<()> {
    let old = Programs::release(VERSION_1)?;
    let release = Release {
        programs: &old,
        cluster_version: 1,
        gated: NEW_HARDWARE,
    };
    let test = |cluster: &mut Cluster| {
        let closed_month = invoiced::populate(cluster, 3, 2)?;
        cluster.ctl("up")?;
        populate(cluster)?;
        let issued = invoice_files(cluster)?;
        upgrade_while_running(cluster, &release)?;

        // This check comes before the sleep, which replaces a VM's process.
        networks::old_guests_use_new_features(cluster).context("networks")?;
        old_guests_sleep(cluster, &old).context("sleep")?;
        backups_are_restored(cluster).context("backups")?;
        an_old_vm_gets_new_devices(cluster).context("devices")?;
        for line in ["scale workers 3", "volume list", "backup list", "events"] {
            ctl_of(cluster, &old, line)?;
        }
        let members = cluster.json("scaling-group members workers")?;
        assert_eq!(members["members"].as_array().map(Vec::len), Some(3));
        bills_are_unchanged(cluster, &old, &closed_month, &issued)
    };
    isolated(|| Cluster::new(old.clone())?.check(test))
}

/// Checks the closed month and its invoice with the release's client, and then with this one.
fn bills_are_unchanged(
    cluster: &mut Cluster,
    old: &Programs,
    closed_month: &Listings,
    issued: &[Vec<u8>],
) -> Result<()> {
    for programs in [old.clone(), Programs::current()?] {
        cluster.programs = programs;
        listings::compare(cluster, closed_month)?;
        for (now, before) in invoice_files(cluster)?.iter().zip(issued) {
            let [text, old_text] = [now, before].map(|bytes| String::from_utf8_lossy(bytes));
            ensure!(now == before, "{old_text:.4000}\nis now\n{text:.4000}");
        }
        cluster.verify_bill()?;
    }
    Ok(())
}

fn steps(cluster: &Cluster, text: &str) -> Result<()> {
    lines(text).try_for_each(|line| cluster.ctl(line).map(drop))
}

fn populate(cluster: &Cluster) -> Result<()> {
    add_key_and_images(cluster)?;
    launch_on_both_hosts(cluster)?;
    steps(
        cluster,
        "volume create disk --size 16MiB
        volume attach disk vm-1
        volume create files --size 16MiB
        volume attach files box-1 --path /files
        scaling-group create workers micro-container --size 2 --max 3 --warmup 1s",
    )?;
    write(cluster, "old")?;
    steps(
        cluster,
        "backup create vm-1 --name old-root
        backup create --volume disk --name old-disk
        backup create --volume files --name old-files",
    )
}

/// Puts a line on each disk of `vm-1` and `box-1`.
fn write(cluster: &Cluster, line: &str) -> Result<()> {
    for (name, volume) in [("vm-1", VOLUME), ("box-1", "/files/note")] {
        cluster.ssh(name, &format!("echo {line} | tee /note {volume} && sync"))?;
    }
    Ok(())
}

fn read(cluster: &Cluster, name: &str, volume: &str) -> Result<String> {
    cluster.ssh(name, &format!("cat /note && head -n 1 {volume}"))
}

/// JSON may gain fields, so it is compared as a listing instead.
fn invoice_files(cluster: &Cluster) -> Result<Vec<Vec<u8>>> {
    let listed = cluster.json("invoice list --project shop")?;
    let invoices = listed["invoices"].as_array().context("invoices")?.iter();
    let numbers = invoices.filter_map(|invoice| invoice["number"].as_str());
    let number = numbers
        .filter(|number| number.starts_with("INV-"))
        .min()
        .context("no invoice")?;
    let mut files = Vec::new();
    for format in ["ubl", "text", "pdf"] {
        cluster.ctl(&format!(
            "invoice download {number} --format {format} --file invoice"
        ))?;
        files.push(fs::read(cluster.home().join("invoice"))?);
    }
    Ok(files)
}

fn old_guests_sleep(cluster: &Cluster, old: &Programs) -> Result<()> {
    for name in ["vm-1", "box-1"] {
        let boot = cluster.ssh(name, BOOT)?;
        cluster.ctl(&format!("sleep {name}"))?;
        assert_eq!(
            cluster.json(&format!("show {name}"))?["sleep"]["asleep"],
            true
        );
        let shown = ctl_of(cluster, old, &format!("show {name} -o json"))?;
        ensure!(shown.contains("INSTANCE_STATE_RUNNING"), "{shown}");
        assert_eq!(
            ctl_of(cluster, old, &format!("ssh {name} -- {BOOT}"))?,
            boot
        );
    }
    Ok(())
}

/// The new backups continue those of the release, in guests that it started.
fn backups_are_restored(cluster: &Cluster) -> Result<()> {
    write(cluster, "new")?;
    for (name, volume) in [("vm-1", VOLUME), ("box-1", "/files/note")] {
        cluster.ctl(&format!(
            "backup create {name} --all-disks --name of-{name}"
        ))?;
        cluster.ctl(&format!("launch --backup of-{name} --name new-{name}"))?;
        assert_eq!(read(cluster, &format!("new-{name}"), volume)?, "new\nnew\n");
        cluster.ctl(&format!("delete new-{name} --wait"))?;
    }
    steps(
        cluster,
        "launch --backup old-root --name restored
        backup restore old-disk old-disk
        volume attach old-disk restored
        backup restore old-files old-files
        volume attach old-files box-2 --path /files",
    )?;
    cluster.ssh("restored", &format!("head -n 1 {VOLUME} | grep -x old"))?;
    assert_eq!(read(cluster, "restored", VOLUME)?, "old\nold\n");
    assert_eq!(cluster.ssh("box-2", "cat /files/note")?, "old\n");
    cluster.ctl("delete restored --wait").map(drop)
}

fn an_old_vm_gets_new_devices(cluster: &Cluster) -> Result<()> {
    for line in ["screenshot vm-1", "cd boot vm-1"] {
        let error = cluster.try_ctl(line)?.refused(1)?;
        ensure!(error.contains("--hardware-version latest"), "{error}");
    }
    cluster.ctl("rescue vm-1")?;
    cluster.ssh("vm-1", "test ! -e /note")?;
    steps(
        cluster,
        &format!(
            "unrescue vm-1
            stop vm-1 --force --wait
            {NEW_HARDWARE} --tpm on
            start vm-1 --wait"
        ),
    )?;
    assert_eq!(read(cluster, "vm-1", VOLUME)?, "new\nnew\n");
    cluster.ssh("vm-1", "test -e /sys/firmware/acpi/tables/TPM2")?;
    cluster.ctl("screenshot vm-1")?;
    assert!(fs::read(cluster.home().join("vm-1.png"))?.starts_with(b"\x89PNG"));
    Ok(())
}
