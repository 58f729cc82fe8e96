//! Helpers shared by the end-to-end tests.

pub mod boot_snapshot;
pub mod browser;
pub mod class;
pub mod disk;
pub mod doctor;
pub mod foreign;
pub mod keys;
pub mod lab;
pub mod layout;
pub mod listener;
pub mod mirror;
pub mod openssh;
pub mod outsider;
pub mod registry;
pub mod resolver;
pub mod running_lab;
pub mod screen;
pub mod user_data;
pub mod web;

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, Internet, PATIENCE, eventually, run};
use sha2::{Digest, Sha256};

/// The bound for a network change that the manual promises at once. The agent's repair, once a
/// minute, cannot meet it for two changes in a row.
pub const AT_ONCE: Duration = Duration::from_secs(10);

/// The compiled `guest/probe.rs`.
pub struct Probe {
    path: PathBuf,
}

impl Probe {
    /// Compiles each version of the source once, and keeps the result beside the test executable.
    pub fn build(cloud: &Cloud) -> anyhow::Result<Self> {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("guest/probe.rs");
        let text = [
            fs::read(&source)?,
            fs::read(source.with_file_name("raw.rs"))?,
        ];
        let name = format!("probe-{:x}", Sha256::digest(text.concat()));
        let cached = std::env::current_exe()?.with_file_name(name);
        let path = cloud.scratch().join("probe");
        if cached.exists() {
            fs::copy(&cached, &path)?;
        } else {
            Self::compile(&source, &path)?;
            // Other tests must not see a partial file.
            let partial = cached.with_extension(std::process::id().to_string());
            fs::copy(&path, &partial)?;
            fs::rename(partial, cached)?;
        }
        Ok(Self { path })
    }

    /// Links statically, so that it runs in any guest of this architecture.
    pub fn compile(source: &Path, path: &Path) -> anyhow::Result<()> {
        let mut rustc = Command::new("rustc");
        rustc.args(["--edition", "2024", "-C", "target-feature=+crt-static"]);
        rustc.args([
            "-C",
            "opt-level=s",
            "-C",
            "panic=abort",
            "-C",
            "strip=symbols",
        ]);
        run(rustc.arg(source).arg("-o").arg(path))?.ok().map(drop)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn put(&self, cloud: &Cloud, guest: &str) -> anyhow::Result<()> {
        let here = self.path.to_str().context("a UTF-8 path")?;
        cloud.ctl(&["scp", here, &format!("{guest}:probe")])?;
        Ok(())
    }

    /// Runs the probe in a guest and returns its output.
    pub fn ask(&self, cloud: &Cloud, guest: &str, args: &[&str]) -> anyhow::Result<String> {
        cloud.ssh(guest, &[&["./probe"], args].concat())
    }

    /// Starts the probe detached from the SSH session. Its output goes to the guest's file `said`.
    pub fn leave(&self, cloud: &Cloud, guest: &str, args: &[&str]) -> anyhow::Result<()> {
        let line = format!("./probe {} </dev/null >said 2>&1 &", args.join(" "));
        cloud.ssh(guest, &[&line])?;
        Ok(())
    }
}

/// Runs a `cloudctl` line whose arguments have no spaces.
pub fn ctl(cloud: &Cloud, line: &str) -> anyhow::Result<String> {
    cloud.ctl(&Vec::from_iter(line.split(' ')))
}

/// Returns the standard error of such a line, which must succeed.
pub fn warnings(cloud: &Cloud, line: &str) -> anyhow::Result<String> {
    let finished = cloud.try_ctl(&Vec::from_iter(line.split_whitespace()))?;
    let warnings = finished.err.clone();
    finished.ok().map(|_| warnings)
}

/// Checks that such a line fails with `reason` in its message.
pub fn refuses(cloud: &Cloud, line: &str, reason: &str) -> anyhow::Result<()> {
    foreign::refused(&cloud.try_ctl(&Vec::from_iter(line.split(' ')))?, reason)
}

/// A program of one of the installations that `tests/guest-tools` makes.
pub fn guest_tool(installation: &str, program: &str) -> anyhow::Result<Command> {
    let test = std::env::current_exe()?;
    let target = test.ancestors().nth(3).context("no target directory")?;
    let dir = target.join("guest-tools").join(installation);
    let is_installed = dir.join("installed.txt").exists();
    anyhow::ensure!(is_installed, "run `tests/guest-tools --all`");
    Ok(Command::new(dir.join("bin").join(program)))
}

/// A private cluster with `micro-container` and an SSH key, for tests whose subject is not the guest.
pub fn containers(nodes: u32) -> anyhow::Result<Cloud> {
    let cloud = Cloud::up_bare(nube_harness::Size {
        controllers: 1,
        nodes,
    })?;
    cloud.import("micro-container")?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    Ok(cloud)
}

/// Like [`launch`], for a container.
pub fn launch_container(
    cloud: &Cloud,
    name: &str,
    more: &[&str],
) -> anyhow::Result<serde_json::Value> {
    cloud.ctl(&[&["launch", "micro-container", "--name", name], more].concat())?;
    cloud.json(&["show", name])
}

/// Launches a micro instance, waits for its SSH server and returns its record.
pub fn launch(cloud: &Cloud, name: &str, more: &[&str]) -> anyhow::Result<serde_json::Value> {
    cloud.ctl(&[&["launch", "micro", "--name", name], more].concat())?;
    cloud.json(&["show", name])
}

/// Sends an HTTP request from the mock internet and returns the last line of the response.
pub fn ask(internet: &Internet, address: &str, port: u16) -> anyhow::Result<String> {
    let to: SocketAddr = format!("{address}:{port}").parse()?;
    internet.run(|| {
        let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(3))?;
        stream.set_read_timeout(Some(Duration::from_secs(15)))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer.lines().last().context("an empty answer")?.to_owned())
    })
}

/// Restarts a node's agent with another path or string for a key of its `agent.toml`.
pub fn configure_agent(cloud: &Cloud, node: &str, key: &str, path: &Path) -> anyhow::Result<()> {
    cloud.process(node)?.kill()?;
    let file = cloud.dir().join(node).join("agent.toml");
    let text = fs::read_to_string(&file)?;
    let assignment = format!("{key} = ");
    let others = text.lines().filter(|line| !line.starts_with(&assignment));
    let others = others.collect::<Vec<_>>().join("\n");
    let path = path.display();
    fs::write(&file, format!("{assignment}\"{path}\"\n{others}\n"))?;
    cloud.start().map(drop)
}

/// Makes a node emulate its VMs, even where KVM works.
pub fn use_tcg(cloud: &Cloud, node: &str) -> anyhow::Result<()> {
    configure_agent(cloud, node, "accelerator", Path::new("tcg"))?;
    // The node can still be ready with the old agent's record.
    eventually("the node reports tcg", PATIENCE, || {
        let record = cloud.json(&["node", "show", node])?;
        anyhow::ensure!(record["accelerator"] == "tcg", "{record}");
        Ok(())
    })
}
