//! Nube beside other users of the host's packet filter.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::{self, CONTAINER};
use crate::host::{ADDRESS, Host};
use crate::outside;
use crate::process::eventually;

/// Below the 60 s of the agent's periodic repair, which must not be what passes the check.
const REPAIR_LIMIT: Duration = Duration::from_secs(20);
const APT_LIMIT: Duration = Duration::from_secs(1500);
const HAS_TABLE: &str = "nft list tables | grep 'inet nube_'";

pub fn flush_keeps_the_host_closed(host: &Host) -> Result<()> {
    let cgroup = cluster::cgroup(host, CONTAINER)?;
    // `cloudctl ssh` needs the agent, so the probe enters the container's network directly.
    let cgroup = cgroup.trim_start_matches("/sys/fs/cgroup");
    let pid = host.run(&format!("pgrep -o -x dropbear --cgroup {cgroup}"))?;
    let links = host.run("ip -4 -o address | grep ' nl-' | grep -oP 'inet \\K[0-9.]+'")?;
    let addresses: Vec<&str> = links.lines().chain([ADDRESS]).collect();
    let reached = |prefix: &str| -> Result<Vec<&str>> {
        let mut reached = Vec::new();
        for address in &addresses {
            if reaches_sshd(host, prefix, address)? {
                reached.push(*address);
            }
        }
        Ok(reached)
    };
    ensure!(reached("")? == addresses, "sshd is not on {addresses:?}");
    host.run(HAS_TABLE)?;

    // A stopped agent cannot hide a gap by repairing it quickly.
    let signal = |name| {
        host.run(&format!(
            "kill -{name} $(systemctl show -P MainPID cloud-agent)"
        ))
    };
    signal("STOP")?;
    let flushed = host.run("nft flush ruleset");
    let open = flushed.and_then(|_| reached(&format!("nsenter -n -t {pid}")));
    signal("CONT")?;
    let open = open?;
    ensure!(open.is_empty(), "the container reached sshd on {open:?}");
    eventually("the table is back", REPAIR_LIMIT, || host.run(HAS_TABLE))?;
    guests_reach_the_outside(host)
}

fn reaches_sshd(host: &Host, prefix: &str, address: &str) -> Result<bool> {
    // The unsupported cipher ends the attempt before the slow key exchange.
    let probe = format!("{prefix} ssh -v -c 3des-cbc -o ConnectTimeout=3 {address} true");
    let log = host.try_run(&probe)?.text();
    ensure!(
        log.contains("Connecting to"),
        "the probe did not run: {log}"
    );
    Ok(log.contains("Connection established"))
}

pub fn forward_drop_is_diagnosed(host: &Host) -> Result<()> {
    host.wait_for("cloudctl doctor")?;
    host.run("iptables -P FORWARD DROP")?;
    let result = follow_doctor(host, "iptables ");
    host.run("iptables -P FORWARD ACCEPT; iptables -F FORWARD")?;
    result
}

/// `doctor` fails and prints commands for `program`. They restore the guests' access to
/// the outside, and `doctor` passes again.
fn follow_doctor(host: &Host, program: &str) -> Result<()> {
    let report = eventually("doctor fails", Duration::from_secs(90), || {
        host.try_run("cloudctl doctor")?.failure()
    })?;
    let lines = report.lines().map(str::trim);
    let rules: Vec<&str> = lines.filter(|line| line.starts_with(program)).collect();
    ensure!(!rules.is_empty(), "no `{program}` command in:\n{report}");
    host.try_run(&outside::probe())?.failure()?;
    host.run(&rules.join("\n"))?;
    guests_reach_the_outside(host)?;
    eventually("doctor passes", Duration::from_secs(90), || {
        host.run("cloudctl doctor").map(drop)
    })
}

fn install(host: &Host, package: &str) -> Result<()> {
    let script = format!("apt-get update; apt-get install -y --no-install-recommends {package}");
    host.try_run_for(&script, APT_LIMIT)?.success().map(drop)
}

pub fn works_beside_docker(host: &Host) -> Result<()> {
    install(host, "docker.io")?;
    host.wait_for("iptables -S FORWARD | grep DOCKER-USER")?;
    // Docker sets this policy only if it starts before forwarding is on, as at boot.
    host.run("iptables -P FORWARD DROP")?;
    let result = follow_doctor(host, "iptables ");
    host.run(
        "systemctl disable --now docker.socket docker containerd
         iptables -P FORWARD ACCEPT; iptables -F",
    )?;
    result
}

pub fn works_beside_ufw(host: &Host) -> Result<()> {
    install(host, "ufw")?;
    host.run("ufw allow 22/tcp; ufw --force enable")?;
    let result = follow_doctor(host, "ufw ");
    host.run("ufw disable")?;
    result
}

pub fn guests_reach_the_outside(host: &Host) -> Result<()> {
    host.run(&outside::probe()).map(drop)
}
