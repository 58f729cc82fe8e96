//! Measures labs against plain containers, and a segment against a Linux bridge between the same two
//! containers.

use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Size, eventually};

use crate::measurement::{Aim, Measurement};

const LABS: usize = 10;
const SERVERS: usize = 5;
const READY_RATIO_MAX: f64 = 1.3;
const THROUGHPUT_RATIO_MIN: f64 = 0.9;
const LIMIT: Duration = Duration::from_secs(300);

pub fn run(quick: bool) -> Result<Vec<Measurement>> {
    let host = [
        "--memory-mib-per-node=16384",
        "--disk-mib-per-node=204800",
        "--vcpus-per-node=64",
    ];
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.start_with(&host)?;
    cloud.import("micro-container")?;
    cloud.import("network-lab")?;
    ctl(&cloud, "ssh-key generate me")?;
    eventually("the cluster's version has labs", LIMIT, || {
        ctl(&cloud, "lab allow")
    })?;
    let rounds = if quick { 1 } else { 5 };
    Ok(vec![
        readiness(&cloud, rounds)?,
        throughput(&cloud, rounds)?,
    ])
}

fn ctl(cloud: &Cloud, line: &str) -> Result<String> {
    cloud.ctl(&Vec::from_iter(line.split(' ')))
}

/// Runs the line once for each lab at the same time, with its number in place of `#`.
fn seconds_for_each(cloud: &Cloud, line: &str) -> Result<f64> {
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let start = |number: usize| {
            scope.spawn(move || ctl(cloud, &line.replace('#', &number.to_string())))
        };
        let threads = Vec::from_iter((0..LABS).map(start));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("a result").map(drop))
    })?;
    Ok(begun.elapsed().as_secs_f64())
}

fn readiness(cloud: &Cloud, rounds: usize) -> Result<Measurement> {
    // The servers form a line, and each gives its interfaces their addresses.
    let server = |number: usize| {
        let next = number + 1;
        format!(
            "[servers.s{number}]\ninterfaces = [\"c{number}\", \"c{next}\"]\nstart = \"ip address add 10.5.{number}.2/24 dev eth1; ip address add 10.5.{next}.1/24 dev eth2\"\n"
        )
    };
    let file = cloud.scratch().join("line.toml");
    std::fs::write(
        &file,
        format!(
            "image = \"micro-container\"\n{}",
            String::from_iter((0..SERVERS).map(server))
        ),
    )?;

    let (mut labs, mut plain) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        plain.push(seconds_for_each(
            cloud,
            &format!(
                "launch micro-container --name plain# --count {SERVERS} --label group=# --wait ssh"
            ),
        )?);
        seconds_for_each(cloud, "delete --label group=# --yes --wait")?;
        labs.push(seconds_for_each(
            cloud,
            &format!("lab up {} --name lab#", file.display()),
        )?);
        seconds_for_each(cloud, "lab delete lab# --yes")?;
    }
    let name = format!("{LABS} labs of {SERVERS} containers until their start scripts have ended");
    let measurement = Measurement::beside(
        &name,
        "s",
        &labs,
        &format!("{} plain containers", LABS * SERVERS),
        &plain,
    )?;
    Ok(measurement
        .aim(Aim::AtMost(READY_RATIO_MAX))
        .note("one host, two cables for each container, ten commands at once"))
}

fn exec(cloud: &Cloud, server: &str, script: &str) -> Result<String> {
    cloud.ctl(&["exec", server, "--", "sh", "-ec", script])
}

/// A bridge in a namespace of its own, which ends with the process.
struct Bridge(Child);

impl Bridge {
    /// Gives each server the interface `bridged`.
    fn between(cloud: &Cloud, servers: [&str; 2]) -> Result<Self> {
        let mut script = "ip link add br0 up type bridge".to_owned();
        for (number, server) in servers.into_iter().enumerate() {
            let pid = process_in(exec(cloud, server, "readlink /proc/self/ns/net")?.trim())?;
            script += &format!(
                "; ip link add port{number} up master br0 type veth peer name bridged netns {pid}"
            );
        }
        script += "; exec sleep infinity";
        Ok(Self(
            Command::new("unshare")
                .args(["--net", "sh", "-ec", &script])
                .spawn()?,
        ))
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        // The process may have ended by itself.
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Returns the pid of a process in this network namespace.
fn process_in(namespace: &str) -> Result<String> {
    let mut processes = std::fs::read_dir("/proc")?.flatten();
    let member = processes.find(|process| {
        process
            .path()
            .join("ns/net")
            .read_link()
            .is_ok_and(|link| link.as_os_str() == namespace)
    });
    Ok(member
        .context("the container's process")?
        .file_name()
        .to_string_lossy()
        .into_owned())
}

fn throughput(cloud: &Cloud, rounds: usize) -> Result<Measurement> {
    const SERVERS: [&str; 2] = ["sender", "receiver"];
    ctl(cloud, "segment create lan")?;
    for name in SERVERS {
        ctl(
            cloud,
            &format!("launch network-lab --name {name} --segment lan"),
        )?;
    }
    let _bridge = Bridge::between(cloud, SERVERS)?;
    for (number, name) in (1..).zip(SERVERS) {
        let configure = format!(
            "ip link set bridged up; ip address replace 10.6.0.{number}/24 dev bridged; ip address replace 10.5.0.{number}/24 dev eth1"
        );
        eventually("the bridge is there", LIMIT, || {
            exec(cloud, name, &configure)
        })?;
    }
    exec(cloud, "receiver", "iperf3 --server --daemon")?;

    let gbit_per_second = |address: &str| {
        let report: serde_json::Value = serde_json::from_str(&exec(
            cloud,
            "sender",
            &format!("iperf3 --json --time 4 --client {address}"),
        )?)?;
        let bits = report["end"]["sum_received"]["bits_per_second"]
            .as_f64()
            .context("a rate")?;
        ensure!(bits > 0.0, "{report}");
        Ok(bits / 1e9)
    };
    let (mut segment, mut bridge) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        bridge.push(gbit_per_second("10.6.0.2")?);
        segment.push(gbit_per_second("10.5.0.2")?);
    }
    let measurement = Measurement::beside(
        "TCP over a segment on one host",
        "Gbit/s",
        &segment,
        "Linux bridge",
        &bridge,
    )?;
    Ok(measurement
        .aim(Aim::AtLeast(THROUGHPUT_RATIO_MIN))
        .note("iperf3 between the same two containers"))
}
