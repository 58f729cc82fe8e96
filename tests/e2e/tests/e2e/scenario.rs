//! The getting-started scenario: launch, log in, copy files, read logs, stop, start, check the bill
//! and delete.

use std::collections::BTreeSet;

use anyhow::Context;
use nube_harness::{Cloud, Leftovers, PATIENCE, Size, eventually, guest_of, run};

#[test]
#[ignore = "tests/run"]
fn a_newcomer_rents_a_machine_and_checks_the_bill() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size::default())?;
    let status = cloud.ctl(&["status"])?;
    assert_eq!(status.matches("leader").count(), 1, "{status}");
    assert_eq!(
        cloud.json(&["node", "list"])?["nodes"]
            .as_array()
            .map(Vec::len),
        Some(2)
    );

    cloud.launch("web-1")?;
    cloud.launch("web-2")?;
    guests_share_no_identity(&cloud)?;
    copies_go_both_ways(&cloud)?;
    eventually("the guest reports its SSH server", PATIENCE, || {
        let log = cloud.ctl(&["logs", "web-1"])?;
        anyhow::ensure!(log.contains("ssh ready"), "{log}");
        Ok(())
    })?;
    the_guest_network_is_out_of_reach_and_ssh_works(&cloud)?;
    a_swapped_host_key_is_refused(&cloud)?;
    power_and_disk(&cloud)?;
    the_bill(&cloud)?;
    deletes_leave_nothing(&cloud)?;
    let marks = cloud.marks()?;
    assert_eq!(marks.len(), 4, "{marks:?}");
    cloud.purge()?;
    let rules = run(std::process::Command::new("nft").args(["list", "tables"]))?.ok()?;
    for mark in marks {
        Leftovers::of(&mark, &[cloud.scratch()]).none()?;
        assert!(!rules.contains(&mark), "{mark}: {rules}");
    }
    Ok(())
}

/// C3: no two guests share an identifier.
fn guests_share_no_identity(cloud: &Cloud) -> anyhow::Result<()> {
    let facts = |name: &str| -> anyhow::Result<Vec<String>> {
        let record = cloud.json(&["show", name])?;
        let text = |field: &str| record[field].as_str().unwrap_or_default().to_owned();
        let inside = |command: &[&str]| cloud.ssh(name, command);
        let mac = text("mac_address");
        let host_key = text("ssh_host_public_key");
        assert_eq!(inside(&["hostname"])?, name);
        assert_eq!(inside(&["cat", "/sys/class/net/eth0/address"])?, mac);
        assert_eq!(inside(&["cat", "/var/lib/nube/instance-id"])?, text("id"));
        let machine_id = inside(&["cat", "/etc/machine-id"])?;
        assert_eq!(machine_id.len(), 32, "{machine_id}");
        Ok(vec![
            mac,
            host_key,
            machine_id,
            text("id"),
            text("private_ip"),
            name.to_owned(),
        ])
    };
    let one = facts("web-1")?;
    let two = facts("web-2")?;
    let all: BTreeSet<&String> = one.iter().chain(&two).collect();
    assert_eq!(all.len(), one.len() + two.len(), "shared: {one:?} {two:?}");
    Ok(())
}

fn copies_go_both_ways(cloud: &Cloud) -> anyhow::Result<()> {
    let here = cloud.scratch().join("here");
    let back = cloud.scratch().join("back");
    let bytes: Vec<u8> = (0..100_000u32).flat_map(u32::to_le_bytes).collect();
    std::fs::write(&here, &bytes)?;
    let path = |p: &std::path::Path| p.display().to_string();
    cloud.ctl(&["scp", &path(&here), "web-1:there"])?;
    cloud.ctl(&["scp", "web-1:there", &path(&back)])?;
    assert_eq!(std::fs::read(&back)?, bytes);
    assert!(
        !cloud.scratch().join(".ssh/known_hosts").exists(),
        "known_hosts was written"
    );
    Ok(())
}

fn power_and_disk(cloud: &Cloud) -> anyhow::Result<()> {
    let boot_id = || cloud.ssh("web-1", &["cat", "/proc/sys/kernel/random/boot_id"]);
    let machine_id = || cloud.ssh("web-1", &["cat", "/etc/machine-id"]);
    let first_boot = boot_id()?;
    let identity = machine_id()?;
    cloud.ctl(&["stop", "web-1"])?;
    cloud.wait_state("web-1", "INSTANCE_STATE_STOPPED")?;
    cloud.ctl(&["start", "web-1"])?;
    cloud.wait_state("web-1", "INSTANCE_STATE_RUNNING")?;
    let second_boot = boot_id()?;
    assert_ne!(first_boot, second_boot);
    assert_eq!(
        machine_id()?,
        identity,
        "a restart must keep the machine-id"
    );
    cloud
        .ssh("web-1", &["test", "-s", "there"])
        .context("the disk is kept")?;
    cloud.ctl(&["reboot", "web-1"])?;
    eventually("another boot", PATIENCE, || {
        anyhow::ensure!(boot_id()? != second_boot, "the old boot still answers");
        Ok(())
    })
}

fn the_bill(cloud: &Cloud) -> anyhow::Result<()> {
    let bill = cloud.json(&["bill"])?;
    let lines = bill["lines"].as_array().context("lines")?;
    assert!(lines.len() >= 2, "{bill:#}");
    let sum: i64 = lines
        .iter()
        .filter_map(|l| l["amount_nanos"].as_str()?.parse::<i64>().ok())
        .sum();
    assert_eq!(bill["total_nanos"].as_str(), Some(sum.to_string().as_str()));
    assert!(sum > 0);
    let of_instance = lines.iter().find(|line| line["resource"] == "n1.micro");
    let line = of_instance
        .and_then(|line| line["id"].as_str())
        .context("a line id")?;
    assert!(cloud.ctl(&["bill", "explain", line])?.contains("run 1"));
    assert!(cloud.ctl(&["bill", "-o", "csv"])?.lines().count() > 2);
    cloud.verify_bill()
}

fn deletes_leave_nothing(cloud: &Cloud) -> anyhow::Result<()> {
    let id = cloud.json(&["show", "web-1"])?["id"]
        .as_str()
        .context("an id")?
        .to_owned();
    let guest = guest_of(&id)?;
    cloud.ctl(&["delete", "web-1"])?;
    cloud.wait_state(&id, "INSTANCE_STATE_DELETED")?;
    assert!(!guest.is_alive());
    let hex = id.trim_start_matches("i-");
    let hosts = [cloud.dir().join("node-1"), cloud.dir().join("node-2")];
    Leftovers::of(hex, &[&hosts[0], &hosts[1]]).none()?;
    let missing = cloud.try_ctl(&["ssh", "web-1", "--", "true"])?;
    assert_ne!(missing.code, Some(0));
    cloud.verify_bill()
}

/// Anyone with access to the guest's disk can replace its host key. `cloudctl ssh` must then refuse
/// to connect.
fn a_swapped_host_key_is_refused(cloud: &Cloud) -> anyhow::Result<()> {
    let swap = "dropbearkey -t ed25519 -f /run/other >/dev/null 2>&1; \
                cp /run/other /run/nube/host-key; killall dropbear";
    // Killing the SSH server may close this connection.
    let _ = cloud.try_ctl(&["ssh", "web-2", "--", swap])?;
    let refused = eventually("ssh refuses", PATIENCE, || {
        let answer = cloud.try_ctl(&["ssh", "web-2", "--", "true"])?;
        anyhow::ensure!(answer.code != Some(0), "the new key was accepted");
        anyhow::ensure!(answer.err.contains("verification failed"), "{}", answer.err);
        Ok(answer.err)
    })?;
    assert!(refused.contains("ost key verification failed"), "{refused}");
    Ok(())
}

/// `cloudctl ssh` works from a client that has no route to the guest network.
fn the_guest_network_is_out_of_reach_and_ssh_works(cloud: &Cloud) -> anyhow::Result<()> {
    let record = cloud.json(&["show", "web-2"])?;
    let address = record["private_ip"].as_str().context("an address")?;
    // Only the routing table is asked: the address may belong to somebody on this machine's LAN.
    let link_to = |address: &str| {
        let route = run(std::process::Command::new("ip").args(["route", "get", address]))?;
        let mut words = route
            .out
            .split_whitespace()
            .skip_while(|word| *word != "dev");
        anyhow::Ok(words.nth(1).map(str::to_owned))
    };
    let node = cloud.json(&["node", "show", "node-1"])?;
    let bridge = link_to(node["overlay_address"].as_str().context("an address")?)?;
    assert!(
        bridge.is_some(),
        "the control: there is a route to the hosts"
    );
    assert_ne!(link_to(address)?, bridge, "there is a route to {address}");
    assert_eq!(cloud.ssh("web-2", &["hostname"])?, "web-2");
    Ok(())
}
