//! Limits and isolation of containers on a host with only cgroup v2.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cluster::{self, CONTAINER};
use crate::host::{ADDRESS, Host};
use crate::process::run;

/// Memory of the type `c1.micro`.
const MEMORY_MIB: u64 = 128;
/// An upper bound for what the agent adds for the container shim.
const OVERHEAD_MIB_MAX: u64 = 64;
/// A shorter report means that the escape program stopped early.
const ATTEMPTS_MIN: usize = 70;

pub fn memory_is_limited(host: &Host) -> Result<()> {
    let kind = host.run("stat -f -c %T /sys/fs/cgroup")?;
    ensure!(kind == "cgroup2fs", "/sys/fs/cgroup is {kind}");
    let total = cluster::ssh(host, CONTAINER, "grep MemTotal /proc/meminfo")?;
    ensure!(
        total.ends_with(&format!(" {} kB", MEMORY_MIB << 10)),
        "{total}"
    );
    let cgroup = cluster::cgroup(host, CONTAINER)?;
    let max = host.run(&format!("cat {cgroup}/memory.max"))?;
    let mib = max
        .parse::<u64>()
        .with_context(|| format!("memory.max is {max}"))?
        >> 20;
    ensure!(
        (MEMORY_MIB..=MEMORY_MIB + OVERHEAD_MIB_MAX).contains(&mib),
        "memory.max is {mib} MiB"
    );
    let swap = host.run(&format!("cat {cgroup}/memory.swap.max"))?;
    ensure!(swap == "0", "memory.swap.max is {swap}");
    Ok(())
}

pub fn limits_are_enforced(host: &Host) -> Result<()> {
    host.run("cloudctl launch micro-container --name greedy")?;
    let cgroup = cluster::cgroup(host, "greedy")?;
    for file in ["cpu.max", "pids.max", "io.max"] {
        let limit = host.run(&format!("cat {cgroup}/{file}"))?;
        ensure!(
            limit.starts_with(|c: char| c.is_ascii_digit()),
            "{file} is {limit:?}"
        );
    }
    let greedy = |command| cluster::ssh(host, "greedy", command);
    let status = greedy("tail -c 1000000000 /dev/zero; echo $?")?;
    ensure!(
        status == "137",
        "a process without a memory bound: {status}"
    );
    let disk = greedy("dd if=/dev/zero of=/srv/big bs=1M count=2000 2>&1; rm /srv/big")?;
    ensure!(disk.contains("No space left"), "{disk}");
    host.run("cloudctl delete greedy")?;
    tasks_are_limited(host)
}

fn tasks_are_limited(host: &Host) -> Result<()> {
    // The smallest type runs out of memory first, and the kernel may then kill its init.
    host.run("cloudctl launch micro-container --name forks --type c1.small")?;
    let cgroup = cluster::cgroup(host, "forks")?;
    // The shell exits when a fork fails, so its exit code has no meaning.
    host.try_run(
        "cloudctl ssh forks -- 'for n in $(seq 3000); do sleep 600 >/dev/null 2>&1 & done'",
    )?;
    let tasks: u64 = host.run(&format!("cat {cgroup}/pids.current"))?.parse()?;
    ensure!((2000..=2048).contains(&tasks), "{tasks} tasks");
    cluster::wait_for_login(host, CONTAINER)?;
    let state = cluster::field(host, "forks", "state")?;
    ensure!(state == "INSTANCE_STATE_RUNNING", "forks is {state}");
    host.run("cloudctl delete forks").map(drop)
}

pub fn escapes_are_refused(host: &Host) -> Result<()> {
    let program = host.scratch("escape");
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition", "2024", "-C", "target-feature=+crt-static"]);
    rustc.args(["-C", "opt-level=s", "-C", "strip=symbols"]);
    rustc.arg(nube_harness::workspace().join("tests/e2e/guest/escape.rs"));
    run(rustc.arg("-o").arg(&program))?;
    host.upload(&program, "escape")?;
    host.run(&format!(
        "chmod +x escape; cloudctl scp escape {CONTAINER}:escape"
    ))?;
    // The arguments are a path that only the host has, and ports that must be closed.
    let command =
        format!("./escape /usr/bin/cloud-agent {ADDRESS}:22 {ADDRESS}:7101 127.0.0.1:7101");
    let report = cluster::ssh(host, CONTAINER, &command)?;
    ensure!(report.lines().count() >= ATTEMPTS_MIN, "{report}");
    let allowed = report.lines().filter(|line| !line.starts_with("refused "));
    let allowed: Vec<&str> = allowed.collect();
    ensure!(allowed.is_empty(), "{allowed:#?}");
    Ok(())
}
