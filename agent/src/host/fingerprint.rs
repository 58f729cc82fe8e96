//! Reads the host's capacity and versions, which the agent reports to the control plane.

use std::io;
use std::path::Path;
use std::time::Duration;

use sha2::{Digest, Sha256};

use super::process;

/// Time limit for `qemu --version`, which loads slowly on a busy host. A host without a version
/// counts as the oldest, and no VM moves to it live.
const VERSION_DEADLINE: Duration = Duration::from_secs(30);

/// Read once, when the agent starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// Processors that the agent may use.
    pub vcpus: u32,
    pub memory_mib: u64,
    /// Size of the file system that holds the data directory.
    pub disk_mib: u64,
    /// For example `6.18.44`.
    pub kernel_version: String,
    /// For example `QEMU 7.2.22`. Empty if QEMU is not installed.
    pub hypervisor_version: String,
    /// Changes with each boot.
    pub boot_id: String,
    /// TSC frequency. Guests need it on their command line if the machine type has no timer to
    /// calibrate against.
    pub tsc_khz: Option<u64>,
}

impl Fingerprint {
    pub async fn take(data_dir: &Path, qemu: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(data_dir)?;
        let uname = rustix::system::uname();
        let meminfo = std::fs::read_to_string("/proc/meminfo")?;
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo")?;
        Ok(Self {
            vcpus: std::thread::available_parallelism()?
                .get()
                .try_into()
                .unwrap_or(u32::MAX),
            memory_mib: memory_mib(&meminfo).unwrap_or(0),
            disk_mib: disk.f_blocks.saturating_mul(disk.f_frsize) >> 20,
            kernel_version: uname.release().to_string_lossy().into_owned(),
            hypervisor_version: hypervisor_version(qemu).await,
            boot_id: process::boot_id()?,
            tsc_khz: tsc_khz(&cpuinfo),
        })
    }
}

pub async fn hypervisor_version(qemu: &Path) -> String {
    let mut command = tokio::process::Command::new(qemu);
    command.arg("--version").kill_on_drop(true);
    match tokio::time::timeout(VERSION_DEADLINE, command.output()).await {
        Ok(Ok(output)) => parse_version(&String::from_utf8_lossy(&output.stdout)),
        _ => String::new(),
    }
}

fn parse_version(text: &str) -> String {
    let mut words = text.split_whitespace();
    match words.find(|word| *word == "version").and(words.next()) {
        Some(version) => format!("QEMU {version}"),
        None => String::new(),
    }
}

pub(super) fn memory_mib(meminfo: &str) -> Option<u64> {
    let line = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib / 1024)
}

/// What a guest on KVM sees of the host's processor.
pub fn processor(cpuinfo: &str) -> String {
    let first = cpuinfo.split("\n\n").next().unwrap_or_default();
    let fields = ["vendor_id", "cpu family", "model", "stepping", "flags"];
    let lines = first.lines().filter(|line| {
        let name = line.split(':').next().unwrap_or_default();
        fields.contains(&name.trim())
    });
    lines.collect::<Vec<_>>().join(";")
}

/// A digest of [`processor`] for this host, to compare with another's.
pub fn processor_digest() -> String {
    // Without the file, QEMU's own checks remain.
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    hex::encode(&Sha256::digest(processor(&cpuinfo))[..8])
}

/// Converts the first processor's line, such as `cpu MHz : 2400.000`, to kHz.
fn tsc_khz(cpuinfo: &str) -> Option<u64> {
    let line = cpuinfo.lines().find(|line| line.starts_with("cpu MHz"))?;
    let (_, mhz) = line.split_once(':')?;
    let (whole, fraction) = mhz.trim().split_once('.')?;
    let thousandths: u64 = fraction.get(..3)?.parse().ok()?;
    Some(whole.parse::<u64>().ok()? * 1000 + thousandths)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn texts_of_the_kernel_and_qemu_are_read() {
        assert_eq!(
            parse_version("QEMU emulator version 7.2.22 (Debian 1:7.2)\nCopyright"),
            "QEMU 7.2.22"
        );
        assert_eq!(parse_version("nonsense"), "");
        assert_eq!(
            memory_mib("MemTotal:       24683520 kB\nMemFree: 1 kB"),
            Some(24105)
        );
        assert_eq!(
            tsc_khz("model name\t: x\ncpu MHz\t\t: 2596.120\n"),
            Some(2_596_120)
        );
    }

    #[tokio::test]
    async fn this_host_has_processors_and_memory() {
        let facts = Fingerprint::take(Path::new("/"), Path::new("/nonexistent"))
            .await
            .expect("facts");
        assert!(facts.vcpus > 0 && facts.memory_mib > 0 && facts.disk_mib > 0);
        assert_eq!(facts.hypervisor_version, "");
    }
}
