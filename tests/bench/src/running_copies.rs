//! Measures snapshots with memory: ten running labs against launches from a boot snapshot, and a
//! running copy of Debian against a boot.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nube_e2e::lab::Server;
use nube_e2e::{boot_snapshot, ctl, running_lab};
use nube_harness::storage::text;
use nube_harness::{Cloud, Size, eventually, guest_of};

use crate::measurement::{Aim, Measurement};

const LABS: usize = 10;
const SERVERS: [&str; 3] = ["client", "echo", "third"];
const LIMIT: Duration = Duration::from_secs(900);
/// After this time, a copy has finished the work that its change of identity caused.
const IDLE_AFTER: Duration = Duration::from_secs(60);

pub fn run(quick: bool) -> Result<Vec<Measurement>> {
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.start_with(&[
        "--memory-mib-per-node=16384",
        "--disk-mib-per-node=204800",
        "--vcpus-per-node=64",
    ])?;
    ctl(&cloud, "ssh-key generate me")?;
    cloud.import("micro")?;
    eventually("the cluster's version has labs", LIMIT, || {
        ctl(&cloud, "lab allow")
    })?;
    let rounds = if quick { 1 } else { 3 };
    let mut measurements = labs(&cloud, rounds)?;
    let cloud = cloud.without_prepared_snapshots()?;
    cloud.import("debian-12")?;
    measurements.extend(debian(&cloud, rounds)?);
    Ok(measurements)
}

fn seconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let begun = Instant::now();
    work()?;
    Ok(begun.elapsed().as_secs_f64())
}

/// Runs the work for each lab at the same time.
fn for_each_lab(work: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads = Vec::from_iter((0..LABS).map(|number| scope.spawn(move || work(number))));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("a result"))
    })
}

fn pause_seconds(snapshot: &serde_json::Value) -> Result<f64> {
    Ok(snapshot["memory"]["pause_ms"].as_f64().context("a pause")? / 1000.0)
}

/// The launches are timed until each SSH server answers. Students have no SSH keys, so their labs
/// are timed until each VM has run a command.
fn labs(cloud: &Cloud, rounds: usize) -> Result<Vec<Measurement>> {
    ctl(cloud, "launch micro --name first")?;
    boot_snapshot::kept(cloud, LIMIT)?;
    ctl(cloud, "delete first --wait")?;
    running_lab::start(cloud)?;
    let mut pauses = Vec::new();
    for round in 0..rounds {
        let name = format!("saved{round}");
        let saved = cloud.json(&["snapshot", "create", &name, "--lab", "live", "--memory"])?;
        for snapshot in saved["snapshots"].as_array().context("snapshots")? {
            pauses.push(pause_seconds(snapshot)?);
        }
    }
    ctl(cloud, "lab delete live --yes")?;
    ctl(cloud, &format!("child allow --children {}", LABS * rounds))?;
    let roster = cloud.scratch().join("roster.csv");
    std::fs::write(
        &roster,
        String::from_iter((0..LABS).map(|number| format!("s{number}@example.com\n"))),
    )?;
    let roster = roster.display();

    let (mut resumed, mut launched) = (Vec::new(), Vec::new());
    for round in 0..rounds {
        launched.push(seconds(|| {
            let count = LABS * SERVERS.len();
            ctl(
                cloud,
                &format!("launch micro --name plain --count {count} --label plain=yes --wait ssh"),
            )
            .map(drop)
        })?);
        ctl(cloud, "delete --label plain=yes --yes --wait")?;
        let project = |number| format!("default.c{round}-s{number}");
        resumed.push(seconds(|| {
            let links = format!("{roster}.{round}");
            ctl(cloud, &format!("class create c{round} --roster {roster} --links {links} --lab saved0 --limit 5 --ends 30d --yes"))?;
            for_each_lab(|number| {
                SERVERS.iter().try_for_each(|server| {
                    let command = format!("--project {} exec lab-{server} -- true", project(number));
                    eventually("a server answers", LIMIT, || ctl(cloud, &command)).map(drop)
                })
            })
        })?);
        for_each_lab(|number| {
            let client = Server {
                cloud,
                project: &project(number),
                name: "lab-client",
            };
            running_lab::exchange(client, "continued").map(drop)
        })?;
        ctl(cloud, &format!("class delete c{round} --yes"))?;
    }
    Ok(vec![
        Measurement::beside(
            "ten running labs of three VMs answer",
            "s",
            &resumed,
            "30 launches from a boot snapshot",
            &launched,
        )?
        .aim(Aim::AtMost(1.5)),
        Measurement::alone("pause of a lab's VM for its snapshot", "s", &pauses)?
            .aim(Aim::AtMost(1.0)),
    ])
}

/// Returns the part of a copy's memory that it has written to, and so shares with no other.
fn private_part(id: &str) -> Result<f64> {
    let maps = std::fs::read_to_string(format!("/proc/{}/smaps", guest_of(id)?.pid))?;
    let (_, mapping) = maps
        .split_once("memfd:nube-snapshot")
        .context("the shared memory")?;
    let kib = |field: &str| {
        let value = mapping.lines().find_map(|line| line.strip_prefix(field));
        anyhow::Ok(
            value
                .context("a field")?
                .trim_end_matches("kB")
                .trim()
                .parse::<f64>()?,
        )
    };
    Ok(kib("Anonymous:")? / kib("Size:")?)
}

fn debian(cloud: &Cloud, rounds: usize) -> Result<Vec<Measurement>> {
    let launch = "launch debian-12 --type n1.small --cold --wait-timeout 900 --name";
    let login = |command: &str, name: &str| {
        seconds(|| {
            ctl(cloud, command)?;
            cloud.ssh(name, &["true"]).map(drop)
        })
    };
    ctl(cloud, &format!("{launch} source"))?;
    cloud.ssh("source", &["cloud-init status --wait"])?;
    let [mut boots, mut clones, mut launches, mut pauses, mut private] = [const { Vec::new() }; 5];
    for round in 0..rounds {
        boots.push(login(&format!("{launch} cold"), "cold")?);
        ctl(cloud, "delete cold --wait")?;
        clones.push(login(
            "clone source clone --memory --wait running",
            "clone",
        )?);
        ctl(cloud, "delete clone --wait")?;
        let snapshot = cloud.json(&[
            "snapshot",
            "create",
            &format!("debian{round}"),
            "--from",
            "source",
            "--memory",
        ])?;
        pauses.push(pause_seconds(&snapshot)?);
        let image = text(&snapshot, "image_id")?;
        launches.push(login(
            &format!("launch {image} --resume --name copy --wait running"),
            "copy",
        )?);
        std::thread::sleep(IDLE_AFTER);
        private.push(private_part(&text(&cloud.json(&["show", "copy"])?, "id")?)?);
        ctl(cloud, "delete copy --wait")?;
    }
    let beside_boot = |name, times: &[f64]| Measurement::beside(name, "s", times, "a boot", &boots);
    Ok(vec![
        beside_boot("debian-12 clone with memory to a login", &clones)?
            .aim(Aim::AtMost(0.1))
            .note("with saving and storing the memory"),
        beside_boot("debian-12 copy of a snapshot to a login", &launches)?.aim(Aim::AtMost(0.1)),
        Measurement::alone("pause of debian-12 for its snapshot", "s", &pauses)?
            .aim(Aim::AtMost(1.0)),
        Measurement::alone("private part of an idle copy's memory", "", &private)?
            .aim(Aim::AtMost(0.2)),
    ])
}
