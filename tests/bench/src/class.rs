//! Measures the time from `class create` until every server runs, for 300 people against 30.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, eventually};

use crate::measurement::{Aim, Measurement};
use crate::simulated;

const HOSTS: u32 = 4;
const SMALL: usize = 30;
const LARGE: usize = 300;
const RATIO_MAX: f64 = 12.0;
const LIMIT: Duration = Duration::from_secs(900);

pub fn run(quick: bool) -> Result<Vec<Measurement>> {
    let mut small = Vec::new();
    let mut large = Vec::new();
    for _ in 0..if quick { 1 } else { 3 } {
        for (people, times) in [(SMALL, &mut small), (LARGE, &mut large)] {
            times.push(create_seconds(&simulated::up(HOSTS)?, people)?);
        }
    }
    let name = format!("class of {LARGE} from the roster to running servers");
    let measurement =
        Measurement::beside(&name, "s", &large, &format!("class of {SMALL}"), &small)?;
    let note = format!("three controllers, {HOSTS} simulated hosts, a new cluster for each class");
    Ok(vec![measurement.aim(Aim::AtMost(RATIO_MAX)).note(note)])
}

fn create_seconds(cloud: &Cloud, people: usize) -> Result<f64> {
    eventually("the cluster's version has child projects", LIMIT, || {
        cloud.ctl(&["child", "allow", "--children", &people.to_string()])
    })?;
    let roster: String = (0..people)
        .map(|number| format!("s{number}@example.edu\n"))
        .collect();
    std::fs::write(cloud.scratch().join("roster.csv"), roster)?;
    let line = "class create os --roster roster.csv --image micro --limit 5 --ends 30d";
    let mut create = cloud.command(&Vec::from_iter(line.split(' ')))?;
    let begun = Instant::now();
    nube_harness::run(create.current_dir(cloud.scratch()))?.ok()?;
    eventually("every server runs", LIMIT, || {
        let class = cloud.json(&["class", "show", "os"])?;
        let children = class["children"].as_array().context("the children")?;
        let running = children
            .iter()
            .filter(|child| child["instances"][0]["state"] == "INSTANCE_STATE_RUNNING")
            .count();
        ensure!(running == people, "{running} of {people} run");
        Ok(())
    })?;
    Ok(begun.elapsed().as_secs_f64())
}
