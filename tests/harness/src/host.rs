//! Inspects the test host: finds processes, and resources that a cluster left behind.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// A process, identified by pid and start time because pids are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    pub pid: u32,
    /// Field 22 of /proc/PID/stat.
    pub start_ticks: u64,
}

impl Process {
    /// Finds the process that currently has this pid.
    pub fn find(pid: u32) -> anyhow::Result<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // The command name may contain spaces, so count from its closing parenthesis.
        let rest = stat.rsplit_once(')').context("no command name")?.1;
        let start = rest.split_whitespace().nth(19).context("no start time")?;
        Ok(Self {
            pid,
            start_ticks: start.parse()?,
        })
    }

    /// A zombie counts as alive until its last thread exits: the main thread of a killed process
    /// becomes a zombie while other threads still hold its sockets.
    pub fn is_alive(&self) -> bool {
        let dead = fs::read_to_string(format!("/proc/{}/stat", self.pid)).is_ok_and(|stat| {
            stat.rsplit_once(')')
                .is_some_and(|(_, r)| r.starts_with(" Z"))
        });
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid));
        let zombie = dead && threads.map_or(0, Iterator::count) <= 1;
        !zombie && Self::find(self.pid).is_ok_and(|now| now == *self)
    }

    /// Whether a signal has stopped the process.
    pub fn is_paused(&self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid));
        status.is_ok_and(|status| status.contains("\nState:\tT"))
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&self) -> anyhow::Result<()> {
        self.signal(rustix::process::Signal::KILL)?;
        // Its ports stay bound until it has exited.
        for _ in 0..1_000 {
            if !self.is_alive() {
                return Ok(());
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        anyhow::bail!("process {} did not die", self.pid)
    }

    /// Sends SIGSTOP.
    pub fn pause(&self) -> anyhow::Result<()> {
        self.signal(rustix::process::Signal::STOP)
    }

    /// Sends SIGCONT.
    pub fn resume(&self) -> anyhow::Result<()> {
        self.signal(rustix::process::Signal::CONT)
    }

    /// Sends SIGINT, on which a program such as `wrk` prints its report before it ends.
    pub fn interrupt(&self) -> anyhow::Result<()> {
        self.signal(rustix::process::Signal::INT)
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) -> anyhow::Result<()> {
        self.signal(rustix::process::Signal::TERM)
    }

    /// A QEMU process's serial buffer, which has at least the output that no agent has read.
    pub fn serial_buffer(&self) -> anyhow::Result<String> {
        for entry in fs::read_dir(format!("/proc/{}/fd", self.pid))?.flatten() {
            let target = fs::read_link(entry.path()).unwrap_or_default();
            if target.to_string_lossy().starts_with("/memfd:nube-serial ") {
                return Ok(String::from_utf8_lossy(&fs::read(entry.path())?).into_owned());
            }
        }
        anyhow::bail!("process {} has no serial buffer", self.pid)
    }

    fn signal(&self, signal: rustix::process::Signal) -> anyhow::Result<()> {
        anyhow::ensure!(self.is_alive(), "process {} is gone already", self.pid);
        let raw = i32::try_from(self.pid)?;
        let pid = rustix::process::Pid::from_raw(raw).context("pid 0")?;
        Ok(rustix::process::kill_process(pid, signal)?)
    }
}

fn processes() -> impl Iterator<Item = (u32, String)> {
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let line = fs::read(entry.path().join("cmdline")).ok()?;
            Some((pid, String::from_utf8_lossy(&line).replace('\0', " ")))
        })
}

/// The named network namespaces whose names start with `prefix`.
pub(crate) fn namespaces(prefix: &str) -> anyhow::Result<Vec<String>> {
    let directory = Path::new("/run/netns");
    let mut names = Vec::new();
    if directory.exists() {
        for entry in fs::read_dir(directory)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
    }
    names.retain(|name| name.starts_with(prefix));
    Ok(names)
}

/// Finds the QEMU process of a VM.
pub fn guest_of(instance_id: &str) -> anyhow::Result<Process> {
    let hex = instance_id.trim_start_matches("i-");
    let mut found = processes()
        .filter(|(_, line)| line.contains("qemu-system") && line.contains(hex))
        .map(|(pid, _)| pid);
    let pid = found
        .next()
        .with_context(|| format!("no QEMU process for {instance_id}"))?;
    anyhow::ensure!(
        found.next().is_none(),
        "{instance_id} has two QEMU processes"
    );
    Process::find(pid)
}

/// Finds the shim process of a container.
pub fn shim_of(instance_id: &str) -> anyhow::Result<Process> {
    in_cgroup_of(instance_id, "nube-container")
}

/// Finds the `swtpm` process of a VM.
pub fn tpm_of(instance_id: &str) -> anyhow::Result<Process> {
    in_cgroup_of(instance_id, "swtpm")
}

fn in_cgroup_of(instance_id: &str, program: &str) -> anyhow::Result<Process> {
    let hex = instance_id.trim_start_matches("i-");
    for entry in fs::read_dir("/proc")?.flatten() {
        let read = |file| fs::read_to_string(entry.path().join(file)).unwrap_or_default();
        if read("comm").trim() == program && read("cgroup").contains(hex) {
            let found = Process::find(entry.file_name().to_string_lossy().parse()?);
            // An exited process stays in its cgroup until it is reaped.
            if let Some(found) = found.ok().filter(Process::is_alive) {
                return Ok(found);
            }
        }
    }
    anyhow::bail!("{instance_id} has no {program} process")
}

/// Lists the QEMU processes on this host, each with its instance id.
pub fn machines() -> Vec<(String, Process)> {
    let named = processes().filter_map(|(pid, line)| {
        let (_, rest) = line.split_once(" guest=")?;
        let (instance, _) = rest.split_once(',')?;
        // Skip processes that have exited since the scan.
        Some((instance.to_owned(), Process::find(pid).ok()?))
    });
    named.filter(|(_, process)| process.is_alive()).collect()
}

/// Processes, files, network devices, network namespaces and cgroups whose names contain a string.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Leftovers(pub Vec<String>);

impl Leftovers {
    /// Searches for `text`, such as an instance's hex id, on the host and under `dirs`.
    pub fn of(text: &str, dirs: &[&Path]) -> Self {
        let mut found = Vec::new();
        let own = std::process::id();
        for (pid, line) in processes() {
            if pid != own && line.contains(text) {
                found.push(format!("process {pid}: {line}"));
            }
        }
        // Network devices in other namespaces are removed with those namespaces.
        let places = ["/run/netns", "/sys/fs/cgroup", "/sys/class/net"].map(PathBuf::from);
        for place in places
            .iter()
            .map(PathBuf::as_path)
            .chain(dirs.iter().copied())
        {
            walk(place, text, 8, &mut found);
        }
        Self(found)
    }

    /// Fails with the list of leftovers, if there are any.
    pub fn none(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.0.is_empty(), "left behind:\n{}", self.0.join("\n"));
        Ok(())
    }
}

fn walk(dir: &Path, text: &str, depth: u32, found: &mut Vec<String>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().contains(text) {
            found.push(path.display().to_string());
        }
        let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
        if is_dir && depth > 0 {
            walk(&path, text, depth - 1, found);
        }
    }
}
