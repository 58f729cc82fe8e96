//! Measures container overhead against plain `crun` with the same image and OCI configuration: the
//! time from `cloudctl launch` to the SSH banner, and the start time and memory of a hundred
//! containers on one host.
//!
//! The baseline has no user namespace, disk, network port or shim of its own: `crun` exits once the
//! container runs.

mod hand;

use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::{Cloud, Scratch, Size, shim_of};

use crate::measurement::{Aim, Measurement};
use hand::Hand;

/// The number of containers that run on one host at the same time.
const CROWD: u32 = 100;
const IMAGE: &str = "micro-container";
/// Space for a hundred disks. Nube does not overcommit disk space, and few hosts have this much.
const SCRATCH: &str = "300G";
/// The kernel tears down a container in the background, which must not slow the next start.
const REST: Duration = Duration::from_millis(300);

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let pairs = if quick { 5 } else { 11 };
    let scratch = Scratch::make(SCRATCH)?;
    let cloud = host_for_a_crowd(&scratch)?;
    launch(&cloud, "warm", 1)?;
    let record = cloud.json(&["show", "warm"])?;
    let shim = shim_of(record["id"].as_str().context("an id")?)?;
    let hand = Hand::like(shim.pid, &cloud.scratch().join("hand"))?;
    let beside = in_turns(&cloud, &hand, pairs, "container to SSH banner")?;
    delete(&cloud, &["warm".to_owned()])?;
    let alone = in_turns(&cloud, &hand, pairs, "the same, first of its network")?;
    let mut measurements = vec![
        beside
            .aim(Aim::AtMost(1.10))
            .note("on both sides the network is there already"),
        alone.note("the host makes the network too; by hand it is there already"),
    ];
    measurements.extend(crowds(&cloud, &hand)?);
    Ok(measurements)
}

/// Starts one container at a time, alternating between Nube and the baseline.
fn in_turns(cloud: &Cloud, hand: &Hand, pairs: u32, title: &str) -> anyhow::Result<Measurement> {
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for pair in 1..=pairs {
        let name = format!("bench-{pair}");
        // The second start benefits from the page cache, so alternate the order.
        for is_ours in [pair % 2 == 1, pair % 2 == 0] {
            std::thread::sleep(REST);
            if is_ours {
                ours.push(launch(cloud, &name, 1)?);
                delete(cloud, std::slice::from_ref(&name))?;
            } else {
                theirs.push(hand.answer(&name)?);
            }
        }
    }
    Measurement::beside(title, "s", &ours, "crun", &theirs)
}

/// Runs the two batches in sequence, because both would not fit at once.
fn crowds(cloud: &Cloud, hand: &Hand) -> anyhow::Result<[Measurement; 2]> {
    let each = |before: f64| anyhow::Ok((before - available_mib()?) / f64::from(CROWD));
    let before = available_mib()?;
    let hand_s = hand.crowd(CROWD)?;
    let hand_mib = each(before)?;
    hand.end_all()?;
    let before = available_mib()?;
    let ours_s = launch(cloud, "crowd", CROWD)?;
    let ours_mib = each(before)?;
    let names: Vec<String> = (1..=CROWD).map(|n| format!("crowd-{n}")).collect();
    delete(cloud, &names)?;
    let name = |what: &str| format!("{CROWD} containers on one host: {what}");
    let time = Measurement::beside(&name("all answer"), "s", &[ours_s], "crun", &[hand_s])?;
    let memory = Measurement::beside(&name("each"), "MiB", &[ours_mib], "crun", &[hand_mib])?;
    Ok([
        time.note("by hand one after the other, until each says that SSH is ready"),
        memory.note("what the host has less afterwards, with all that the kernel keeps"),
    ])
}

fn host_for_a_crowd(scratch: &Scratch) -> anyhow::Result<Cloud> {
    let size = Size {
        controllers: 1,
        nodes: 1,
    };
    let cloud = Cloud::empty_in(scratch.path(), size)?;
    // Each container needs 128 MiB, a quarter of a core, and a little over 1 GiB of disk.
    cloud.start_with(&[
        &format!("--memory-mib-per-node={}", CROWD * 128 + 1024),
        &format!("--vcpus-per-node={}", CROWD / 4 + 1),
        &format!("--disk-mib-per-node={}", CROWD * 2048),
    ])?;
    let image = nube_harness::image(IMAGE)?;
    cloud.ctl(&["image", "import", image.to_str().context("a UTF-8 path")?])?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    Ok(cloud)
}

/// Seconds until SSH is ready in all containers.
fn launch(cloud: &Cloud, name: &str, count: u32) -> anyhow::Result<f64> {
    let begun = Instant::now();
    cloud.ctl(&[
        "launch",
        IMAGE,
        "--name",
        name,
        "--count",
        &count.to_string(),
    ])?;
    Ok(begun.elapsed().as_secs_f64())
}

fn delete(cloud: &Cloud, names: &[String]) -> anyhow::Result<()> {
    let names = names.iter().map(String::as_str);
    let words: Vec<_> = ["delete", "--wait"].into_iter().chain(names).collect();
    cloud.ctl(&words).map(drop)
}

fn available_mib() -> anyhow::Result<f64> {
    let text = std::fs::read_to_string("/proc/meminfo")?;
    let line = text.lines().find(|line| line.starts_with("MemAvailable:"));
    let number = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(number.context("MemAvailable")?.parse::<f64>()? / 1024.0)
}
