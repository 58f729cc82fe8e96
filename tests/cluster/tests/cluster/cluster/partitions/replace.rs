//! `--on-host-failure replace` under a partition. An isolated host stops its `replace` guest before
//! the replacement starts elsewhere (C1). Its `keep` guests continue to run.

use std::time::Duration;

use anyhow::Context;
use nube_harness::eventually;
use nube_harness::lab::{Cuts, Lab};

use super::guests::{self, Guest, Life, Trace};

/// Covers failure detection, lease expiry, an image download and a boot on a loaded host.
const PATIENCE: Duration = Duration::from_secs(120);
const NAME: &str = "replaced";

/// Cuts the host of a `replace` guest off until the guest runs elsewhere.
pub fn play(lab: &mut Lab) -> anyhow::Result<()> {
    let trace = Trace::start(lab);
    let guest = guests::launch(lab, NAME, &["--on-host-failure", "replace"])?;
    let kept = guests::launch_on(lab, "kept", &guest.host)?;
    let before = kept.lives(lab)?.pop().context("a beacon")?;
    let mut cuts = Cuts::default();
    cuts.between(std::slice::from_ref(&guest.host), &lab.controllers());
    lab.cut(&cuts)?;
    let (second, host) = second_life(lab, &guest)?;
    // Read this before healing, because the old host then deletes the instance's files.
    let first = guest.lives(lab)?.pop().context("a first boot")?;
    println!(
        "{NAME}: on {} until {}, on {host} from {}",
        guest.host, first.last_s, second.first_s
    );
    anyhow::ensure!(first.boot != second.boot, "C1: one boot on two hosts");
    // Both guests set their clocks from the same physical host at boot, in whole seconds.
    anyhow::ensure!(
        first.last_s <= second.first_s,
        "C1: {first:?} overlaps {second:?}"
    );
    trace.verdict()?;
    anyhow::ensure!(
        trace.processes_of(&guest.id) == 2,
        "expected one QEMU process per boot"
    );
    kept.runs_on(lab, &before)
        .context("C12: cut off with its host")?;
    lab.heal()?;
    eventually("the old host gives up what it had", PATIENCE, || {
        anyhow::ensure!(guest.lives(lab)?.is_empty(), "its files are there");
        Ok(())
    })?;
    trace.verdict()?;
    for name in [NAME, "kept"] {
        lab.ctl(&["delete", name, "--wait"])?;
    }
    Ok(())
}

/// Waits for the first boot on another host, and returns it with that host's name.
fn second_life(lab: &Lab, guest: &Guest) -> anyhow::Result<(Life, String)> {
    eventually(&format!("{NAME} runs elsewhere"), PATIENCE, || {
        let shown = lab.json(&["show", NAME])?;
        let host = shown["node_name"].as_str().context("a host")?;
        anyhow::ensure!(host != guest.host, "it is still on {host}");
        let life = guest.lives_on(lab, host)?.into_iter().next();
        Ok((life.context("no beacon yet")?, host.to_owned()))
    })
}
