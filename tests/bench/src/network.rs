//! Measures the cost of overlay encryption: TCP throughput between guests on two hosts, alternately
//! encrypted and unencrypted. Runs with VMs and with containers, which isolate the network cost
//! when VMs are emulated.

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

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let pairs = if quick { 3 } else { 9 };
    let cloud = Cloud::up(SIZE)?;
    let image = nube_harness::image("micro-container")?;
    cloud.ctl(&["image", "import", image.to_str().context("a UTF-8 path")?])?;
    let program = crate::guest::compile("flow", cloud.scratch())?;
    let machines = Guests::launch(&cloud, "micro", &program)?;
    let containers = Guests::launch(&cloud, "micro-container", &program)?;
    let ways = Ways::between(&cloud)?;
    let by = ways.encrypts()?;
    let emulated = match machines.are_emulated()? {
        true => "; the machines are emulated, so containers show the network alone",
        false => "",
    };
    Ok(vec![
        machines
            .compare("machine to machine on another host", &ways, pairs)?
            .note(format!("encrypted by {by}{emulated}")),
        containers
            .compare("container to container on another host", &ways, pairs)?
            .note(format!("encrypted by {by}")),
    ])
}

/// Two guests on different hosts. The first sends and the second receives.
struct Guests<'a> {
    cloud: &'a Cloud,
    records: [Value; 2],
}

impl<'a> Guests<'a> {
    fn launch(cloud: &'a Cloud, image: &str, program: &Path) -> anyhow::Result<Self> {
        let program = program.to_str().context("a UTF-8 path")?;
        let launch = |end: &str| {
            let name = format!("{image}-{end}");
            cloud.ctl(&["launch", image, "--name", &name])?;
            cloud.ctl(&["scp", program, &format!("{name}:flow")])?;
            cloud.json(&["show", &name])
        };
        let records = [launch("from")?, launch("to")?];
        let guests = Self { cloud, records };
        let [from, to] = [0, 1].map(|end| &guests.records[end]["node_name"]);
        anyhow::ensure!(from != to, "both guests are on {from}");
        let take = format!("./flow take {PORT} </dev/null >said 2>&1 &");
        cloud.ssh(guests.text(1, "name")?, &[&take])?;
        eventually("one guest reaches the other", LIMIT, || guests.flow("0"))?;
        Ok(guests)
    }

    fn are_emulated(&self) -> anyhow::Result<bool> {
        let host = self.text(0, "node_name")?;
        let node = self.cloud.json(&["node", "show", host])?;
        Ok(node["accelerator"] == "tcg")
    }

    fn compare(&self, name: &str, ways: &Ways, pairs: u32) -> anyhow::Result<Measurement> {
        let (mut encrypted, mut clear) = (Vec::new(), Vec::new());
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
                speeds.push(self.speed(ways, way)?);
            }
        }
        Measurement::beside(name, "Mbit/s", &encrypted, "in clear", &clear)
    }

    /// The throughput of one connection in Mbit/s. Checks that the traffic took the chosen path.
    fn speed(&self, ways: &Ways, way: Way) -> anyhow::Result<f64> {
        let other = match way {
            Way::Encrypted => Way::Clear,
            Way::Clear => Way::Encrypted,
        };
        ways.choose(way)?;
        let before = [ways.sent(way)?, ways.sent(other)?];
        let (bytes, seconds) = self.flow(SECONDS)?;
        let [here, there] = [ways.sent(way)? - before[0], ways.sent(other)? - before[1]];
        anyhow::ensure!(
            here >= bytes && there < bytes / 100,
            "{bytes} bytes should have gone {way:?}: {here} did, and {there} went {other:?}"
        );
        Ok(bytes as f64 * 8.0 / 1e6 / seconds)
    }

    /// Sends for `seconds`. Returns the bytes received and the elapsed seconds.
    fn flow(&self, seconds: &str) -> anyhow::Result<(u64, f64)> {
        let to = self.text(1, "private_ip")?;
        let give = ["./flow", "give", to, PORT, seconds];
        let said = self.cloud.ssh(self.text(0, "name")?, &give)?;
        let (bytes, micros) = said.split_once(' ').with_context(|| said.clone())?;
        Ok((bytes.parse()?, micros.parse::<f64>()? / 1e6))
    }

    fn text(&self, end: usize, key: &str) -> anyhow::Result<&str> {
        let text = self.records[end][key].as_str();
        text.with_context(|| format!("{key}: {}", self.records[end]))
    }
}
