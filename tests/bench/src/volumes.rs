//! Measures a VM's I/O on a local and on a Ceph volume, with the volume's limits out of reach.
//!
//! The baseline is plain QEMU with the same accelerator, direct I/O and an I/O thread, on a raw file
//! or with its own RBD driver on the same pool.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;
use nube_harness::lab::{self, Lab, Plan};
use nube_harness::{Ceph, eventually, micro_image, run as finish};
use serde_json::{Value, json};

use crate::bare_qemu::Recipe;
use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement};

const PLAN: Plan = Plan {
    controllers: 1,
    hosts: 1,
    simulated: 0,
    controller_settings: "",
};
const PATTERNS: [(&str, &str); 4] = [
    ("1 MiB writes", "write 1048576 1"),
    ("4 KiB writes", "write 4096 1"),
    ("4 KiB reads", "read 4096 1"),
    ("4 KiB reads, 16 at a time", "read 4096 16"),
];

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    lab::within(PLAN, |lab| {
        let ceph = Ceph::start(&lab.scratch().join("ceph"), &Lab::hub_address())?;
        for host in lab.real_hosts() {
            lab.configure(&host, &ceph.setting())?;
        }
        let program = crate::guest::compile("blocks", lab.scratch())?;
        let text = |path: &Path| path.to_str().context("a UTF-8 path").map(str::to_owned);
        lab.ctl(&["image", "import", &text(&micro_image()?)?])?;
        lab.ctl(&["ssh-key", "generate", "me"])?;
        lab.ctl(&["launch", "micro", "--name", "vm", "--cold"])?;
        lab.ctl(&["scp", &text(&program)?, "vm:blocks"])?;
        let file = lab.scratch().join("bare.raw");
        let conf = ceph.client_conf();
        std::fs::File::create(&file)?.set_len(64 << 20)?;
        let mut rbd = Command::new("rbd");
        rbd.args(["create", "bare", "--size", "64M", "--id", "nube", "--conf"]);
        finish(rbd.arg(&conf))?.ok()?;
        let image = json!({
            "driver": "rbd", "pool": "rbd", "image": "bare", "user": "nube", "conf": conf,
            "cache": { "direct": true },
        });
        let file = json!({ "driver": "file", "filename": file, "cache": { "direct": true } });
        for backend in [("local", &file), ("ceph", &image)] {
            measurements.extend(compare(lab, backend, &program, if quick { 3 } else { 9 })?);
        }
        Ok(())
    })?;
    Ok(measurements)
}

fn compare(
    lab: &Lab,
    (backend, file): (&str, &Value),
    program: &Path,
    rounds: u32,
) -> anyhow::Result<Vec<Measurement>> {
    let create = format!(
        "volume create {backend} --backend {backend} --size 64MiB --iops 1000000 --throughput 10000"
    );
    eventually("a host has the backend", LIMIT, || {
        lab.ctl(&create.split(' ').collect::<Vec<_>>())
    })?;
    lab.ctl(&["volume", "attach", backend, "vm"])?;
    let ours = |command: &str| lab.ctl(&["ssh", "vm", "--", command]);
    eventually("the guest has the device", LIMIT, || {
        ours("test -b /dev/vdb")
    })?;
    let recipe = Recipe::of(&lab.json(&["show", "vm"])?)?;
    let dir = lab.scratch().join(format!("bare-{backend}"));
    recipe.prepare(&dir)?;
    let node = json!({ "driver": "raw", "node-name": "data", "file": file }).to_string();
    // Without an address, it would take the root disk's slot.
    let device = "virtio-blk-pci,drive=data,disable-legacy=on,iothread=io,addr=0x1e";
    let bare = recipe.start(&dir, &dir, &["-blockdev", &node, "-device", device])?;
    bare.await_banner()?;
    bare.install(program, "blocks")?;
    let mut measurements = Vec::new();
    for (name, pattern) in PATTERNS {
        let command = format!("./blocks /dev/vdb {pattern}");
        let mut rates = Vec::new();
        let mut bare_rates = Vec::new();
        for _ in 0..rounds {
            rates.push(ours(&command)?.trim().parse()?);
            bare_rates.push(bare.ssh(&command, Stdio::null())?.trim().parse()?);
        }
        let name = format!("{backend} volume: {name}");
        let measurement = Measurement::beside(&name, "/s", &rates, "plain QEMU", &bare_rates)?;
        measurements.push(measurement.aim(Aim::AtLeast(0.9)));
    }
    lab.ctl(&["volume", "detach", backend])?;
    Ok(measurements)
}
