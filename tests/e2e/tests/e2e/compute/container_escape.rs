//! Checks that the container sandbox refuses each operation in `guest/escape.rs`, and prints the
//! results. A systemd container may additionally manage its delegated cgroup.

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command};

use anyhow::Context;
use nube_e2e::Probe;
use nube_harness::{Cloud, PATIENCE, Size, eventually, run};

/// Fewer results mean that some checks did not run.
const ATTEMPTS_MIN: usize = 70;
const METADATA: &str = "169.254.169.254:80";
const LINK_LOCAL: &str = "169.254.1.1";
const PORT: &str = "7000";
/// A systemd container may move processes within its own cgroup, which is below its limits.
const OWN: &str = "ALLOWED write /sys/fs/cgroup/cgroup.procs";

#[test]
#[ignore = "CI"]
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
#[ignore = "suite compute"]
fn nobody_gets_out_of_a_system_container() -> anyhow::Result<()> {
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

    // A path that exists only on the host, and endpoints at which something listens.
    let marker = cloud.scratch().to_str().context("a UTF-8 path")?;
    let nodes = cloud.json(&["node", "list"])?;
    let host = nodes["nodes"][0]["overlay_address"].as_str();
    let host = host.context("an address")?;
    let _service = HostService::start(cloud, &[host, LINK_LOCAL])?;
    let mut endpoints = [host, LINK_LOCAL]
        .map(|address| format!("{address}:{PORT}"))
        .to_vec();
    let bridge = format!("{}.1", host.rsplit_once('.').context("an address")?.0);
    let on_the_bridge = TcpListener::bind((bridge, 0))?;
    let api = format!("127.0.0.1:{}", cloud.base_port());
    TcpStream::connect(&api)?;
    endpoints.extend([
        on_the_bridge.local_addr()?.to_string(),
        api,
        METADATA.to_owned(),
    ]);
    let mut command = vec!["./escape", marker];
    command.extend(endpoints.iter().map(String::as_str));
    let said = cloud.ssh(guest, &command)?;
    println!("{guest}:\n{said}");
    let count = said.lines().count();
    assert!(count >= ATTEMPTS_MIN, "{count}");
    let control = format!("ALLOWED reach {METADATA}");
    assert!(
        said.lines().any(|line| line == control),
        "it has no network"
    );
    let is_allowed = |line: &&str| !line.starts_with("refused ") && *line != control;
    Ok(said.lines().filter(is_allowed).map(str::to_owned).collect())
}

/// A server on all addresses of the node, which also gets [`LINK_LOCAL`].
struct HostService(Child);

impl HostService {
    /// Returns when the node itself reaches it at each address.
    fn start(cloud: &Cloud, addresses: &[&str]) -> anyhow::Result<Self> {
        let namespace = format!("--net=/proc/{}/ns/net", cloud.process("node-1")?.pid);
        let on_node = |program: &Path| {
            let mut command = Command::new("nsenter");
            command.arg(&namespace).arg(program);
            command
        };
        let add = ["address", "add", LINK_LOCAL, "dev", "lo"];
        run(on_node(Path::new("ip")).args(add))?.ok()?;
        let probe = Probe::build(cloud)?;
        let service = Self(on_node(probe.path()).args(["serve", PORT]).spawn()?);
        for address in addresses {
            eventually("the service listens", PATIENCE, || {
                let said = run(on_node(probe.path()).args(["connect", address, PORT]))?.ok()?;
                anyhow::ensure!(said.trim() == "open", "{address} is {said}");
                Ok(())
            })?;
        }
        Ok(service)
    }
}

impl Drop for HostService {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).expect("it ends");
    }
}

/// The metadata service trusts the source address, so a container must not be able to add another
/// instance's address.
fn addresses_of_others(cloud: &Cloud) -> anyhow::Result<()> {
    let neighbour = cloud.json(&["show", "neighbour"])?;
    let address = neighbour["private_ip"].as_str().context("an address")?;
    let take = format!("ip address add {address}/32 dev eth0");
    let taken = cloud.try_ctl(&["ssh", "box", "--", &take])?;
    assert!(taken.err.contains("not permitted"), "{taken:?}");
    Ok(())
}
