//! Measures what a VM's backup costs after a small change, a restore, and whether a large backup
//! disturbs Raft. The data is random, and is written to the volume's file while the VM is off.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::Context;
use nube_harness::lab::{self, Lab, Plan};
use nube_harness::storage::{as_root, device, text};
use nube_harness::{guest_of, micro_image, run as finish};

use crate::measurement::{Aim, Measurement};

const PLAN: Plan = Plan {
    controllers: 3,
    hosts: 1,
    simulated: 0,
    controller_settings: "",
};
const MIB_BYTES: u64 = 1 << 20;

/// The results for one size of disk.
struct Rounds {
    first_s: f64,
    elections: f64,
    next_s: Vec<f64>,
    next_read_mib: Vec<f64>,
}

fn ctl(lab: &Lab, line: &str) -> anyhow::Result<String> {
    lab.ctl(&Vec::from_iter(line.split(' ')))
}

fn seconds(work: impl FnOnce() -> anyhow::Result<String>) -> anyhow::Result<f64> {
    let begun = Instant::now();
    work().map(|_| begun.elapsed().as_secs_f64())
}

fn term(lab: &Lab) -> anyhow::Result<f64> {
    Ok(text(&lab.json(&["cluster", "status"])?, "term")?.parse()?)
}

/// Returns what the controllers, the agent and QEMU have read so far, also from caches.
fn read_mib(lab: &mut Lab, qemu: u32) -> anyhow::Result<f64> {
    let mut pids = vec![qemu];
    for member in [lab.controllers(), lab.hosts()].concat() {
        pids.push(lab.daemon(&member)?.pid().context("a running member")?);
    }
    let mut bytes = 0.0;
    for pid in pids {
        let counters = fs::read_to_string(format!("/proc/{pid}/io"))?;
        let read = counters
            .lines()
            .find_map(|line| line.strip_prefix("rchar: "));
        bytes += read.context("rchar")?.parse::<f64>()?;
    }
    Ok(bytes / MIB_BYTES as f64)
}

/// Launches a VM with a volume of the same name that has this much data. Returns the volume's file.
fn launch(lab: &Lab, name: &str, data_mib: u64) -> anyhow::Result<PathBuf> {
    ctl(lab, &format!("volume create {name} --size {data_mib}MiB"))?;
    ctl(lab, &format!("launch micro --name {name} --volume {name}"))?;
    ctl(lab, &format!("stop {name} --wait"))?;
    let id = text(&lab.json(&["volume", "show", name])?, "id")?;
    let (_, digits) = id.split_once('-').context("an id")?;
    let path = lab
        .dir(&lab.hosts()[0])
        .join(format!("data/volumes/{digits}.raw"));
    let mut file = File::options().write(true).open(&path)?;
    io::copy(
        &mut File::open("/dev/urandom")?.take(data_mib * MIB_BYTES),
        &mut file,
    )?;
    file.sync_all()?;
    ctl(lab, &format!("start {name} --wait"))?;
    Ok(path)
}

fn back_up(lab: &mut Lab, name: &str, rounds: u64) -> anyhow::Result<Rounds> {
    let disk = device(lab, name, name)?;
    let qemu = guest_of(&text(&lab.json(&["show", name])?, "id")?)?.pid;
    let create = format!("backup create --volume {name}");
    let term_before = term(lab)?;
    let first_s = seconds(|| ctl(lab, &create))?;
    let mut result = Rounds {
        first_s,
        elections: term(lab)? - term_before,
        next_s: Vec::new(),
        next_read_mib: Vec::new(),
    };
    // The last controller may still be receiving the first backup.
    let first = text(
        &lab.json(&["backup", "list", "--volume", name])?["backups"][0],
        "id",
    )?;
    ctl(lab, &format!("backup verify {first}"))?;
    for round in 0..rounds {
        as_root(
            lab,
            name,
            &format!("dd if=/dev/urandom of={disk} bs=1M count=1 seek={round} conv=notrunc,fsync"),
        )?;
        let before_mib = read_mib(lab, qemu)?;
        result.next_s.push(seconds(|| ctl(lab, &create))?);
        result.next_read_mib.push(read_mib(lab, qemu)? - before_mib);
    }
    Ok(result)
}

/// Compares `cloudctl restore` of a stopped VM with `zstd -d` of its volume's data.
fn restore(lab: &Lab, name: &str, volume: &Path, rounds: u64) -> anyhow::Result<Measurement> {
    ctl(lab, &format!("stop {name} --wait"))?;
    ctl(lab, &format!("backup create {name} --all-disks"))?;
    // The last controller may still be receiving the backup.
    for backup in lab.json(&["backup", "list"])?["backups"]
        .as_array()
        .into_iter()
        .flatten()
    {
        ctl(lab, &format!("backup verify {}", text(backup, "id")?))?;
    }
    let packed = lab.scratch().join("data.zst");
    let unpacked = lab.scratch().join("data");
    finish(
        Command::new("zstd")
            .arg("-1")
            .arg(volume)
            .arg("-o")
            .arg(&packed),
    )?
    .ok()?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..rounds {
        ours.push(seconds(|| ctl(lab, &format!("restore {name} --yes")))?);
        theirs.push(seconds(|| {
            finish(
                Command::new("zstd")
                    .arg("-d")
                    .arg(&packed)
                    .arg("-o")
                    .arg(&unpacked),
            )?
            .ok()
        })?);
        fs::remove_file(&unpacked)?;
    }
    let measurement = Measurement::beside("restore of 1 GiB", "s", &ours, "zstd -d", &theirs)?;
    Ok(measurement
        .aim(Aim::AtMost(3.0))
        .note("Only Nube checks the stored files first, and syncs the result."))
}

fn prepare(lab: &Lab) -> anyhow::Result<()> {
    let image = micro_image()?;
    lab.ctl(&["image", "import", image.to_str().context("a UTF-8 path")?])?;
    ctl(lab, "ssh-key generate me")?;
    ctl(
        lab,
        &format!("node overcommit {} --disk 1000", lab.hosts()[0]),
    )
    .map(drop)
}

pub fn run_restore(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let rounds = if quick { 3 } else { 7 };
    let mut measurements = Vec::new();
    lab::within(PLAN, |lab| {
        prepare(lab)?;
        let volume = launch(lab, "small", 1 << 10)?;
        measurements.push(restore(lab, "small", &volume, rounds)?);
        Ok(())
    })?;
    Ok(measurements)
}

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let rounds = if quick { 3 } else { 7 };
    let mut measurements = Vec::new();
    lab::within(PLAN, |lab| {
        prepare(lab)?;
        launch(lab, "small", 1 << 10)?;
        let small = back_up(lab, "small", rounds)?;
        measurements.extend([
            Measurement::alone(
                "read for a backup of 1 MiB in 1 GiB",
                "MiB",
                &small.next_read_mib,
            )?
            .aim(Aim::AtMost(32.0)),
            Measurement::against(
                "backup of 1 MiB in 1 GiB",
                "s",
                &small.next_s,
                "the first backup",
                &[small.first_s],
            )?
            .aim(Aim::AtMost(0.1)),
        ]);
        launch(lab, "large", 10 << 10)?;
        let large = back_up(lab, "large", rounds)?;
        measurements.extend([
            Measurement::against(
                "backup of 1 MiB in 10 GiB",
                "s",
                &large.next_s,
                "in 1 GiB",
                &small.next_s,
            )?
            .aim(Aim::AtMost(2.0)),
            Measurement::alone(
                "elections during a backup of 10 GiB",
                "",
                &[large.elections],
            )?
            .aim(Aim::AtMost(0.0)),
        ]);
        Ok(())
    })?;
    Ok(measurements)
}
