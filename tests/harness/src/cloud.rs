//! A test cluster driven through `cloudctl`, from `up` to `down --purge`.

mod shared;

pub use shared::SHARED_CLUSTER;

use std::ffi::OsStr;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use crate::host::Process;
use crate::run::{Finished, eventually, run};
use crate::storage::text;
use crate::{Cloudctl, TestDir, lab, shell};

/// Fits a dozen micro guests, but not an n1.large.
const NODE_MEMORY_MIB: &str = "3072";
/// By default a node offers a share of the free space, so a launch would fit on one machine and not
/// on another. Disks are thin, and the tests fill little of them.
const NODE_DISK_OPTION: &str = "--disk-mib-per-node=65536";

#[derive(Debug, Clone, Copy)]
pub struct Size {
    pub controllers: u32,
    pub nodes: u32,
}

impl Default for Size {
    fn default() -> Self {
        Self {
            controllers: 3,
            nodes: 2,
        }
    }
}

/// A running cluster. Dropping it removes everything that it created.
pub struct Cloud {
    home: TestDir,
    dir: PathBuf,
    size: Size,
    base_port: u16,
    /// The test's own project, if the cluster is a shared one.
    project: Option<String>,
}

/// The root of the checkout.
pub fn workspace() -> PathBuf {
    let harness = Path::new(env!("CARGO_MANIFEST_DIR"));
    harness.ancestors().nth(2).unwrap_or(harness).to_owned()
}

/// The directory with this build's binaries. Test executables are in its `deps/`.
fn binaries() -> anyhow::Result<PathBuf> {
    let mut directory = std::env::current_exe()?;
    directory.pop();
    if directory.ends_with("deps") {
        directory.pop();
    }
    Ok(directory)
}

/// Cargo's target directory for this build.
pub fn target_directory() -> anyhow::Result<PathBuf> {
    let mut directory = binaries()?;
    directory.pop();
    Ok(directory)
}

/// Finds a binary of the same build.
pub fn bin(name: &str) -> anyhow::Result<PathBuf> {
    let path = binaries()?.join(name);
    anyhow::ensure!(
        path.exists(),
        "{} is missing: run `cargo build`",
        path.display()
    );
    Ok(path)
}

/// A command without the variables that could lead it to the cluster of the user who runs the tests.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let starts = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        if ["NUBE_", "XDG_"].iter().any(starts) {
            command.env_remove(&name);
        }
    }
    command
}

/// `cloudctl` with this home, and without the settings of the user who runs the tests.
pub(crate) fn cloudctl(home: &Path) -> anyhow::Result<Command> {
    let mut command = clean_command(bin("cloudctl")?);
    command.env("HOME", home);
    Ok(command)
}

/// Picks a random unused port range. Controllers serve the API from the base port up, metrics
/// from the base port plus 101, and the console from the base port plus 1000. The candidates are
/// spaced so that two clusters share a port only if they have the same base.
fn free_base_port() -> anyhow::Result<u16> {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let below = |end: u16| rand::random::<u16>() % end;
    let candidate = || 20_000 + below(6) * 2_000 + below(5) * 200 + below(10) * 10;
    let offsets = || (0..7).chain(101..108).chain(1_000..1_007);
    std::iter::repeat_with(candidate)
        .take(100)
        .find(|base| offsets().all(|offset| is_free(base + offset)))
        .context("no free port range after 100 attempts")
}

/// The directory that `cargo xtask image micro` builds.
pub fn micro_image() -> anyhow::Result<PathBuf> {
    image("micro")
}

/// The directory that `cargo xtask image NAME` builds.
pub fn image(name: &str) -> anyhow::Result<PathBuf> {
    let dir = workspace().join("target/images").join(name).canonicalize();
    dir.with_context(|| format!("no such image: run `cargo xtask image {name}`"))
}

impl Cloud {
    /// Runs `cloudctl up`, imports the micro image and generates an SSH key.
    pub fn up(size: Size) -> anyhow::Result<Self> {
        let cloud = Self::up_bare(size)?;
        cloud.import("micro")?;
        cloud.ctl(&["ssh-key", "generate", "me"])?;
        Ok(cloud)
    }

    /// Runs `cloudctl up` without importing an image or generating a key.
    pub fn up_bare(size: Size) -> anyhow::Result<Self> {
        let cloud = Self::empty(size)?;
        cloud.start()?;
        Ok(cloud)
    }

    /// Picks a directory and ports without starting anything, for `cluster restore`.
    pub fn empty(size: Size) -> anyhow::Result<Self> {
        Self::empty_in(std::env::temp_dir(), size)
    }

    /// Like [`Self::empty`], in the given parent directory.
    pub fn empty_in(place: impl AsRef<Path>, size: Size) -> anyhow::Result<Self> {
        let home = TestDir::create_in(place.as_ref(), "cloud")?;
        Ok(Self {
            dir: home.path().join("cell"),
            home,
            size,
            base_port: free_base_port()?,
            project: None,
        })
    }

    /// Runs `cluster restore` into this cluster's directory, without starting the cluster.
    pub fn restore(&self, file: &Path, secret: &Path, replace: bool) -> anyhow::Result<Finished> {
        let port = self.base_port.to_string();
        let controllers = self.size.controllers.to_string();
        let mut command = self.command(&["cluster", "restore"])?;
        command.arg(file).arg("--secret").arg(secret);
        command.args(["--base-port", &port, "--controllers", &controllers]);
        if replace {
            command.arg("--replace");
        }
        command.args(["-o", "json"]);
        run(&mut command)
    }

    /// Writes an executable shell script to the scratch directory, and returns its path.
    pub fn script(&self, name: &str, lines: &str) -> anyhow::Result<String> {
        let path = self.scratch().join(name);
        fs::write(&path, format!("#!/bin/sh\n{lines}\n"))?;
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        Ok(path.display().to_string())
    }

    /// Runs `cloud-controller`.
    pub fn controller(&self, args: &[&str]) -> anyhow::Result<Finished> {
        run(Command::new(bin("cloud-controller")?).args(args))
    }

    /// Replaces the operator's certificate by one from the CA's key.
    pub fn certify_operator(&self) -> anyhow::Result<()> {
        let mut command = Command::new(bin("cloud-controller")?);
        command.args(["certify-operator", "--config"]);
        command.arg(self.dir.join("controller-1/controller.toml"));
        command.arg("--out").arg(self.dir.join("pki"));
        // Each further revocation within a second also covers one more second.
        eventually("the certificate works", Duration::from_secs(30), || {
            run(&mut command)?.ok()?;
            self.ctl(&["whoami"]).map(drop)
        })
    }

    /// Writes a file for `--config` that uses the access key in `token`. Returns its path.
    pub fn config_with_token(&self, token: &Path) -> anyhow::Result<String> {
        let file = token.with_extension("toml");
        let ca = self.dir.join("pki/ca.pem");
        let port = self.base_port;
        let ca = ca.display();
        let token = token.display();
        let endpoints = format!("endpoints = [\"127.0.0.1:{port}\"]");
        fs::write(
            &file,
            format!("{endpoints}\nca = \"{ca}\"\ntoken_file = \"{token}\"\n"),
        )?;
        Ok(file.display().to_string())
    }

    /// Writes a file for `--config` that names only `controller-NUMBER`. With `discover`, the
    /// client falls back to the others once it has had a response. Returns the file's path.
    pub fn config_for(&self, number: u16, discover: bool) -> anyhow::Result<String> {
        let text = fs::read_to_string(self.dir.join("client.toml"))?;
        let rest = text.split_once(']').context("a list of endpoints")?.1;
        let port = self.base_port + number - 1;
        let file = self.dir.join(format!("client-{number}.toml"));
        let only = format!("discover = {discover}\nendpoints = [\"127.0.0.1:{port}\"]");
        fs::write(&file, format!("{only}{rest}"))?;
        Ok(file.display().to_string())
    }

    /// Runs `cloudctl up`, which starts the processes that are not running.
    pub fn start(&self) -> anyhow::Result<String> {
        self.start_with(&["--memory-mib-per-node", NODE_MEMORY_MIB])
    }

    /// Like [`Self::start`], with other arguments for the host size.
    pub fn start_with(&self, more: &[&str]) -> anyhow::Result<String> {
        let controllers = self.size.controllers.to_string();
        let nodes = self.size.nodes.to_string();
        let port = self.base_port.to_string();
        let up = ["up", "--controllers", &controllers, "--nodes", &nodes];
        self.ctl(&[&up[..], &["--base-port", &port], more].concat())
    }

    /// Restarts the agents so that they build no boot snapshot before an image's first launch. For
    /// tests that expect that launch to boot, and for measurements.
    pub fn without_prepared_snapshots(self) -> anyhow::Result<Self> {
        for node in (1..=self.size.nodes).map(|n| format!("node-{n}")) {
            self.process(&node)?.kill()?;
            let file = self.dir.join(node).join("agent.toml");
            let text = fs::read_to_string(&file)?;
            fs::write(file, format!("prepare_boot_snapshots = false\n{text}"))?;
        }
        self.start_with(&[])?;
        Ok(self)
    }

    /// Restarts a node with the simulated driver, in the zone [`lab::ZONE_SIMULATED`].
    pub fn simulate(&self, node: &str) -> anyhow::Result<()> {
        self.process(node)?.kill()?;
        let file = self.dir.join(node).join("agent.toml");
        let zone = lab::ZONE_SIMULATED;
        let settings = format!(
            "driver = 'simulated'\nzone = '{zone}'\nvcpus = 4096\n\
             memory_mib = 10000000\ndisk_mib = 10000000\n"
        );
        let key = |line: &str| line.split(' ').next().map(str::to_owned);
        let keys: Vec<_> = settings.lines().map(key).collect();
        let text = fs::read_to_string(&file)?;
        let others: Vec<_> = text
            .lines()
            .filter(|line| !keys.contains(&key(line)))
            .collect();
        fs::write(file, settings + &others.join("\n"))?;
        self.start()?;
        self.until("the simulated host is ready", || {
            let shown = self.json(&["node", "show", node])?;
            let is_ready = shown["state"] == "NODE_STATE_READY" && shown["zone"] == zone;
            anyhow::ensure!(is_ready, "{shown}");
            Ok(())
        })
    }

    /// Runs `cloudctl up` with a failpoint, such as `disk-copied@1`, in the processes it starts.
    pub fn start_to_crash(&self, point: &str) -> anyhow::Result<()> {
        let controllers = self.size.controllers;
        let nodes = self.size.nodes;
        let mut up = self.command(&["up", "--base-port", &self.base_port.to_string()])?;
        up.args(["--controllers", &controllers.to_string()]);
        up.args(["--nodes", &nodes.to_string()]);
        run(up.env("NUBE_FAILPOINT", point))?.ok().map(drop)
    }

    pub fn dir(&self) -> PathBuf {
        self.dir.clone()
    }

    /// A directory for the test's own files, removed with the cluster.
    pub fn scratch(&self) -> &Path {
        self.home.path()
    }

    pub fn base_port(&self) -> u16 {
        self.base_port
    }

    /// Where `controller-NUMBER` serves the web console. The first controller is number 1.
    pub fn console_address(&self, number: u16) -> SocketAddr {
        ([127, 0, 0, 1], self.base_port + 999 + number).into()
    }

    /// Builds a `cloudctl` command without running it.
    pub fn command(&self, args: &[&str]) -> anyhow::Result<Command> {
        let mut command = cloudctl(self.home.path())?;
        command.arg("--dir").arg(&self.dir);
        if let Some(project) = &self.project {
            command.args(["--project", project]);
        }
        command.args(args);
        let makes_nodes = matches!(args, ["up", ..] | ["cluster", "restore", ..]);
        let has_disk_size = args
            .iter()
            .any(|arg| arg.starts_with("--disk-mib-per-node"));
        if makes_nodes && !has_disk_size {
            command.arg(NODE_DISK_OPTION);
        }
        Ok(command)
    }

    /// Runs `cloudctl` without checking the exit code.
    pub fn try_ctl(&self, args: &[&str]) -> anyhow::Result<Finished> {
        run(&mut self.command(args)?)
    }

    pub fn ctl(&self, args: &[&str]) -> anyhow::Result<String> {
        self.try_ctl(args)?.ok()
    }

    /// Runs `cloudctl -o json` and parses the output.
    pub fn json(&self, args: &[&str]) -> anyhow::Result<Value> {
        Cloudctl::json(self, args)
    }

    /// Imports an image that `cargo xtask image NAME` built.
    pub fn import(&self, name: &str) -> anyhow::Result<()> {
        let path = image(name)?;
        let path = path.to_str().context("a UTF-8 path")?;
        self.ctl(&["image", "import", path]).map(drop)
    }

    /// Launches a micro instance, waits for its SSH server and returns its record.
    pub fn launch(&self, name: &str) -> anyhow::Result<Value> {
        self.ctl(&["launch", "micro", "--name", name])?;
        self.json(&["show", name])
    }

    /// Runs a command in a guest and returns its trimmed output.
    pub fn ssh(&self, name: &str, command: &[&str]) -> anyhow::Result<String> {
        Cloudctl::ssh(self, name, command)
    }

    /// Waits until an instance reaches a state, such as `INSTANCE_STATE_RUNNING`.
    pub fn wait_state(&self, instance: &str, state: &str) -> anyhow::Result<Value> {
        eventually(
            &format!("{instance} becomes {state}"),
            Duration::from_secs(120),
            || {
                let now = self.json(&["show", instance])?;
                anyhow::ensure!(
                    now["state"] == state,
                    "it is {}: {}",
                    now["state"],
                    now["reason"]
                );
                Ok(now)
            },
        )
    }

    /// The process of `controller-N` or `node-N`.
    pub fn process(&self, member: &str) -> anyhow::Result<Process> {
        anyhow::ensure!(
            self.project.is_none(),
            "the processes of a shared cluster are not this test's: use `Cloud::up`"
        );
        let path = self.dir().join(member).join("pid");
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let pid = text
            .split_whitespace()
            .next()
            .context("an empty pid file")?;
        Process::find(pid.parse()?)
    }

    /// The names of all controllers and nodes.
    pub fn members(&self) -> Vec<String> {
        let controllers = (1..=self.size.controllers).map(|n| format!("controller-{n}"));
        controllers
            .chain((1..=self.size.nodes).map(|n| format!("node-{n}")))
            .collect()
    }

    /// Waits for a leader and returns its member id.
    pub fn leader(&self) -> anyhow::Result<u64> {
        eventually("a leader", Duration::from_secs(30), || {
            let cluster = self.json(&["cluster", "status"])?;
            let id = cluster["leader_id"].as_str().unwrap_or("0").parse()?;
            anyhow::ensure!(id != 0, "no leader");
            Ok(id)
        })
    }

    /// The hash of the replicated state, excluding the log index and time.
    pub fn state_hash(&self) -> anyhow::Result<String> {
        let cluster = self.json(&["cluster", "status"])?;
        Ok(cluster["state_hash"]
            .as_str()
            .context("no state hash")?
            .to_owned())
    }

    /// Checks that replaying the log gives exactly the same bill.
    pub fn verify_bill(&self) -> anyhow::Result<()> {
        Cloudctl::verify_bill(self)
    }

    /// Strings that identify this cluster's resources on the host: its directory, its id and its
    /// node ids.
    pub fn marks(&self) -> anyhow::Result<Vec<String>> {
        let quoted = |file: PathBuf, key: &str| -> anyhow::Result<String> {
            let text = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
            let line = text.lines().find(|line| line.starts_with(key));
            let value = line.and_then(|line| line.split('"').nth(1));
            Ok(value
                .with_context(|| format!("{key} in {}", file.display()))?
                .to_owned())
        };
        let mut marks = vec![self.dir().display().to_string()];
        marks.push(quoted(self.dir().join("nube.cell"), "id")?);
        for node in 1..=self.size.nodes {
            let id = quoted(
                self.dir().join(format!("node-{node}/agent.toml")),
                "node_id",
            )?;
            marks.push(id.trim_start_matches("n-").to_owned());
        }
        Ok(marks)
    }

    /// Drops or passes all packets between the first two nodes. Both still reach the controllers.
    pub fn cut_nodes_apart(&self, is_cut: bool) -> anyhow::Result<()> {
        let id = self.marks()?.swap_remove(1);
        for (index, other) in ["node-2", "node-1"].into_iter().enumerate() {
            let address = text(&self.json(&["node", "show", other])?, "overlay_address")?;
            let senders = Vec::from_iter(is_cut.then_some(address));
            let rules = lab::cuts::rules(&senders, 0);
            shell(&format!(
                "ip netns exec nube-{id}-{index} nft -f - <<'END'\n{rules}END"
            ))?;
        }
        Ok(())
    }

    /// Runs `down --purge --yes`, which fails if anything remains.
    pub fn purge(&self) -> anyhow::Result<String> {
        self.ctl(&["down", "--purge", "--yes"])
    }
}

impl Drop for Cloud {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        let removed = match self.dir.starts_with(self.home.path()) {
            true if self.dir.exists() => self.purge().map(drop),
            true => Ok(()),
            false => self.delete_instances(),
        };
        if let Err(error) = removed {
            eprintln!("the test's cloud was not removed: {error:#}");
        }
    }
}

impl Cloud {
    /// Prints the tail of each log, so that a failure can be diagnosed from the test output.
    pub fn print_logs(&self) {
        const LINES: usize = 25;
        for member in self.members() {
            let text = fs::read(self.dir().join(&member).join("log")).unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("--- {member}");
            for line in &lines[lines.len().saturating_sub(LINES)..] {
                eprintln!("{line}");
            }
        }
    }
}
