//! Measures a wake, from the client's first packet to the first byte of the guest's SSH banner, and
//! the memory that a sleeping VM holds.
//!
//! The baseline starts a plain QEMU from an unencrypted file, and connects as soon as it runs.

use std::fs::File;
use std::io::Read;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nube_harness::storage::{as_root, text};
use nube_harness::{Cloud, Size, eventually, guest_of};
use serde_json::json;

use crate::bare_qemu::{Machine, Recipe};
use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement};
use crate::memory::resident_bytes;

pub fn run(quick: bool) -> Result<Vec<Measurement>> {
    let cloud = &Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?
    .without_prepared_snapshots()?;
    cloud.import("micro-container")?;
    let rule = "security-group add-rule default --protocol tcp --port 22 --from 0.0.0.0/0";
    cloud.ctl(&Vec::from_iter(rule.split(' ')))?;
    let vm = launch(cloud, &["micro"], "vm")?;
    let container = launch(cloud, &["micro-container"], "box")?;
    let recipe = Recipe::of(&cloud.json(&["show", "vm"])?)?;
    let dir = &cloud.scratch().join("bare");
    sleep(cloud, "vm")?;
    recipe.prepare(dir)?;
    let machine = recipe.start(dir, dir, &[])?;
    machine.await_banner()?;
    machine.ssh(
        "until pidof qemu-ga; do sleep 1; done",
        std::process::Stdio::null(),
    )?;
    save(machine, dir)?;
    let mut ours = Vec::new();
    let mut bare = Vec::new();
    let mut thawed = Vec::new();
    for _ in 0..if quick { 5 } else { 11 } {
        ours.push(first_byte_ms(vm, Instant::now())?);
        sleep(cloud, "vm")?;
        bare.push(restore_ms(&recipe, dir)?);
        sleep(cloud, "box")?;
        thawed.push(first_byte_ms(container, Instant::now())?);
    }
    let held = held_mib(cloud, if quick { 4 } else { 6 })?;
    Ok(vec![
        Measurement::beside("wake of a VM: first byte", "ms", &ours, "plain QEMU", &bare)?
            .aim(Aim::AtMost(1.05)),
        Measurement::alone("wake of a container: first byte", "ms", &thawed)?
            .aim(Aim::AtMost(50.0)),
        Measurement::alone("host memory per sleeping VM", "MiB", &[held])?
            .aim(Aim::AtMost(1.0))
            .note("growth of the agent's RSS; without kernel objects and page cache"),
    ])
}

/// Launches an instance, and returns the public address of its SSH server.
pub fn launch(cloud: &Cloud, image_and_options: &[&str], name: &str) -> Result<SocketAddr> {
    cloud.ctl(&[&["launch", "--name", name, "--cold"], image_and_options].concat())?;
    // With a guest agent, a wake includes setting the clock.
    eventually("exec works", LIMIT, || as_root(cloud, name, "true"))?;
    let port = cloud.json(&["expose", name, "22"])?;
    let to = format!("{}:{}", text(&port, "public_address")?, port["public_port"]).parse()?;
    eventually("the port is open", LIMIT, || {
        first_byte_ms(to, Instant::now())
    })?;
    Ok(to)
}

pub fn sleep(cloud: &Cloud, name: &str) -> Result<()> {
    let id = text(&cloud.json(&["sleep", name])?, "id")?;
    eventually("no QEMU runs", LIMIT, || {
        ensure!(guest_of(&id).is_err(), "one runs");
        Ok(())
    })
}

pub fn first_byte_ms(to: SocketAddr, begun: Instant) -> Result<f64> {
    let mut stream = TcpStream::connect_timeout(&to, LIMIT)?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.read_exact(&mut [0])?;
    Ok(begun.elapsed().as_secs_f64() * 1e3)
}

fn await_status(machine: &Machine, status: &str) -> Result<()> {
    let begun = Instant::now();
    loop {
        match machine.qmp("query-status", &json!({})) {
            Ok(reply) if reply["status"] == status => return Ok(()),
            other => ensure!(begun.elapsed() < LIMIT, "not {status}: {other:?}"),
        }
        // A longer pause would inflate the baseline.
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Saves the VM through a socket, because QEMU's sandbox lets it start no program.
fn save(machine: Machine, dir: &Path) -> Result<()> {
    let socket = dir.join("save.sock");
    let listener = UnixListener::bind(&socket)?;
    machine.qmp("stop", &json!({}))?;
    machine.qmp(
        "migrate",
        &json!({ "uri": format!("unix:{}", socket.display()) }),
    )?;
    let mut file = File::create(dir.join("memory"))?;
    std::io::copy(&mut listener.accept()?.0, &mut file)?;
    file.sync_all()?;
    await_status(&machine, "postmigrate")?;
    drop(machine);
    Ok(std::fs::remove_file(socket)?)
}

/// Times a restore. The VM is saved again afterwards, so that its memory matches its disk.
fn restore_ms(recipe: &Recipe, dir: &Path) -> Result<f64> {
    let memory = File::open(dir.join("memory"))?;
    let begun = Instant::now();
    let machine = recipe.start_reading(memory.into(), (dir, dir), &["-incoming", "fd:0"])?;
    await_status(&machine, "paused")?;
    machine.qmp("cont", &json!({}))?;
    let ms = first_byte_ms(machine.address, begun)?;
    save(machine, dir)?;
    Ok(ms)
}

/// A sleeping VM has no process of its own.
fn held_mib(cloud: &Cloud, count: u32) -> Result<f64> {
    let agent = cloud.process("node-1")?.pid;
    let add = |number: u32| {
        let name = format!("more-{number}");
        cloud.ctl(&[
            "launch", "micro", "--name", &name, "--cold", "--wait", "running",
        ])?;
        sleep(cloud, &name)
    };
    let before = resident_bytes(agent)?;
    (0..count).try_for_each(add)?;
    Ok(resident_bytes(agent)?.saturating_sub(before) as f64 / f64::from(count << 20))
}
