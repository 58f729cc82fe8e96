//! Measures the downtime of a live move: the longest gap between datagrams that the VM sends every
//! 2 ms, as a receiver outside it sees them.
//!
//! The baseline migrates between two plain QEMUs that share the disk file, over a Unix socket.

use std::io::{BufRead, BufReader};
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually};
use serde_json::json;

use crate::bare_qemu::Recipe;
use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement};

const PORT: &str = "7000";

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let cloud = Cloud::up(Size {
        controllers: 3,
        nodes: 2,
    })?
    .without_prepared_snapshots()?;
    let program = crate::guest::compile("pulse", cloud.scratch())?;
    cloud.import("micro-container")?;
    for (image, name) in [("micro-container", "peer"), ("micro", "mover")] {
        cloud.ctl(&["launch", image, "--name", name, "--cold"])?;
        let path = program.to_str().context("a UTF-8 path")?;
        cloud.ctl(&["scp", path, &format!("{name}:pulse")])?;
    }
    let recipe = Recipe::of(&cloud.json(&["show", "mover"])?)?;
    let peer = cloud.json(&["show", "peer"])?;
    let peer = peer["private_ip"].as_str().context("an address")?;
    let mut ours = Vec::new();
    let mut bare = Vec::new();
    for round in 0..if quick { 3 } else { 9 } {
        cloud.ssh("mover", &[&sender(peer, PORT)])?;
        let listener = cloud.command(&["ssh", "peer", "--", "./pulse", "listen", PORT])?;
        ours.push(longest_gap(listener, || {
            cloud.ctl(&["move", "mover"]).map(drop)
        })?);
        cloud.ssh("mover", &["kill $(pidof pulse)"])?;
        let dir = cloud.scratch().join(format!("bare-{round}"));
        bare.push(migrate_bare(&recipe, &dir, &program)?);
    }
    let downtime = Measurement::beside("live move: downtime", "ms", &ours, "plain QEMU", &bare)?;
    Ok(vec![downtime.aim(Aim::AtMost(1.5))])
}

fn sender(address: &str, port: &str) -> String {
    format!("./pulse send {address}:{port} </dev/null >/dev/null 2>&1 &")
}

/// In milliseconds.
fn longest_gap(
    mut listener: Command,
    migrate: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let mut child = listener
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("a pipe")?).lines();
    lines.next().context("no datagram arrived")??;
    migrate()?;
    anyhow::ensure!(
        child.try_wait()?.is_none(),
        "the move outlasted the listener"
    );
    let gap = lines.next().context("the datagrams stopped")??;
    child.wait()?;
    Ok(gap.parse()?)
}

fn migrate_bare(recipe: &Recipe, dir: &Path, program: &Path) -> anyhow::Result<f64> {
    recipe.prepare(dir)?;
    let source = recipe.start(dir, dir, &[])?;
    source.await_banner()?;
    source.install(program, "pulse")?;
    let port = UdpSocket::bind("127.0.0.1:0")?
        .local_addr()?
        .port()
        .to_string();
    // QEMU's user network forwards this address to the host's loopback.
    source.ssh(&sender("10.0.2.2", &port), Stdio::null())?;
    let there = dir.join("target");
    std::fs::create_dir(&there)?;
    let uri = format!("unix:{}", there.join("memory").display());
    let target = recipe.start(dir, &there, &["-incoming", &uri])?;
    let status = || Ok(target.qmp("query-status", &json!({}))?["status"].clone());
    eventually("the target waits", LIMIT, status)?;
    let mut listener = Command::new(program);
    listener.args(["listen", &port]);
    longest_gap(listener, || {
        source.qmp(
            "migrate-set-parameters",
            &json!({ "max-bandwidth": 10_u64 << 30 }),
        )?;
        source.qmp("migrate", &json!({ "uri": uri }))?;
        eventually("the target runs", LIMIT, || {
            anyhow::ensure!(status()? == "running", "not yet");
            Ok(())
        })
    })
}
