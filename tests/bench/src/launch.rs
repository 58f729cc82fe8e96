//! Measures the time from `cloudctl launch` to the SSH banner, in total and by stage, alternating
//! with plain QEMU on the same command line.
//!
//! The baseline uses user-mode networking instead of a tap device, and has no cgroup, network
//! namespace or dedicated uid.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::{Cloud, Size};

use crate::bare_qemu::Recipe;
use crate::measurement::{Aim, Measurement};

/// Only stops a hung run.
pub const LIMIT: Duration = Duration::from_secs(120);
/// The stages as `cloudctl` prints them, each with the work that precedes it.
const STAGES: [(&str, &str); 6] = [
    ("placed", "stage: client, TLS, placement, commit"),
    ("image", "stage: desired state to the host, image found"),
    ("prepare", "stage: disk, seed, port"),
    ("boot", "stage: machine process"),
    ("running", "stage: running, committed and told"),
    ("ssh", "stage: guest boots to its banner"),
];

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let pairs = if quick { 5 } else { 11 };
    let cloud = Cloud::up(Size::default())?;
    let recipe = warm_up(&cloud)?;
    let mut times = Times::default();
    for pair in 1..=pairs {
        let name = format!("bench-{pair}");
        let dir = cloud.scratch().join(format!("hand-{pair}"));
        if pair % 2 == 1 {
            times.cloud(&cloud, &name)?;
            times.hand.push(recipe.run(&dir)?);
        } else {
            times.hand.push(recipe.run(&dir)?);
            times.cloud(&cloud, &name)?;
        }
        times.client_ms.push(client_start(&cloud)?);
    }
    times.measurements()
}

/// Samples, with one entry per pair of runs.
#[derive(Default)]
struct Times {
    banner: Vec<f64>,
    hand: Vec<f64>,
    client_ms: Vec<f64>,
    /// Time to the first stage that the host reports.
    control_ms: Vec<f64>,
    /// A skipped stage has no sample.
    stages_ms: [Vec<f64>; STAGES.len()],
}

impl Times {
    fn cloud(&mut self, cloud: &Cloud, name: &str) -> anyhow::Result<()> {
        let told = through_cloud(cloud, name)?;
        let mut before = 0.0;
        for (word, at) in &told {
            let stage = STAGES.iter().position(|(stage, _)| stage == word);
            if let Some(stage) = stage {
                self.stages_ms[stage].push((at - before) * 1e3);
                before = *at;
            }
        }
        let hosts = |(word, _): &&(String, f64)| word != "placed";
        let first = told.iter().find(hosts).context("no stage was reported")?;
        self.control_ms.push(first.1 * 1e3);
        let last = told.iter().rfind(|(word, _)| word == "ssh");
        self.banner
            .push(last.context("the SSH stage was not reported")?.1);
        Ok(())
    }

    fn measurements(&self) -> anyhow::Result<Vec<Measurement>> {
        let mut measurements = vec![
            Measurement::beside(
                "launch to SSH banner",
                "s",
                &self.banner,
                "by hand",
                &self.hand,
            )?
            .aim(Aim::AtMost(1.10)),
            Measurement::alone("control plane's part", "ms", &self.control_ms)?
                .aim(Aim::AtMost(40.0))
                .note("exec of cloudctl to the host's first report"),
            Measurement::alone("stage: start of cloudctl alone", "ms", &self.client_ms)?
                .note("`cloudctl --version`; part of the next line"),
        ];
        for ((_, name), times) in STAGES.iter().zip(&self.stages_ms) {
            if !times.is_empty() {
                measurements.push(Measurement::alone(name, "ms", times)?);
            }
        }
        Ok(measurements)
    }
}

fn client_start(cloud: &Cloud) -> anyhow::Result<f64> {
    let begun = Instant::now();
    cloud.ctl(&["--version"])?;
    Ok(begun.elapsed().as_secs_f64() * 1e3)
}

/// A full boot, as the baseline has.
fn launch(name: &str) -> [&str; 5] {
    ["launch", "micro", "--cold", "--name", name]
}

/// Launches a VM on each host so that no timed launch downloads the image, and records one QEMU
/// command line.
fn warm_up(cloud: &Cloud) -> anyhow::Result<Recipe> {
    for name in ["warm-1", "warm-2"] {
        cloud.ctl(&launch(name))?;
    }
    let recipe = Recipe::of(&cloud.json(&["show", "warm-1"])?)?;
    delete(cloud, "warm-1")?;
    delete(cloud, "warm-2")?;
    Ok(recipe)
}

/// Launches a VM and returns each stage that `cloudctl` printed, with its time in seconds.
fn through_cloud(cloud: &Cloud, name: &str) -> anyhow::Result<Vec<(String, f64)>> {
    let mut command = cloud.command(&launch(name))?;
    let begun = Instant::now();
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut stages = Vec::new();
    let mut told = String::new();
    for line in BufReader::new(child.stderr.take().context("stderr")?).lines() {
        let line = line?;
        let stage = line.split(": ").nth(1).unwrap_or_default();
        let word = stage.split(' ').next().unwrap_or_default();
        stages.push((word.to_owned(), begun.elapsed().as_secs_f64()));
        told = told + &line + "\n";
    }
    let status = child.wait()?;
    anyhow::ensure!(status.success(), "launch: {status}\n{told}");
    delete(cloud, name)?;
    Ok(stages)
}

fn delete(cloud: &Cloud, name: &str) -> anyhow::Result<()> {
    let record = cloud.json(&["show", name])?;
    cloud.ctl(&["delete", name])?;
    cloud.wait_state(
        record["id"].as_str().context("an id")?,
        "INSTANCE_STATE_DELETED",
    )?;
    Ok(())
}
