//! A second host: the pasted join commands and the network between the hosts.

use anyhow::{Context, Result, ensure};

use crate::cluster::{self, CONTAINER};
use crate::guide;
use crate::host::{Host, LIMIT};
use crate::process::eventually;

pub const MORE_HOSTS: &str = "More hosts";
pub const MORE_CONTROLLERS: &str = "More controllers";
pub const LINE_START: &str = "echo nubejoin1.";

/// Runs the first command of a section of the guide, and returns the line to paste.
pub fn line(first: &Host, heading: &str) -> Result<String> {
    let commands = guide::commands(heading)?;
    let add = commands.lines().find(|line| line.contains(" add h2"));
    let output = first.run(add.with_context(|| format!("\"{heading}\" does not add h2"))?)?;
    let mut lines = output.lines().map(str::trim);
    let line = lines.find(|line| line.starts_with(LINE_START));
    Ok(line
        .with_context(|| format!("no join command in:\n{output}"))?
        .to_owned())
}

pub fn host_joins(first: &Host, second: &Host, line: &str) -> Result<()> {
    println!("{}", second.run(line)?);
    cluster::wait_for_nodes(first, 2, "kvm")
}

pub fn controller_joins(first: &Host, second: &Host) -> Result<()> {
    println!("{}", second.run(&line(first, MORE_CONTROLLERS)?)?);
    eventually("both controllers vote", LIMIT, || {
        let status = first.json("cluster status")?;
        let members = status["members"].as_array().context("no members")?;
        let voters = members.iter().filter(|member| {
            let role = member["role"].as_str().unwrap_or_default();
            matches!(role, "MEMBER_ROLE_LEADER" | "MEMBER_ROLE_FOLLOWER")
                && member["reachable"] == true
        });
        ensure!(voters.count() == 2, "{status:#}");
        Ok(())
    })?;
    second.run("systemctl is-active cloud-controller; systemctl is-enabled cloud-controller")?;
    Ok(())
}

pub fn spent_token_is_refused(second: &Host, line: &str) -> Result<()> {
    // The host has joined already, so the second use needs another directory.
    let line = line.replace("cloudctl join", "cloudctl join --dir /tmp/again");
    expect_refusal(second, &line, "/tmp/again/agent.toml")
}

pub fn expired_token_is_refused(second: &Host, line: &str) -> Result<()> {
    expect_refusal(second, line, "/var/lib/nube/controller/controller.toml")
}

fn expect_refusal(host: &Host, line: &str, configuration: &str) -> Result<()> {
    let message = host.try_run(line)?.failure()?;
    println!("{message}");
    ensure!(message.contains("token"), "the message omits the token");
    host.run(&format!("test ! -e {configuration}")).map(drop)
}

pub fn guests_ping_over_kernel_wireguard(first: &Host, second: &Host) -> Result<()> {
    // The scheduler prefers the empty host.
    first.run("cloudctl launch micro-container --name far")?;
    let node = cluster::field(first, "far", "node_name")?;
    ensure!(node == second.name, "the new container is on {node}");
    for (from, to) in [(CONTAINER, "far"), ("far", cluster::VM)] {
        let address = cluster::field(first, to, "private_ip")?;
        first.wait_for(&format!("cloudctl ssh {from} -- ping -c 2 -W 10 {address}"))?;
    }
    for host in [first, second] {
        let processes = host.run("ps -e -o comm=")?;
        ensure!(
            !processes.contains("wireguard-go"),
            "{} runs wireguard-go",
            host.name
        );
        let state = host.run("cat /sys/module/wireguard/initstate")?;
        ensure!(state == "live", "the wireguard module is {state}");
    }
    Ok(())
}
