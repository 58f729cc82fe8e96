//! A cluster whose binaries can be swapped for another release's. It runs in its own network
//! namespace, so the addresses and ports in a fixture are always free.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nube_harness::{Finished, Process, RECORDED_HOME, TestDir, eventually, run};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde_json::Value;

use crate::programs::Programs;

/// The subnet index also selects the guests' user ids, which no namespace separates. Other
/// tests take the lowest free index.
const RECORDED_SUBNET: u8 = 199;
/// Only stops a hung test.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// Runs `test` in a new network namespace, which its threads and processes inherit.
pub fn isolated<T: Send>(test: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let inside = || {
        // SAFETY: only unsharing the file descriptor table is unsound.
        unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.context("needs root")?;
        ip("link set lo up")?;
        test()
    };
    std::thread::scope(|scope| scope.spawn(inside).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn ip(line: &str) -> Result<()> {
    run(Command::new("ip").args(line.split(' ')))?
        .ok()
        .map(drop)
}

fn lock_file(subnet: u8) -> Result<File> {
    let path = format!("{RECORDED_HOME}-{subnet}.lock");
    File::create(&path).context(path)
}

/// Stopped and removed when dropped.
pub struct Cluster {
    pub programs: Programs,
    home: TestDir,
    /// The index and the lock on it; absent if the cluster runs no agents.
    subnet: Option<(u8, File)>,
}

impl Cluster {
    /// An empty temporary directory, with a subnet of its own.
    pub fn new(programs: Programs) -> Result<Self> {
        for index in RECORDED_SUBNET + 1..=254 {
            let lock = lock_file(index)?;
            if lock.try_lock().is_ok() {
                return Self::temporary(programs, &std::env::temp_dir(), Some((index, lock)));
            }
        }
        bail!("no subnet is free")
    }

    /// An empty directory below `place`, for a fixture's controllers without its agents.
    pub fn without_agents(programs: Programs, place: &Path) -> Result<Self> {
        let cluster = Self::temporary(programs, place, None)?;
        cluster.add_listen_address().map(|()| cluster)
    }

    /// Controllers also listen on an address that `cloudctl up` normally creates.
    pub fn add_listen_address(&self) -> Result<()> {
        let subnet = self.subnet.as_ref().map_or(RECORDED_SUBNET, |own| own.0);
        ip(&format!("address add 10.213.{subnet}.1/32 dev lo"))
    }

    fn temporary(programs: Programs, place: &Path, subnet: Option<(u8, File)>) -> Result<Self> {
        Ok(Self {
            programs,
            home: TestDir::create_in(place, "release")?,
            subnet,
        })
    }

    /// The empty directory in which fixtures are recorded. Agent records and disks contain absolute
    /// paths, so a fixture's guests start only there. Waits until it is free.
    pub fn at_recorded_path(programs: Programs) -> Result<Self> {
        let lock = lock_file(RECORDED_SUBNET)?;
        lock.lock()?;
        Ok(Self {
            programs,
            home: TestDir::at_recorded_path()?,
            subnet: Some((RECORDED_SUBNET, lock)),
        })
    }

    /// `HOME` and working directory of every command.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    pub fn dir(&self) -> PathBuf {
        self.home().join("cluster")
    }

    /// One of `programs`, with the words of `line` as its arguments.
    pub fn command(&self, programs: &Programs, name: &str, line: &str) -> Command {
        let mut command = programs.command(name);
        command.args(line.split_whitespace());
        command.current_dir(self.home()).env("HOME", self.home());
        command.env("NUBE_DIR", self.dir());
        command
    }

    pub fn try_ctl(&self, line: &str) -> Result<Finished> {
        run(&mut self.command(&self.programs, "cloudctl", line))
    }

    pub fn ctl(&self, line: &str) -> Result<String> {
        self.try_ctl(line)?.ok()
    }

    pub fn json(&self, line: &str) -> Result<Value> {
        let text = self.ctl(&format!("{line} -o json"))?;
        serde_json::from_str(&text).with_context(|| format!("`{line}` printed: {text}"))
    }

    /// The arguments of `up` and `cluster restore` for a new cluster.
    pub fn sizes(&self, controllers: u32, nodes: u32) -> Result<String> {
        let (subnet, _) = self.subnet.as_ref().context("it has no subnet")?;
        let mut sizes = format!(
            "--controllers {controllers} --nodes {nodes} --subnet-index {subnet} \
             --memory-mib-per-node 2048 --vcpus-per-node 8"
        );
        // Without this, what fits depends on the machine's free space. The first release, which
        // has no containers either, lacks the option.
        if self.programs.has_containers()? {
            sizes.push_str(" --disk-mib-per-node 65536");
        }
        Ok(sizes)
    }

    /// Imports an image of the cluster's version.
    pub fn import(&self, name: &str) -> Result<()> {
        let mut import = self.command(&self.programs, "cloudctl", "image import");
        run(import.arg(self.programs.image(name)?))?.ok().map(drop)
    }

    /// `controller-1`, `controller-2` and so on.
    pub fn controllers(&self) -> Vec<String> {
        let names = (1..).map(|number| format!("controller-{number}"));
        names
            .take_while(|name| self.dir().join(name).exists())
            .collect()
    }

    /// The command that runs a controller as its service does.
    pub fn controller(&self, name: &str) -> Command {
        let mut command = self.command(&self.programs, "cloud-controller", "run --config");
        command.arg(self.dir().join(name).join("controller.toml"));
        command
    }

    /// Starts the controllers without `cloudctl up`, and waits for a leader.
    pub fn start_controllers(&self) -> Result<()> {
        for name in self.controllers() {
            let dir = self.dir().join(&name);
            let log = File::create(dir.join("log"))?;
            let mut command = self.controller(&name);
            command.stdin(Stdio::null()).stdout(log.try_clone()?);
            let mut child = command.stderr(log).spawn()?;
            let Process { pid, start_ticks } = Process::find(child.id())?;
            fs::write(dir.join("pid"), format!("{pid} {start_ticks}\n"))?;
            std::thread::spawn(move || child.wait());
        }
        eventually("a leader", PATIENCE, || {
            for name in self.controllers() {
                if self.process(&name).is_err() {
                    return Ok(Err(anyhow::anyhow!("{name} exited")));
                }
            }
            self.ctl("project list --timeout 2").map(|_| Ok(()))
        })?
    }

    /// The running process of `controller-N` or `node-N`.
    pub fn process(&self, member: &str) -> Result<Process> {
        let text = fs::read_to_string(self.dir().join(member).join("pid"))?;
        let (pid, start_ticks) = text.trim().split_once(' ').context("a pid file")?;
        let process = Process {
            pid: pid.parse()?,
            start_ticks: start_ticks.parse()?,
        };
        anyhow::ensure!(process.is_alive(), "{member} is not running");
        Ok(process)
    }

    /// Sends SIGTERM and waits for the exit.
    pub fn stop(&self, member: &str) -> Result<()> {
        let process = self.process(member)?;
        process.terminate()?;
        eventually(&format!("{member} exits"), PATIENCE, || {
            anyhow::ensure!(!process.is_alive(), "it is running");
            Ok(())
        })
    }

    /// Waits until a command succeeds in the guest, and returns its output.
    pub fn ssh(&self, instance: &str, command: &str) -> Result<String> {
        eventually(&format!("`{command}` in {instance}"), PATIENCE, || {
            self.ctl(&format!("ssh {instance} -- {command}"))
        })
    }

    pub fn verify_bill(&self) -> Result<Value> {
        let verified = self.json("bill verify")?;
        anyhow::ensure!(verified["exact"] == true, "not exact: {verified:#}");
        Ok(verified)
    }

    /// The end of each process's log, for a failure message.
    pub fn logs(&self) -> String {
        let mut text = String::new();
        let nodes = ["node-1", "node-2"].map(String::from);
        for member in self.controllers().into_iter().chain(nodes) {
            if let Ok(log) = fs::read_to_string(self.dir().join(&member).join("log")) {
                let lines: Vec<&str> = log.lines().collect();
                let end = lines[lines.len().saturating_sub(15)..].join("\n");
                text += &format!("--- {member}\n{end}\n");
            }
        }
        text
    }

    /// Prints the logs if `test` fails.
    pub fn check<T>(&mut self, test: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        test(self).inspect_err(|_| eprintln!("{}", self.logs()))
    }

    fn remove(&self) -> Result<()> {
        if self.subnet.is_none() {
            // `down` would remove the hosts of another test that has opened the same fixture.
            for name in self.controllers() {
                self.process(&name).map_or(Ok(()), |found| found.kill())?;
            }
        } else if self.dir().join("nube.cell").exists() {
            self.ctl("down --purge --yes")?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("the cluster was not removed: {error:#}");
        }
    }
}
