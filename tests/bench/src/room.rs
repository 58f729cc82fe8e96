//! Measures the wake of a VM whose host is full, from `cloudctl wake` to the first byte of its SSH
//! banner. The baseline is a wake on its own host, and a copy of its files over plain TCP.

use std::fs::File;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use nube_harness::storage::text;
use nube_harness::{Cloud, Size, eventually, shell};

use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement};
use crate::sleep::{first_byte_ms, launch, sleep};

const RATIO_MAX: f64 = 1.5;

fn ctl(cloud: &Cloud, line: &str) -> Result<String> {
    cloud.ctl(&Vec::from_iter(line.split(' ')))
}

pub fn run(quick: bool) -> Result<Vec<Measurement>> {
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 2,
    })?;
    // A host has room for the VM or for a container, but not for both.
    cloud.start_with(&["--memory-mib-per-node=256"])?;
    let cloud = &cloud.without_prepared_snapshots()?;
    cloud.import("micro")?;
    cloud.import("micro-container")?;
    ctl(cloud, "ssh-key generate me")?;
    ctl(
        cloud,
        "security-group add-rule default --protocol tcp --port 22 --from 0.0.0.0/0",
    )?;
    eventually("the cluster's version releases memory", LIMIT, || {
        ctl(
            cloud,
            "type create t1.shared --vcpus 1 --memory 128M --disk 1G --price 1 --release-memory",
        )
    })?;
    let address = launch(cloud, &["micro", "--type=t1.shared"], "vm")?;
    let host = || text(&cloud.json(&["show", "vm"])?, "node_id");
    let wake_ms = || {
        let begun = Instant::now();
        ctl(cloud, "wake vm")?;
        first_byte_ms(address, begun)
    };

    let (mut moved, mut baseline, mut local) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..if quick { 3 } else { 9 } {
        sleep(cloud, "vm")?;
        let local_ms = wake_ms()?;
        sleep(cloud, "vm")?;
        local.push(local_ms);
        baseline.push(local_ms + copy_ms(cloud)?);
        let full_host = host()?;
        eventually("its memory is free", LIMIT, || {
            ctl(
                cloud,
                &format!("launch micro-container --name filler --node {full_host}"),
            )
        })?;
        moved.push(wake_ms()?);
        ensure!(host()? != full_host, "the VM has not moved");
        ctl(cloud, "delete filler --yes --wait")?;
    }
    Ok(vec![
        Measurement::beside(
            "wake that must move",
            "ms",
            &moved,
            "plain copy and local wake",
            &baseline,
        )?
        .aim(Aim::AtMost(RATIO_MAX)),
        Measurement::alone("wake with a grant on its own host", "ms", &local)?,
    ])
}

/// Times a copy of the VM's disk and saved memory.
fn copy_ms(cloud: &Cloud) -> Result<f64> {
    let id = text(&cloud.json(&["show", "vm"])?, "id")?;
    let directory = format!(
        "{}/node-*/data/instances/*{}",
        cloud.dir().display(),
        id.trim_start_matches("i-")
    );
    let files = shell(&format!("ls {directory}/memory {directory}/*.qcow2"))?;
    let copy = cloud.scratch().join("copy");
    let mut total_ms = 0.0;
    for file in files.lines() {
        let begun = Instant::now();
        copy_over_tcp(Path::new(file), &copy)?;
        total_ms += begun.elapsed().as_secs_f64() * 1e3;
        std::fs::remove_file(&copy)?;
    }
    Ok(total_ms)
}

fn copy_over_tcp(from: &Path, to: &Path) -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut connection = TcpStream::connect(listener.local_addr()?)?;
    let mut source = File::open(from)?;
    let sender = std::thread::spawn(move || std::io::copy(&mut source, &mut connection));
    let mut copy = File::create(to)?;
    std::io::copy(&mut listener.accept()?.0, &mut copy)?;
    copy.sync_all()?;
    sender.join().expect("a result")?;
    Ok(())
}
