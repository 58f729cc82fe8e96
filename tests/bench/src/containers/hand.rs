//! The container baseline: runs `crun` directly, with the OCI configuration copied from a running
//! container's shim. It has no user namespace, and uses an overlay on the image's files and an
//! existing network.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::{eventually, run};
use serde_json::{Value, json};

use super::IMAGE;
use crate::bare_qemu::banner;
use crate::launch::LIMIT;

/// The same interval as the agent's port probe.
const PAUSE: Duration = Duration::from_millis(2);
/// The network namespace and address for one container at a time. The address is in the RFC 2544
/// benchmarking range, of which local clusters use the other half.
const NETWORK: &str = "nube-bench";
const ENDPOINT: SocketAddr = SocketAddr::new(
    std::net::IpAddr::V4(std::net::Ipv4Addr::new(198, 19, 0, 2)),
    22,
);
/// The cgroup v2 mount on a hybrid host. `crun` rejects such hosts.
const SECOND_CGROUPS: &str = "/sys/fs/cgroup/unified";

/// Starts baseline containers. Dropping it removes them and their mounts.
pub struct Hand {
    home: PathBuf,
    config: Value,
    holder: Child,
}

impl Hand {
    /// Copies the configuration of this shim's container, which may exit afterwards.
    pub fn like(shim: u32, home: &Path) -> anyhow::Result<Self> {
        fs::create_dir(home)?;
        let bundle = PathBuf::from(format!("/proc/{shim}/root/tmp"));
        let mut config: Value = serde_json::from_slice(&fs::read(bundle.join("config.json"))?)?;
        for name in files_of_its_own(&config)? {
            let mut copy = Command::new("cp");
            run(copy.arg("-r").arg(bundle.join(name)).arg(home))?.ok()?;
        }
        run(Command::new("chown").args(["-R", "0:0"]).arg(home))?.ok()?;
        plain(&mut config, home)?;
        let image = home.join("image");
        fs::create_dir(&image)?;
        let mut unpack = Command::new("tar");
        unpack
            .arg("-xf")
            .arg(nube_harness::image(IMAGE)?.join("root.tar"));
        run(unpack.arg("-C").arg(image))?.ok()?;
        let mut holder = Command::new("unshare");
        let holder = holder.args(["--mount", "--propagation", "slave"]);
        let hand = Self {
            home: home.to_owned(),
            config,
            holder: holder.args(["sleep", "infinity"]).spawn()?,
        };
        let name = format!("/proc/{}/comm", hand.holder.id());
        eventually("mounts of its own", LIMIT, || {
            anyhow::ensure!(fs::read_to_string(&name)?.trim() == "sleep", "not yet");
            Ok(())
        })?;
        if Path::new(SECOND_CGROUPS).exists() {
            run(hand.inside("umount").arg(SECOND_CGROUPS))?.ok()?;
        }
        make_network()?;
        Ok(hand)
    }

    /// Seconds from the first command to the SSH banner.
    pub fn answer(&self, name: &str) -> anyhow::Result<f64> {
        let path = format!("/run/netns/{NETWORK}");
        let network = json!({ "type": "network", "path": path });
        let begun = Instant::now();
        self.start(name, &network)?;
        while !banner(ENDPOINT).is_ok_and(|banner| banner.starts_with(b"SSH-2.0-")) {
            anyhow::ensure!(begun.elapsed() < LIMIT, "no banner by hand");
            std::thread::sleep(PAUSE);
        }
        let seconds = begun.elapsed().as_secs_f64();
        self.end(name)?;
        Ok(seconds)
    }

    /// Seconds until `count` containers are ready, each in its own network namespace.
    pub fn crowd(&self, count: u32) -> anyhow::Result<f64> {
        let begun = Instant::now();
        for number in 1..=count {
            self.start(&number.to_string(), &json!({ "type": "network" }))?;
        }
        eventually("all are ready", LIMIT, || {
            for number in 1..=count {
                let said = fs::read_to_string(self.home.join(format!("{number}/said")))?;
                anyhow::ensure!(said.contains("ssh ready"), "{number}: {said}");
            }
            Ok(())
        })?;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Deletes all remaining containers.
    pub fn end_all(&self) -> anyhow::Result<()> {
        let names = run(self.runtime().args(["list", "--quiet"]))?.ok()?;
        names.lines().try_for_each(|name| self.end(name))
    }

    fn start(&self, name: &str, network: &Value) -> anyhow::Result<()> {
        let dir = self.home.join(name);
        for part in ["", "upper", "work", "root"] {
            fs::create_dir(dir.join(part))?;
        }
        let mut config = self.config.clone();
        let spaces = config["linux"]["namespaces"].as_array_mut();
        spaces.context("namespaces")?.push(network.clone());
        fs::write(dir.join("config.json"), config.to_string())?;
        let layers = format!(
            "lowerdir={},upperdir={},workdir={}",
            self.home.join("image").display(),
            dir.join("upper").display(),
            dir.join("work").display(),
        );
        let mut mount = self.inside("mount");
        mount.args(["-t", "overlay", "overlay", "-o", &layers]);
        run(mount.arg(dir.join("root")))?.ok()?;
        // Use a file: the container inherits its output, so a pipe would never close.
        let said = File::create(dir.join("said"))?;
        let mut command = self.runtime();
        command.args(["run", "--detach", "--bundle"]).arg(&dir);
        let status = command
            .arg(name)
            .stdin(Stdio::null())
            .stderr(said.try_clone()?)
            .stdout(said)
            .status()?;
        let said = || fs::read_to_string(dir.join("said")).unwrap_or_default();
        anyhow::ensure!(status.success(), "crun by hand: {status}: {}", said());
        Ok(())
    }

    fn end(&self, name: &str) -> anyhow::Result<()> {
        run(self.runtime().args(["delete", "--force", name]))?.ok()?;
        let root = self.home.join(name).join("root");
        run(self.inside("umount").arg("--lazy").arg(root))?.ok()?;
        Ok(fs::remove_dir_all(self.home.join(name))?)
    }

    fn runtime(&self) -> Command {
        let mut command = self.inside("crun");
        command.arg("--root").arg(self.home.join("state"));
        command.args(["--cgroup-manager", "disabled"]);
        command
    }

    /// Builds a command that runs in the holder's mount namespace.
    fn inside(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        let holder = self.holder.id().to_string();
        command.args(["--mount", "--target", &holder, program]);
        command
    }

    fn leave(&mut self) -> anyhow::Result<()> {
        self.end_all()?;
        self.holder.kill()?;
        self.holder.wait()?;
        run(Command::new("ip").args(["netns", "delete", NETWORK]))?.ok()?;
        Ok(())
    }
}

impl Drop for Hand {
    fn drop(&mut self) {
        if let Err(error) = self.leave() {
            eprintln!("left by hand: {error:#}");
        }
    }
}

/// Rewrites the configuration to run as the host's root, with its files in `home`.
fn plain(config: &mut Value, home: &Path) -> anyhow::Result<()> {
    config["root"]["path"] = json!("root");
    config["process"]["terminal"] = json!(false);
    let linux = config["linux"].as_object_mut().context("linux")?;
    linux.retain(|key, _| !key.ends_with("Mappings"));
    let spaces = linux["namespaces"].as_array_mut().context("namespaces")?;
    spaces.retain(|space| space["type"] != "user" && space["type"] != "network");
    let mounts = config["mounts"].as_array_mut().context("mounts")?;
    mounts.retain(|mount| !source(mount).starts_with("/tmp/view/"));
    for mount in mounts {
        if let Some(own) = own(mount).map(|name| home.join(name)) {
            mount["source"] = json!(own);
        }
    }
    Ok(())
}

/// The files that the agent generated for the container and mounts over the image.
fn files_of_its_own(config: &Value) -> anyhow::Result<BTreeSet<&str>> {
    let mounts = config["mounts"].as_array().context("mounts")?;
    let names = mounts.iter().filter_map(own);
    Ok(names.filter(|name| !name.starts_with("view/")).collect())
}

fn own(mount: &Value) -> Option<&str> {
    source(mount).strip_prefix("/tmp/")
}

fn source(mount: &Value) -> &str {
    mount["source"].as_str().unwrap_or_default()
}

fn make_network() -> anyhow::Result<()> {
    let inside = format!("netns exec {NETWORK}");
    for line in [
        &format!("netns add {NETWORK}"),
        &format!("link add {NETWORK} type veth peer name eth0 netns {NETWORK}"),
        &format!("address add 198.19.0.1/30 dev {NETWORK}"),
        &format!("link set {NETWORK} up"),
        &format!("{inside} ip address add 198.19.0.2/30 dev eth0"),
        &format!("{inside} ip link set eth0 up"),
    ] {
        run(Command::new("ip").args(line.split(' ')))?.ok()?;
    }
    Ok(())
}
