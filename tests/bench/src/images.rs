//! Image benchmarks: an import against a copy and checksum, a clone against `qemu-img create`, and
//! twenty concurrent resumes against full boots.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually, run as finish};

use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement};

const CROWD: u32 = 20;

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let rounds = if quick { 3 } else { 9 };
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    let memory = (CROWD * 256).to_string();
    let sizes = ["--memory-mib-per-node", &memory, "--vcpus-per-node", "8"];
    cloud.start_with(&sizes)?;
    let cloud = cloud.without_prepared_snapshots()?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    let import = imports(&cloud, rounds)?;
    let micro = nube_harness::micro_image()?;
    cloud.ctl(&["image", "import", micro.to_str().context("a UTF-8 path")?])?;
    cloud.launch("web")?;
    let clone = clones(&cloud, rounds)?;
    Ok(vec![import, clone, crowds(&cloud, rounds.min(3))?])
}

fn seconds(work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let begun = Instant::now();
    work()?;
    Ok(begun.elapsed().as_secs_f64())
}

fn imports(cloud: &Cloud, rounds: u32) -> anyhow::Result<Measurement> {
    let image = nube_harness::image("debian-12")?;
    let files = ["disk.qcow2", "vmlinuz", "initrd.img", "container/root.tar"];
    let files = files.map(|file| image.join(file));
    let copy = cloud.scratch().join("copy");
    std::fs::create_dir(&copy)?;
    let copies: Vec<PathBuf> = files
        .iter()
        .filter_map(|file| Some(copy.join(file.file_name()?)))
        .collect();
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..rounds {
        ours.push(seconds(|| {
            let path = image.to_str().context("a UTF-8 path")?;
            cloud.ctl(&["image", "import", path]).map(drop)
        })?);
        cloud.ctl(&["image", "delete", "debian-12", "--all-versions"])?;
        theirs.push(seconds(|| {
            finish(Command::new("cp").args(&files).arg(&copy))?.ok()?;
            finish(Command::new("sync").args(&copies))?.ok()?;
            finish(Command::new("sha256sum").args(&copies))?
                .ok()
                .map(drop)
        })?);
    }
    let name = "import of debian-12";
    let measurement = Measurement::beside(name, "s", &ours, "cp, sync, sha256sum", &theirs)?;
    Ok(measurement.note(
        "ours reads the files for their digests, sends them, and has them checked and synced",
    ))
}

/// Times a clone until its disk is stored and it has a host.
fn clones(cloud: &Cloud, rounds: u32) -> anyhow::Result<Measurement> {
    let base = nube_harness::micro_image()?.join("disk.qcow2");
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for round in 0..rounds {
        let name = format!("clone-{round}");
        ours.push(seconds(|| {
            cloud
                .ctl(&["clone", "web", &name, "--wait", "none"])
                .map(drop)
        })?);
        cloud.ctl(&["delete", &name, "--wait"])?;
        let disk = cloud.scratch().join(&name);
        theirs.push(seconds(|| create(&base, &disk))?);
    }
    let name = "clone of a running micro, placed";
    let measurement = Measurement::beside(name, "s", &ours, "qemu-img create", &theirs)?;
    Ok(measurement
        .note("by hand an empty disk on the image; ours copies what the guest has written"))
}

fn create(base: &Path, disk: &Path) -> anyhow::Result<()> {
    let mut create = Command::new("qemu-img");
    create.args(["create", "-q", "-f", "qcow2", "-F", "qcow2", "-b"]);
    finish(create.arg(base).arg(disk))?.ok().map(drop)
}

/// Times concurrent launches until SSH is ready in all of them.
fn crowds(cloud: &Cloud, rounds: u32) -> anyhow::Result<Measurement> {
    let launch = |name: &str, more: &[&str]| {
        let count = CROWD.to_string();
        let launch = ["launch", "micro", "--name", name, "--count", &count];
        let time = seconds(|| cloud.ctl(&[&launch[..], more].concat()).map(drop))?;
        let names: Vec<String> = (1..=CROWD).map(|n| format!("{name}-{n}")).collect();
        let names = names.iter().map(String::as_str);
        let delete = ["delete", "--wait"].into_iter().chain(names);
        cloud.ctl(&delete.collect::<Vec<_>>())?;
        anyhow::Ok(time)
    };
    eventually("the host has a boot snapshot", LIMIT, || {
        cloud.launch("probe")?;
        let stage = cloud.json(&["show", "probe"])?["stage"].clone();
        cloud.ctl(&["delete", "probe", "--wait"])?;
        anyhow::ensure!(stage == "INSTANCE_STAGE_CONTINUED", "{stage}");
        Ok(())
    })?;
    let mut instant = Vec::new();
    let mut cold = Vec::new();
    for round in 0..rounds {
        instant.push(launch(&format!("instant-{round}"), &[])?);
        cold.push(launch(&format!("cold-{round}"), &["--cold"])?);
    }
    let name = format!("{CROWD} launches of micro at once, instant");
    let measurement = Measurement::beside(&name, "s", &instant, "--cold", &cold)?;
    Ok(measurement.aim(Aim::AtMost(1.0)))
}
