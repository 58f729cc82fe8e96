//! Instances that hold their memory only while they run, on simulated hosts that are too small for all
//! of them.

mod input;
mod lessons;
mod queue;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Cloudctl, Size};
use serde_json::Value;

use crate::changes::{await_version, column, ctl, json, number, refused_for, text};

// The exit codes of cloudctl.
const FAILED: i32 = 1;
const USAGE: i32 = 2;
const NOT_FOUND: i32 = 3;
const EXHAUSTED: i32 = 6;

/// A type that releases its memory.
const SHARED: &str = "shared.small";
/// What a VM of that type takes while it runs: 256 MiB, and QEMU's overhead.
const RUNNING_MIB: i64 = 356;
/// A [`SMALL_HOST`] has room for this many such VMs. Four would fit without the overhead.
const SLOTS: usize = 3;
const SMALL_HOST: Host = Host {
    memory_mib: 1_100,
    disk_mib: 1_000_000,
};

#[derive(Clone, Copy)]
struct Host {
    memory_mib: i64,
    disk_mib: i64,
}

/// Starts a cluster of simulated hosts, with the public image `micro` and the type [`SHARED`].
fn up(controllers: u32, hosts: &[Host]) -> Result<Cloud> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let nodes = u32::try_from(hosts.len())?;
    let cloud = Cloud::up(Size { controllers, nodes })?;
    let names = Vec::from_iter((1..=nodes).map(|number| format!("node-{number}")));
    for (name, host) in names.iter().zip(hosts) {
        cloud.process(name)?.kill()?;
        let file = cloud.dir().join(name).join("agent.toml");
        let mut config: toml::Table = fs::read_to_string(&file)?.parse()?;
        config.insert("driver".to_owned(), "simulated".into());
        config.insert("vcpus".to_owned(), 64.into());
        config.insert("memory_mib".to_owned(), host.memory_mib.into());
        config.insert("disk_mib".to_owned(), host.disk_mib.into());
        fs::write(file, toml::to_string(&config)?)?;
    }
    cloud.start()?;
    await_version(&cloud, 4)?;
    for (name, host) in names.iter().zip(hosts) {
        cloud.until("the simulated host is ready", || {
            let node = json(&cloud, &format!("node show {name}"))?;
            let has_size = number(&node["memory_mib_total"])? == host.memory_mib;
            ensure!(has_size && node["state"] == "NODE_STATE_READY", "{node}");
            Ok(())
        })?;
    }
    ctl(&cloud, "image publish micro")?;
    let size = "--vcpus 1 --memory 256M --disk 1G --price 0.01 --release-memory";
    ctl(&cloud, &format!("type create {SHARED} {size}"))?;
    Ok(cloud)
}

/// Returns the option with which a command runs as a member of `default`, who sees no hosts.
fn as_member(cloud: &Cloud) -> Result<String> {
    ctl(cloud, "principal create ann")?;
    ctl(cloud, "principal role ann member --project default")?;
    let line = "access-key create --principal ann --role member --project default";
    let file = cloud.scratch().join("ann");
    fs::write(&file, text(&json(cloud, line)?["token"])?)?;
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
    Ok(format!("--config {}", cloud.config_with_token(&file)?))
}

fn entries(cloud: &Cloud, line: &str, list: &str) -> Result<Vec<Value>> {
    serde_json::from_value(json(cloud, line)?[list].take()).context(list.to_owned())
}

/// Returns the vCPUs, the memory and the disk space that are reserved on the first host.
fn reserved(cloud: &Cloud) -> Result<(i64, i64, i64)> {
    let host = json(cloud, "node show node-1")?;
    Ok((
        number(&host["vcpus_used"])?,
        number(&host["memory_mib_used"])?,
        number(&host["disk_mib_used"])?,
    ))
}

#[test]
#[ignore = "suite compute"]
fn a_host_whose_disk_is_reserved_for_saved_memory_refuses_with_that_cause() -> Result<()> {
    let host = Host {
        memory_mib: 16_384,
        disk_mib: 6_000,
    };
    let cloud = &up(1, &[host])?;
    ctl(cloud, "node overcommit node-1 --disk 100")?;
    let size = "--vcpus 1 --memory 1G --disk 1G --price 0.01";
    ctl(cloud, &format!("type create kept.wide {size}"))?;
    let line = format!("type create shared.wide {size} --release-memory");
    ctl(cloud, &line)?;
    let launch = "launch micro --wait running --type shared.wide --name";
    ctl(cloud, &format!("{launch} web --count 2"))?;
    let (.., disk_mib) = reserved(cloud)?;
    assert!((4_096..4_500).contains(&disk_mib), "{disk_mib}");

    // A stop frees no disk space, so that each of them can always sleep.
    ctl(cloud, "stop web-1 web-2 --wait")?;
    assert_eq!(reserved(cloud)?, (0, 0, disk_mib));
    let cause = "1 GiB more of disk, for the memory that it saves";
    let third = format!("{launch} third");
    let error = refused_for(cloud, &third, EXHAUSTED, cause)?;
    assert!(error.contains("node-1"), "{error}");
    let by_member = format!("{} {third}", as_member(cloud)?);
    let error = refused_for(cloud, &by_member, EXHAUSTED, cause)?;
    assert!(!error.contains("node-1"), "{error}");
    let names = json(cloud, "list")?["instances"].take();
    assert_eq!(column(&names, "name"), ["web-1", "web-2"]);

    // The same size fits if it keeps its memory, but a resize to the releasing type does not.
    let line = "launch micro --wait running --type kept.wide --name kept";
    ctl(cloud, line)?;
    ctl(cloud, "stop kept --wait")?;
    refused_for(cloud, "resize kept --type shared.wide", EXHAUSTED, "disk")?;
    ctl(cloud, "delete web-2 --wait")?;
    ctl(cloud, "resize kept --type shared.wide")?;
    ctl(cloud, "start kept web-1 --wait")?;
    ctl(cloud, "delete kept --wait")?;
    ctl(cloud, &third)?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn the_quote_reports_whether_a_launch_would_wait() -> Result<()> {
    let cloud = &up(1, &[SMALL_HOST])?;
    let quote = |options: &str| format!("launch micro --dry-run {options}");
    let note = |options: &str| -> Result<String> {
        text(&json(cloud, &quote(options))?["room_note"]).map(str::to_owned)
    };
    let shared = format!("--type {SHARED}");
    assert_eq!(note("--type n1.micro")?, "");
    for (count, expected) in [
        (SLOTS, "a later start may have to wait"),
        (SLOTS + 1, "too little is free now"),
    ] {
        let note = note(&format!("{shared} --count {count}"))?;
        assert!(note.contains(expected), "{count}: {note}");
    }

    let line = format!("launch micro {shared} --name web --count {SLOTS} --wait running");
    ctl(cloud, &line)?;
    let printed = ctl(cloud, &quote(&shared))?;
    assert!(printed.contains("for its turn, unbilled"), "{printed}");
    // An instance that keeps its memory never waits.
    let line = "launch micro --type n1.micro --wait running";
    refused_for(cloud, line, EXHAUSTED, "memory")?;
    let line = format!("launch micro {shared} --name late --wait running --wait-timeout 5");
    let waited = cloud.try_ctl(&Vec::from_iter(line.split(' ')))?;
    let reason = "it waits for 256 MiB of memory, and is next";
    assert!(
        waited.code != Some(0) && waited.err.contains(reason),
        "{waited:?}"
    );
    assert!(ctl(cloud, "show late")?.contains(reason));

    ctl(cloud, "stop web-1 web-2 --wait")?;
    cloud.wait_state("late", "INSTANCE_STATE_RUNNING")?;
    assert_eq!(reserved(cloud)?.1, 2 * RUNNING_MIB);
    assert!(note(&shared)?.contains("a later start may have to wait"));

    // The host has this type's memory, but not its overhead as well.
    let size = "--vcpus 1 --memory 1G --disk 1G --price 0.01 --release-memory";
    ctl(cloud, &format!("type create shared.wide {size}"))?;
    let line = "launch micro --type shared.wide";
    refused_for(cloud, line, EXHAUSTED, "none is large enough").map(drop)
}
