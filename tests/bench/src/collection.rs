//! Measures `class collect` against one `cloudctl cp` after the other, for 1 MiB in each of 30
//! containers.

use std::time::Instant;

use anyhow::{Result, ensure};
use nube_harness::{Cloud, PATIENCE, Size, eventually};

use crate::measurement::{Aim, Measurement};

const STUDENTS: usize = 30;
const FILE_BYTES: u64 = 1 << 20;
const RATIO_MAX: f64 = 2.0;

pub fn run(quick: bool) -> Result<Vec<Measurement>> {
    let cloud = &class()?;
    let mut collecting = Vec::new();
    let mut copying = Vec::new();
    for round in 0..if quick { 1 } else { 3 } {
        write_work(cloud)?;
        copying.push(copy_seconds(cloud, round)?);
        collecting.push(collect_seconds(cloud, round)?);
    }
    let name = format!("collecting 1 MiB from each of {STUDENTS} containers");
    let measurement =
        Measurement::beside(&name, "s", &collecting, "one cp after the other", &copying)?;
    let note = "one controller, one host, new random files in each round";
    Ok(vec![
        measurement
            .aim(Aim::AtMost(RATIO_MAX))
            .note(note.to_owned()),
    ])
}

fn ctl(cloud: &Cloud, line: &str) -> Result<String> {
    let mut command = cloud.command(&Vec::from_iter(line.split(' ')))?;
    nube_harness::run(command.current_dir(cloud.scratch()))?.ok()
}

fn projects() -> impl Iterator<Item = String> {
    (0..STUDENTS).map(|number| format!("default.os-s{number}"))
}

fn class() -> Result<Cloud> {
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.start_with(&[
        "--memory-mib-per-node=8192",
        "--vcpus-per-node=40",
        "--disk-mib-per-node=49152",
    ])?;
    cloud.import("micro-container")?;
    eventually("the cluster's version has child projects", PATIENCE, || {
        ctl(&cloud, &format!("child allow --children {STUDENTS}"))
    })?;
    let roster = String::from_iter((0..STUDENTS).map(|number| format!("s{number}@example.edu\n")));
    std::fs::write(cloud.scratch().join("roster.csv"), roster)?;
    ctl(
        &cloud,
        "class create os --roster roster.csv --image micro-container --limit 5 --ends 30d",
    )?;
    Ok(cloud)
}

fn write_work(cloud: &Cloud) -> Result<()> {
    for project in projects() {
        let write = format!(
            "--project {project} exec server -- dd if=/dev/urandom of=/work bs={FILE_BYTES} count=1"
        );
        eventually("the server runs", PATIENCE, || ctl(cloud, &write))?;
    }
    Ok(())
}

fn copy_seconds(cloud: &Cloud, round: usize) -> Result<f64> {
    let begun = Instant::now();
    for project in projects() {
        ctl(
            cloud,
            &format!("--project {project} cp server:/work {project}-{round}"),
        )?;
    }
    Ok(begun.elapsed().as_secs_f64())
}

fn collect_seconds(cloud: &Cloud, round: usize) -> Result<f64> {
    let begun = Instant::now();
    ctl(
        cloud,
        &format!("class collect os /work --name round-{round} --to {round}.zip"),
    )?;
    let seconds = begun.elapsed().as_secs_f64();
    let archive_bytes = cloud
        .scratch()
        .join(format!("{round}.zip"))
        .metadata()?
        .len();
    ensure!(
        archive_bytes > STUDENTS as u64 * FILE_BYTES,
        "the archive has {archive_bytes} bytes"
    );
    Ok(seconds)
}
