//! What is backed up by default, what is not backed up at all, and the restore of one volume.

use anyhow::{Context, Result};
use nube_e2e::{containers, ctl, refuses};
use nube_harness::storage::{as_root, text};
use nube_harness::{Cloud, Cloudctl, Size};

fn unprotected(cloud: &Cloud) -> Result<Vec<String>> {
    let list = cloud.json(&["backup", "unprotected", "--all-projects"])?;
    let disks = list["disks"].as_array().context("disks")?;
    disks.iter().map(|disk| text(disk, "name")).collect()
}

#[test]
#[ignore = "suite storage"]
fn unprotected_disks_are_listed_and_new_servers_get_the_default_schedule() -> Result<()> {
    let cloud = &containers(1)?;
    ctl(cloud, "volume create data --size 32MiB")?;
    let launch = "launch micro-container --name old --volume data:/data --on-host-failure restore";
    let warnings = cloud.try_ctl(&Vec::from_iter(launch.split(' ')))?.err;
    assert!(warnings.contains("no schedule makes any"), "{warnings}");
    assert_eq!(unprotected(cloud)?, ["data", "old"]);
    ctl(cloud, "backup create old")?;
    assert_eq!(unprotected(cloud)?, ["data"]);

    let quote = || ctl(cloud, "launch micro-container --name new --dry-run");
    assert!(!quote()?.contains("for each GiB stored"));
    ctl(cloud, "backup default --every 1d --keep 7")?;
    assert!(quote()?.contains("every 1d, 7 kept"));
    ctl(cloud, "launch micro-container --name new")?;
    ctl(cloud, "backup default --none")?;
    ctl(cloud, "launch micro-container --name later")?;
    let list = cloud.json(&["backup", "schedules", "--all-projects"])?;
    let [schedule] = &list["schedules"].as_array().context("schedules")?[..] else {
        anyhow::bail!("{list:#}");
    };
    assert_eq!(schedule["source_name"], "new");
    assert_eq!(schedule["all_disks"], true);
    Ok(())
}

/// Restores a volume of `db` while it is attached, and again while it is detached.
pub fn volume_is_restored_in_place(cloud: &Cloud, volume: &str) -> Result<()> {
    let note = format!("/mnt/{volume}/note");
    let write = |value: &str| as_root(cloud, "db", &format!("echo {value} >{note}; sync"));
    let read = || {
        cloud.until("db answers", || {
            as_root(cloud, "db", &format!("cat {note}"))
        })
    };
    write("saved")?;
    ctl(cloud, &format!("backup create --volume {volume}"))?;
    write("mistake")?;
    let restore = format!("volume restore {volume} --yes");
    refuses(cloud, &restore, "stop")?;
    for line in ["stop db --wait", &restore, "start db --wait"] {
        ctl(cloud, line)?;
    }
    assert_eq!(read()?, "saved");

    write("mistake")?;
    ctl(cloud, &format!("volume detach {volume}"))?;
    ctl(cloud, &restore)?;
    ctl(cloud, &format!("volume attach {volume} db"))?;
    assert_eq!(read()?, "saved");

    ctl(cloud, "backup create db --all-disks")?;
    write("mistake")?;
    ctl(cloud, "restore db --yes")?;
    assert_eq!(read()?, "saved");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_local_volume_is_restored_in_place() -> Result<()> {
    let cloud = &containers(1)?;
    ctl(cloud, "volume create data --size 32MiB")?;
    ctl(cloud, "launch micro-container --name db --volume data")?;
    volume_is_restored_in_place(cloud, "data")?;
    cloud.verify_bill()
}

const DATA_BYTES: u64 = 8 << 20;

/// Returns the bytes that the agent and its child processes read during a command.
fn bytes_read(cloud: &Cloud, line: &str) -> Result<u64> {
    let path = format!("/proc/{}/io", cloud.process("node-1")?.pid);
    let total = || -> Result<u64> {
        let counters = std::fs::read_to_string(&path)?;
        let bytes = counters
            .lines()
            .find_map(|line| line.strip_prefix("rchar: "));
        Ok(bytes.context("rchar")?.parse()?)
    };
    let before = total()?;
    ctl(cloud, line)?;
    Ok(total()? - before)
}

#[test]
#[ignore = "suite storage"]
fn a_backup_leaves_a_server_asleep_and_reads_its_disk_once() -> Result<()> {
    let cloud = &Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.import("micro-container")?;
    for (name, image) in [("vm", "micro"), ("box", "micro-container")] {
        ctl(cloud, &format!("launch {image} --name {name}"))?;
        let script = format!("echo saved >/note; head -c {DATA_BYTES} /dev/urandom >/data; sync");
        as_root(cloud, name, &script)?;
        ctl(cloud, &format!("sleep {name}"))?;
        let asleep = cloud.json(&["show", name])?;
        let first = bytes_read(cloud, &format!("backup create {name}"))?;
        let second = bytes_read(cloud, &format!("backup create {name} --name {name}-again"))?;
        assert!(
            first > DATA_BYTES && second < DATA_BYTES / 4,
            "{name}: {first}, {second}"
        );
        assert_eq!(
            cloud.json(&["show", name])?["revision"],
            asleep["revision"],
            "{name}"
        );

        ctl(cloud, &format!("wake {name}"))?;
        as_root(cloud, name, "echo mistake >/note; sync")?;
        ctl(cloud, &format!("restore {name} --yes"))?;
        let note = cloud.until("it answers", || as_root(cloud, name, "cat /note"))?;
        assert_eq!(note, "saved");
    }
    cloud.verify_bill()
}

#[test]
#[ignore = "suite storage"]
fn servers_that_cannot_leave_refuse_a_maintenance_unless_they_may_stay() -> Result<()> {
    let cloud = &containers(1)?;
    ctl(cloud, "launch micro-container --name db")?;
    let since = || {
        text(
            &cloud.json(&["node", "show", "node-1"])?,
            "maintenance_since_ms",
        )
    };
    refuses(cloud, "node maintain node-1", "default/db")?;
    refuses(cloud, "cluster roll -- true {}", "--stay")?;
    assert_eq!(since()?, "0");

    ctl(cloud, "node maintain node-1 --stay")?;
    assert_ne!(since()?, "0");
    ctl(cloud, "node maintain node-1 --done")?;
    ctl(cloud, "cluster roll --stay -- true {}")?;
    assert_eq!(since()?, "0");
    assert_eq!(cloud.ssh("db", &["hostname"])?, "db");
    Ok(())
}
