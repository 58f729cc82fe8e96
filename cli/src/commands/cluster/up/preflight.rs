//! Checks this host before `up` starts anything. Reports missing requirements, with the packages
//! that provide them, and degraded features.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nube_client::error::{Error, Result};
use nube_os::needs::{self, Missing, Use};
use nube_os::problem::Problem;

use super::layout::{LocalCluster, binary};
use super::process::Process;
use crate::commands::cluster::system;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Requirements without which the cluster cannot start.
    pub missing: Vec<String>,
    /// Problems that only degrade the cluster.
    pub degraded: Vec<String>,
    /// Traffic that another firewall on this host drops.
    pub firewall: Vec<Problem>,
}

const MEMORY_MIB_MIN: u64 = 1024;
const DISK_MIB_MIN: u64 = 2048;

impl Report {
    /// Lists all missing requirements in one error, so that they can be fixed together.
    pub fn into_result(self) -> Result<()> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let error = Error::failed("this host cannot run a cluster yet");
        let error = self
            .missing
            .iter()
            .fold(error, |error, line| error.detail(line));
        Err(error.hint("fix these and run `cloudctl up` again"))
    }
}

/// Runs all checks without changing anything.
pub fn check(dir: &Path, cluster: &LocalCluster, starts_fresh: bool) -> Report {
    let mut report = Report::default();
    if !rustix::process::geteuid().is_root() {
        report
            .missing
            .push("root: needed to create networks and run guests".to_owned());
    }
    let programs = programs_missing();
    for Missing { proof, purpose, .. } in &programs {
        report
            .missing
            .push(format!("missing: {proof}, which {purpose}"));
    }
    if !programs.is_empty() {
        // The first guest also needs an image.
        let command = needs::install_command(&[Use::Host, Use::Image]);
        report.missing.push(format!("install them with: {command}"));
    }
    for name in ["cloud-controller", "cloud-agent"] {
        if let Err(error) = binary(name) {
            report.missing.push(
                error
                    .render()
                    .trim_start_matches("error: ")
                    .trim_end()
                    .to_owned(),
            );
        }
    }
    for (path, what) in [
        ("/dev/net/tun", "taps of guests: modprobe tun"),
        ("/proc/self/ns/net", "network namespaces"),
        (
            "/sys/fs/cgroup",
            "limits of guests: mount the cgroup file system",
        ),
    ] {
        if !Path::new(path).exists() {
            report.missing.push(format!("{path}: {what}"));
        }
    }
    if report.missing.is_empty() {
        try_host(&mut report);
        report.firewall = cluster.firewall_problems();
    }
    free_space(dir, &mut report);
    ports(dir, cluster, starts_fresh, &mut report);
    accelerator(&mut report);
    report
}

fn try_host(report: &mut Report) {
    match system::agent_check() {
        Err(error) => report.missing.push(error.render().trim_end().to_owned()),
        Ok(problems) => {
            for problem in problems {
                match system::is_warning(&problem) {
                    true => report.degraded.extend(system::lines(&problem)),
                    false => report.missing.extend(system::lines(&problem)),
                }
            }
        }
    }
}

/// Required programs that are not installed.
pub fn programs_missing() -> Vec<Missing> {
    needs::missing(&[Use::Host])
}

/// `MemAvailable` of /proc/meminfo.
pub fn memory_free_mib() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or_default() / 1024
}

/// Free space of the file system that will hold the directory.
pub fn disk_free_mib(dir: &Path) -> u64 {
    let existing = dir
        .ancestors()
        .find(|path| path.exists())
        .unwrap_or(Path::new("/"));
    let free = rustix::fs::statvfs(existing).map(|stat| stat.f_bavail * stat.f_frsize);
    free.unwrap_or_default() / (1024 * 1024)
}

fn free_space(dir: &Path, report: &mut Report) {
    let memory = memory_free_mib();
    let disk = disk_free_mib(dir);
    if memory < MEMORY_MIB_MIN {
        report.missing.push(format!(
            "memory: {memory} MiB free, {MEMORY_MIB_MIN} MiB needed"
        ));
    }
    if disk < DISK_MIB_MIN {
        let text = format!(
            "disk: {disk} MiB free under {}, {DISK_MIB_MIN} needed",
            dir.display()
        );
        report.missing.push(text);
    }
}

/// Checks the ports of the controllers that are about to start.
fn ports(dir: &Path, cluster: &LocalCluster, starts_fresh: bool, report: &mut Report) {
    let names = cluster.controller_names(dir);
    let next = match starts_fresh {
        true => "choose another with --base-port",
        false => "this cluster needs it: stop the program that `ss -ltnp` shows there",
    };
    for number in 1..=cluster.controllers {
        let name = format!("controller-{number}");
        let port = cluster.port(number);
        let starts = names.contains(&name) && !Process::in_directory(&dir.join(&name)).is_running();
        if starts && TcpListener::bind(("127.0.0.1", port)).is_err() {
            let line = format!("port {port} is in use; {next}");
            report.missing.push(line);
        }
        // An existing cluster may have another console address, or none.
        let console = nube_console::address_beside(&format!("127.0.0.1:{port}"));
        let console = console.filter(|_| starts_fresh);
        let problem = console.and_then(|address| system::console_taken(&address));
        report
            .degraded
            .extend(problem.iter().flat_map(system::lines));
    }
}

/// Uses the agent's probe: `/dev/kvm` may open even if KVM does not work, and broken KVM may hang
/// the calling process.
fn accelerator(report: &mut Report) {
    let Ok(agent) = binary("cloud-agent") else {
        return;
    };
    if probe(&agent).unwrap_or(false) {
        return;
    }
    report.degraded.push(
        "no working KVM: guests run emulated (tcg), slower, and isolated from each other only as \
         far as QEMU goes"
            .to_owned(),
    );
}

/// Whether a small guest runs on KVM, tried by the agent in a process of its own.
pub fn probe(agent: &Path) -> std::io::Result<bool> {
    const DEADLINE: Duration = Duration::from_secs(15);
    let mut child = Command::new(agent)
        .arg("kvm-probe")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let begun = Instant::now();
    while begun.elapsed() < DEADLINE {
        if let Some(status) = child.try_wait()? {
            return Ok(status.success());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    child.kill()?;
    child.wait()?;
    Ok(false)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn everything_missing_is_reported_at_once() {
        let report = Report {
            missing: vec!["a: x".to_owned(), "b: y".to_owned()],
            ..Report::default()
        };
        let text = report.into_result().expect_err("missing").render();
        assert!(text.contains("a: x") && text.contains("b: y"), "{text}");
        assert!(Report::default().into_result().is_ok());
    }

    #[test]
    fn the_machine_has_memory_and_disk() {
        assert!(memory_free_mib() > 0);
        assert!(disk_free_mib(Path::new("/nonexistent/deep/dir")) > 0);
    }
}
