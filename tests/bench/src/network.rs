//! Measures the cost of overlay encryption: TCP throughput between guests on two hosts, alternately
//! encrypted and unencrypted. Runs with VMs and with containers, which isolate the network cost
//! when VMs are emulated. Under KVM, VMs also run one connection for each of their network queues.

mod ways;

use std::path::Path;

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually};
use serde_json::Value;

use crate::launch::LIMIT;
use crate::measurement::Measurement;
use ways::{Way, Ways};

const SIZE: Size = Size {
    controllers: 1,
    nodes: 2,
};
const PORT: &str = "7000";
/// The duration of one connection.
const SECONDS: &str = "4";
/// The vCPUs, and so the network queues, of a VM under KVM.
const QUEUES: usize = 4;

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let pairs = if quick { 3 } else { 9 };
    let cloud = Cloud::up(SIZE)?;
    let image = nube_harness::image("micro-container")?;
    cloud.ctl(&["image", "import", image.to_str().context("a UTF-8 path")?])?;
    let program = crate::guest::compile("flow", cloud.scratch())?;
    let has_kvm = cloud.json(&["node", "show", "node-1"])?["accelerator"] == "kvm";
    let vcpus = if has_kvm { QUEUES } else { 1 };
    let create = format!("type create m1.flows --vcpus {vcpus} --memory 512M --disk 1G --price 0");
    cloud.ctl(&create.split(' ').collect::<Vec<_>>())?;
    let machines = Guests::launch(&cloud, &["micro", "--type", "m1.flows"], &program)?;
    let containers = Guests::launch(&cloud, &["micro-container"], &program)?;
    let ways = Ways::between(&cloud)?;
    let mut rows = vec![
        machines.compare("machine to machine on another host", &ways, (pairs, 1))?,
        containers.compare("container to container on another host", &ways, (pairs, 1))?,
    ];
    if has_kvm {
        let name = format!("machine to machine, {QUEUES} connections");
        rows.push(machines.compare(&name, &ways, (pairs, QUEUES))?);
    }
    let machines = if has_kvm { "use KVM" } else { "are emulated" };
    let note = format!("encrypted by {}; the machines {machines}", ways.encrypts()?);
    Ok(rows.into_iter().map(|row| row.note(&note)).collect())
}

/// Two guests on different hosts. The first sends and the second receives.
struct Guests<'a> {
    cloud: &'a Cloud,
    records: [Value; 2],
}

impl<'a> Guests<'a> {
    fn launch(cloud: &'a Cloud, what: &[&str], program: &Path) -> anyhow::Result<Self> {
        let program = program.to_str().context("a UTF-8 path")?;
        let launch = |end: &str| {
            let name = format!("{}-{end}", what[0]);
            cloud.ctl(&[&["launch", "--name", &name], what].concat())?;
            cloud.ctl(&["scp", program, &format!("{name}:flow")])?;
            cloud.json(&["show", &name])
        };
        let records = [launch("from")?, launch("to")?];
        let guests = Self { cloud, records };
        let [from, to] = [0, 1].map(|end| &guests.records[end]["node_name"]);
        anyhow::ensure!(from != to, "both guests are on {from}");
        let take = format!("./flow take {PORT} </dev/null >said 2>&1 &");
        cloud.ssh(guests.text(1, "name")?, &[&take])?;
        eventually("one guest reaches the other", LIMIT, || guests.flow("0", 1))?;
        Ok(guests)
    }

    fn compare(
        &self,
        name: &str,
        ways: &Ways,
        (pairs, flows): (u32, usize),
    ) -> anyhow::Result<Measurement> {
        let mut encrypted = Vec::new();
        let mut clear = Vec::new();
        for pair in 0..pairs {
            // Alternate which path goes first.
            let order = match pair % 2 {
                0 => [Way::Encrypted, Way::Clear],
                _ => [Way::Clear, Way::Encrypted],
            };
            for way in order {
                let speeds = match way {
                    Way::Encrypted => &mut encrypted,
                    Way::Clear => &mut clear,
                };
                speeds.push(self.speed(ways, way, flows)?);
            }
        }
        Measurement::beside(name, "Mbit/s", &encrypted, "in clear", &clear)
    }

    /// The throughput of `flows` connections in Mbit/s. Checks that the traffic took the chosen path.
    fn speed(&self, ways: &Ways, way: Way, flows: usize) -> anyhow::Result<f64> {
        let other = match way {
            Way::Encrypted => Way::Clear,
            Way::Clear => Way::Encrypted,
        };
        ways.choose(way)?;
        let before = [ways.sent(way)?, ways.sent(other)?];
        let (bytes, seconds) = self.flow(SECONDS, flows)?;
        let [here, there] = [ways.sent(way)? - before[0], ways.sent(other)? - before[1]];
        anyhow::ensure!(
            here >= bytes && there < bytes / 100,
            "{bytes} bytes should have gone {way:?}: {here} did, and {there} went {other:?}"
        );
        Ok(bytes as f64 * 8.0 / 1e6 / seconds)
    }

    /// Sends for `seconds`. Returns the bytes received and the elapsed seconds.
    fn flow(&self, seconds: &str, flows: usize) -> anyhow::Result<(u64, f64)> {
        let to = self.text(1, "private_ip")?;
        let give = format!("./flow give {to} {PORT} {seconds} & ").repeat(flows) + "wait";
        let said = self.cloud.ssh(self.text(0, "name")?, &[&give])?;
        anyhow::ensure!(said.lines().count() == flows, "a connection failed: {said}");
        said.lines().try_fold((0, 0.0_f64), |(all, longest), line| {
            let (bytes, micros) = line.split_once(' ').with_context(|| said.clone())?;
            Ok((
                all + bytes.parse::<u64>()?,
                longest.max(micros.parse::<f64>()? / 1e6),
            ))
        })
    }

    fn text(&self, end: usize, key: &str) -> anyhow::Result<&str> {
        let text = self.records[end][key].as_str();
        text.with_context(|| format!("{key}: {}", self.records[end]))
    }
}
