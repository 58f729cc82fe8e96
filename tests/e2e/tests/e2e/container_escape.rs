//! Checks that the container sandbox refuses each operation in `guest/escape.rs`, and prints the
//! results. A systemd container may additionally manage its delegated cgroup.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use nube_harness::{Cloud, Size, run};

/// Fewer results mean that some checks did not run.
const ATTEMPTS_MIN: usize = 70;
/// A systemd container may move processes within its own cgroup, which is below its limits.
const OWN: &str = "ALLOWED write /sys/fs/cgroup/cgroup.procs";

#[test]
fn nobody_gets_out_of_a_container() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    let image = nube_harness::image("micro-container")?;
    cloud.ctl(&["image", "import", image.to_str().context("a UTF-8 path")?])?;
    cloud.ctl(&["launch", "micro-container", "--name", "box"])?;
    cloud.ctl(&["launch", "micro-container", "--name", "neighbour"])?;

    let allowed = attempt(&cloud, "box")?;
    assert!(allowed.is_empty(), "{allowed:#?}");

    addresses_of_others(&cloud)?;
    // A setuid root program gains no privileges.
    let raised = "cp escape /srv/raised && chmod 4755 /srv/raised && \
                  echo guest:x:1000:1000::/:/bin/sh >> /etc/passwd && \
                  su guest -c '/srv/raised uid'";
    assert_eq!(cloud.ssh("box", &[raised])?, "1000");
    assert_eq!(cloud.ssh("neighbour", &["hostname"])?, "neighbour");
    Ok(())
}

#[test]
#[ignore = "long: repeats all attempts in a Debian container"]
fn nobody_gets_out_of_a_container_with_systemd() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.import("debian-12/container")?;
    cloud.ctl(&["launch", "debian-12", "--name", "hall"])?;
    assert_eq!(attempt(&cloud, "hall")?, [OWN]);
    Ok(())
}

/// Runs `guest/escape.rs` in a container and returns the operations that were allowed.
fn attempt(cloud: &Cloud, guest: &str) -> anyhow::Result<Vec<String>> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("guest/escape.rs");
    let program = cloud.scratch().join("escape");
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition", "2024", "-C", "target-feature=+crt-static"]);
    rustc.args(["-C", "opt-level=s", "-C", "strip=symbols"]);
    run(rustc.arg(source).arg("-o").arg(&program))?.ok()?;
    let here = program.to_str().context("a UTF-8 path")?;
    cloud.ctl(&["scp", here, &format!("{guest}:escape")])?;

    // A path that exists only on the host, and the cluster's own endpoints.
    let marker = cloud.scratch().to_str().context("a UTF-8 path")?;
    let nodes = cloud.json(&["node", "list"])?;
    let host = nodes["nodes"][0]["overlay_address"]
        .as_str()
        .context("an address")?;
    let mut endpoints = vec![format!("{host}:22")];
    for offset in [0, 1, 101] {
        endpoints.push(format!("127.0.0.1:{}", cloud.base_port() + offset));
        endpoints.push(format!("{host}:{}", cloud.base_port() + offset));
    }
    let mut command = vec!["./escape", marker];
    command.extend(endpoints.iter().map(String::as_str));
    let said = cloud.ssh(guest, &command)?;
    println!("{guest}:\n{said}");
    let count = said.lines().count();
    assert!(count >= ATTEMPTS_MIN, "{count}");
    let allowed = said.lines().filter(|line| !line.starts_with("refused "));
    Ok(allowed.map(str::to_owned).collect())
}

/// The metadata service trusts the source address, so a container must not be able to add another
/// instance's address.
fn addresses_of_others(cloud: &Cloud) -> anyhow::Result<()> {
    let neighbour = cloud.json(&["show", "neighbour"])?;
    let address = neighbour["private_ip"].as_str().context("an address")?;
    let take = format!("ip address add {address}/32 dev eth0");
    let taken = cloud.try_ctl(&["ssh", "box", "--", &take])?;
    assert_ne!(taken.code, Some(0), "{}", taken.out);
    Ok(())
}
