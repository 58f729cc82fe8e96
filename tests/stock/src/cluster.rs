//! Queries of the cluster that several checks share.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::host::{Host, LIMIT};
use crate::process::eventually;

/// The instances that the install guide launches.
pub const VM: &str = "web";
pub const CONTAINER: &str = "box";

/// A text field of `cloudctl show`.
pub fn field(host: &Host, instance: &str, name: &str) -> Result<String> {
    let record = host.json(&format!("show {instance}"))?;
    let value = record[name].as_str();
    Ok(value
        .with_context(|| format!("no {name} in {record}"))?
        .to_owned())
}

/// The path of an instance's cgroup, on the host that runs it.
pub fn cgroup(host: &Host, instance: &str) -> Result<String> {
    let id = field(host, instance, "id")?;
    let hex = id.trim_start_matches("i-");
    host.run(&format!("ls -d /sys/fs/cgroup/nube/*/*{hex}"))
}

/// The file descriptors of a cgroup's processes, as `ls -l` lists them.
pub fn open_files(host: &Host, cgroup: &str) -> Result<String> {
    host.run(&format!(
        "for pid in $(cat {cgroup}/cgroup.procs); do ls -l /proc/$pid/fd; done"
    ))
}

/// Waits until the cluster has exactly `count` nodes, all ready with this accelerator.
pub fn wait_for_nodes(host: &Host, count: usize, accelerator: &str) -> Result<()> {
    let is_ready =
        |node: &Value| node["state"] == "NODE_STATE_READY" && node["accelerator"] == accelerator;
    let what = format!("{count} nodes are ready with {accelerator}");
    eventually(&what, LIMIT, || {
        let list = host.json("node list")?;
        let nodes = list["nodes"].as_array().context("no nodes")?;
        ensure!(
            nodes.len() == count && nodes.iter().all(is_ready),
            "{list:#}"
        );
        Ok(())
    })
}

/// Runs a shell command in a guest. The command must not contain `'`.
pub fn ssh(host: &Host, instance: &str, command: &str) -> Result<String> {
    host.run(&format!("cloudctl ssh {instance} -- '{command}'"))
}

pub fn wait_for_login(host: &Host, instance: &str) -> Result<()> {
    let name = host.wait_for(&format!("cloudctl ssh {instance} -- hostname"))?;
    ensure!(name == instance, "{instance} is named {name}");
    Ok(())
}

pub fn expect_kvm_guest(host: &Host, instance: &str) -> Result<()> {
    let log = ssh(host, instance, "dmesg")?;
    ensure!(
        log.contains("Hypervisor detected: KVM"),
        "the kernel of {instance} does not report KVM:\n{log}"
    );
    Ok(())
}
