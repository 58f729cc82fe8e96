//! Turns the facts that `machine` collected about this host into checks. Performs no I/O.

use std::time::Duration;

use nube_os::needs::{self, Missing};
use nube_os::problem::Problem;
use nube_present::health::Check;

const AREA: &str = "host";
const MEMORY_MIB_MIN: u64 = 1_024;
/// Logs, snapshots and guests' disks grow; a full log stops writes.
const DISK_MIB_MIN: u64 = 2_048;
const DISK_PERCENT_MIN: u64 = 10;
/// With less free space than this, the check fails instead of warning.
const DISK_MIB_CRITICAL: u64 = DISK_MIB_MIN / 4;
/// A lower limit on network namespaces gets a warning, because it limits the networks.
const NAMESPACES_MIN: u64 = 64;
/// Tunnels, sessions and guests all need file descriptors.
const FILES_MIN: u64 = 4_096;
/// The fsync latency that etcd recommends for its log.
const SYNC_SLOW: Duration = Duration::from_millis(10);
/// Close to the election timeout, so leaders lose their leadership.
const SYNC_BAD: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cgroups {
    /// The unified hierarchy.
    V2,
    /// One hierarchy per controller.
    V1,
    Missing,
}

#[derive(Debug, Clone)]
pub struct Disk {
    /// Display name: `controller-1`, or a path.
    pub name: String,
    pub free_mib: u64,
    pub size_mib: u64,
    /// Median and maximum latency of small synced writes; `None` if the directory is not writable.
    pub sync: Option<(Duration, Duration)>,
}

#[derive(Debug, Clone)]
pub struct Facts {
    pub root: bool,
    /// Required programs that are not installed.
    pub missing: Vec<Missing>,
    /// First line of `qemu-system-x86_64 --version`.
    pub qemu: Option<String>,
    /// First line of `nft --version`, and whether the kernel listed its rules.
    pub nftables: Option<(String, bool)>,
    /// Result of the agent's KVM probe; `None` if no agent is installed next to cloudctl.
    pub kvm: Option<bool>,
    pub cgroups: Cgroups,
    /// Limit on network namespaces; `None` if the kernel does not support them.
    pub namespaces_max: Option<u64>,
    /// Modules that are neither loaded nor built in.
    pub modules_missing: Vec<&'static str>,
    pub files_max: u64,
    pub memory_free_mib: u64,
    pub disks: Vec<Disk>,
    /// Problems with cgroups, devices, QEMU and the firewall. Collected only as root.
    pub problems: Vec<Problem>,
}

pub fn check(facts: &Facts) -> Vec<Check> {
    let mut checks = vec![
        programs(facts),
        kvm(facts.kvm),
        nftables(facts),
        cgroups(facts.cgroups),
        namespaces(facts),
        modules(facts),
        limits(facts.files_max),
        memory(facts.memory_free_mib),
    ];
    // A reported problem replaces the general check of the same name.
    for problem in &facts.problems {
        checks.retain(|check| check.name != problem.check);
        checks.push(Check::problem(
            AREA,
            &problem.check,
            &problem.clone().into(),
        ));
    }
    for disk in &facts.disks {
        checks.push(space(disk));
        checks.push(speed(disk));
    }
    checks
}

fn programs(facts: &Facts) -> Check {
    let name = "programs";
    if !facts.missing.is_empty() {
        let programs: Vec<&str> = facts.missing.iter().map(|missing| missing.proof).collect();
        let programs = programs.join(" ");
        let todo = needs::install_command(&[needs::Use::Host]);
        return Check::fail(AREA, name, format!("missing: {programs}"), todo);
    }
    let qemu = facts.qemu.as_deref().unwrap_or("QEMU's version is unknown");
    match facts.root {
        true => Check::ok(AREA, name, qemu),
        false => {
            let todo = "run `doctor` as root: the remaining host checks require it";
            Check::warn(AREA, name, format!("{qemu}; not run as root"), todo)
        }
    }
}

fn kvm(probe: Option<bool>) -> Check {
    let name = "KVM";
    match probe {
        Some(true) => Check::ok(AREA, name, "a probe guest runs on it"),
        Some(false) => {
            let todo = "enable virtualisation in the firmware or hypervisor; without it guests \
                        are slow and not isolated";
            Check::warn(
                AREA,
                name,
                "a probe guest does not run: guests are emulated",
                todo,
            )
        }
        None => {
            let todo = "install cloud-agent beside cloudctl";
            Check::warn(AREA, name, "not probed: no cloud-agent here", todo)
        }
    }
}

fn nftables(facts: &Facts) -> Check {
    let name = "nftables";
    match &facts.nftables {
        None => Check::fail(AREA, name, "missing", "apt-get install nftables"),
        Some((version, true)) => Check::ok(AREA, name, version.as_str()),
        Some((version, false)) if !facts.root => {
            let finding = format!("{version}; rules not readable without root");
            Check::warn(AREA, name, finding, "run `doctor` as root")
        }
        Some((version, false)) => {
            let finding = format!("{version}; the kernel refuses to list rules");
            Check::fail(AREA, name, finding, "modprobe nf_tables, or another kernel")
        }
    }
}

fn cgroups(cgroups: Cgroups) -> Check {
    let name = "cgroups";
    match cgroups {
        Cgroups::V2 => Check::ok(AREA, name, "version 2"),
        Cgroups::V1 => Check::ok(AREA, name, "version 1: memory, cpu, pids"),
        Cgroups::Missing => {
            let todo = "mount the cgroup file system; no guest starts without";
            Check::fail(AREA, name, "memory, cpu and pids are not limited", todo)
        }
    }
}

fn namespaces(facts: &Facts) -> Check {
    let name = "namespaces";
    match facts.namespaces_max {
        None => Check::fail(
            AREA,
            name,
            "no network namespaces",
            "another kernel is needed",
        ),
        Some(0) => {
            let todo = "sysctl user.max_net_namespaces=10000";
            Check::fail(AREA, name, "no network may be made", todo)
        }
        Some(limit) if limit < NAMESPACES_MIN => {
            let todo = "sysctl user.max_net_namespaces=10000";
            Check::warn(AREA, name, format!("at most {limit} networks"), todo)
        }
        Some(limit) => Check::ok(AREA, name, format!("up to {limit} networks")),
    }
}

fn modules(facts: &Facts) -> Check {
    let name = "kernel";
    let missing = facts.modules_missing.join(" ");
    if missing.is_empty() {
        return Check::ok(AREA, name, "taps and packet filter are there");
    }
    let todo = format!("modprobe -a {missing}");
    Check::fail(AREA, name, format!("missing: {missing}"), todo)
}

fn limits(files_max: u64) -> Check {
    let finding = format!("{files_max} open files");
    match files_max < FILES_MIN {
        true => {
            let todo = format!("ulimit -n {FILES_MIN}, or LimitNOFILE in the unit");
            Check::warn(AREA, "limits", finding, todo)
        }
        false => Check::ok(AREA, "limits", finding),
    }
}

fn memory(free_mib: u64) -> Check {
    let finding = format!("{free_mib} MiB free");
    match free_mib < MEMORY_MIB_MIN {
        true => {
            let todo = "stop guests or offer less: the kernel ends processes when it runs out";
            Check::warn(AREA, "memory", finding, todo)
        }
        false => Check::ok(AREA, "memory", finding),
    }
}

fn space(disk: &Disk) -> Check {
    let name = format!("disk of {}", disk.name);
    let percent = (disk.free_mib * 100)
        .checked_div(disk.size_mib)
        .unwrap_or(0);
    let finding = format!("{} MiB free, {percent} %", disk.free_mib);
    let todo = "free some space: a full disk stops writes";
    if disk.free_mib < DISK_MIB_CRITICAL {
        return Check::fail(AREA, name, finding, todo);
    }
    match disk.free_mib < DISK_MIB_MIN || percent < DISK_PERCENT_MIN {
        true => Check::warn(AREA, name, finding, todo),
        false => Check::ok(AREA, name, finding),
    }
}

fn speed(disk: &Disk) -> Check {
    let name = format!("sync of {}", disk.name);
    let Some((middle, slowest)) = disk.sync else {
        let todo = "run `doctor` as root, or make the directory writable";
        return Check::warn(
            AREA,
            name,
            "not measured: nothing may be written there",
            todo,
        );
    };
    let ms = |time: Duration| time.as_secs_f64() * 1_000.0;
    let median_ms = ms(middle);
    let slowest_ms = ms(slowest);
    let finding = format!("4 KiB in {median_ms:.1} ms (median), {slowest_ms:.1} ms (slowest)");
    let todo = "put the log on a faster disk: each write waits for it";
    if middle >= SYNC_BAD {
        return Check::fail(AREA, name, finding, todo);
    }
    match middle >= SYNC_SLOW || slowest >= SYNC_BAD {
        true => Check::warn(AREA, name, finding, todo),
        false => Check::ok(AREA, name, finding),
    }
}
