//! Measures what a new port on another host costs a real agent, with 10,000 and with 100 such ports.
//! Each size has its own cluster, with one real host that runs a container, and [`light`] hosts.
//!
//! A port is reachable when its route is in the network's namespace, because the agent writes the
//! routes after the rules.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually, run as finish};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::cpu;
use crate::endpoints::Endpoints;
use crate::launch::LIMIT;
use crate::light::{self, Hosts, ZONE};
use crate::measurement::{Aim, Measurement};
use crate::tenant::{Tenant, launch_of};

const HOSTS: u32 = 32;
const FEW: u32 = 100;
const PAUSE: Duration = Duration::from_millis(100);
const PER_ROUND: u32 = 5;

struct Site {
    _hosts: Hosts,
    cloud: Cloud,
    tenant: Tenant,
    namespace: String,
    reachable_ms: Vec<f64>,
    cpu_ms: Vec<f64>,
}

pub async fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let (many, rounds) = if quick { (3_000, 3) } else { (10_000, 9) };
    light::raise_file_limit()?;
    let mut small = Site::up(FEW).await?;
    let mut large = Site::up(many).await?;
    for _ in 0..rounds {
        small.round().await?;
        large.round().await?;
    }
    let row = |name: &str, of: fn(&Site) -> &Vec<f64>| {
        let name = format!("{name}, {many} remote ports");
        Measurement::beside(&name, "ms", of(&large), &format!("{FEW} ports"), of(&small))
    };
    Ok(vec![
        row("launch until its port is reachable", |samples| {
            &samples.reachable_ms
        })?
        .aim(Aim::AtMost(1.5)),
        row("the agent's CPU per port", |samples| &samples.cpu_ms)?,
    ])
}

impl Site {
    async fn up(ports: u32) -> anyhow::Result<Self> {
        let cloud = Cloud::up(Size {
            controllers: 1,
            nodes: 1,
        })?;
        cloud.import("micro-container")?;
        let others = network_namespaces()?;
        cloud.ctl(&["launch", "micro-container", "--name", "here"])?;
        let namespace = (&network_namespaces()? - &others).pop_first();
        let namespace = namespace.context("the host has no network")?;
        let endpoints = Endpoints::read(&cloud)?;
        let hosts = Hosts::start(&cloud, &endpoints, HOSTS)?;
        let tenant = Tenant::default_on(endpoints.connect(&endpoints.all()[0]).await?);
        tenant.fill(ports, "", ZONE).await?;
        eventually("the agent has all routes", LIMIT, || {
            let routes =
                finish(std::process::Command::new("ip").args(["-n", &namespace, "route"]))?.ok()?;
            anyhow::ensure!(routes.lines().count() > ports as usize, "too few");
            Ok(())
        })?;
        Ok(Self {
            _hosts: hosts,
            cloud,
            tenant,
            namespace,
            reachable_ms: Vec::new(),
            cpu_ms: Vec::new(),
        })
    }

    async fn round(&mut self) -> anyhow::Result<()> {
        let mut monitor = Command::new("ip");
        monitor.args(["-n", &self.namespace, "monitor", "route"]);
        let mut monitor = monitor.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut routes = BufReader::new(monitor.stdout.take().context("no output")?).lines();
        tokio::time::sleep(3 * PAUSE).await;
        let used_ms = || cpu::used_ms(&self.cloud, &["node-1".to_owned()]);
        let before = used_ms()?;
        for _ in 0..PER_ROUND {
            let begun = Instant::now();
            let launched = self.tenant.launch(launch_of(1, "", ZONE)).await?;
            let route = format!(
                "{} via ",
                launched.first().context("no instance")?.private_ip
            );
            loop {
                let line = tokio::time::timeout(LIMIT, routes.next_line()).await??;
                if line.context("`ip monitor` has ended")?.starts_with(&route) {
                    break;
                }
            }
            self.reachable_ms.push(begun.elapsed().as_secs_f64() * 1e3);
            tokio::time::sleep(PAUSE).await;
        }
        self.cpu_ms
            .push((used_ms()? - before) / f64::from(PER_ROUND));
        Ok(())
    }
}

/// Returns the namespaces of tenants' networks, for all agents on this machine.
fn network_namespaces() -> anyhow::Result<BTreeSet<String>> {
    let entries = std::fs::read_dir("/run/netns")?.flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    Ok(names
        .filter(|name| name.starts_with("nb") && !name.ends_with("-hosts"))
        .collect())
}
