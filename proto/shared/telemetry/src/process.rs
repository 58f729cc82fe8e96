//! Metrics of this process and its disk, as the kernel knows them. They have the names
//! that the libraries of Prometheus use, so that existing dashboards work.

use std::fs;
use std::path::PathBuf;

use prometheus_client::collector::Collector;

use crate::writer::{MetricsWriter, collect};

/// Clock ticks per second in `/proc` (`USER_HZ`). It is 100 on every architecture that
/// Linux runs on today.
const HZ: f64 = 100.0;

/// The metrics of this process. The free space is that of the disk with `data_dir`.
pub fn collector(version: &'static str, data_dir: PathBuf) -> Box<dyn Collector> {
    collect(move |writer| {
        writer.gauges(
            "nube_build_info",
            "Constant 1: version of this program",
            "version",
            [(version, 1_i64)],
        );
        write_process_metrics(writer);
        write_disk_metrics(writer, &data_dir);
    })
}

fn write_process_metrics(writer: &mut MetricsWriter<'_>) {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes_from_kib = |key: &str| field(&status, key).unwrap_or_default() * 1024;
    writer.gauge(
        "process_resident_memory_bytes",
        "Memory of this process in RAM",
        bytes_from_kib("VmRSS:"),
    );
    writer.gauge(
        "process_threads",
        "Threads of this process",
        field(&status, "Threads:").unwrap_or_default(),
    );
    // The directory that is being read counts as an open file itself.
    let open = fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count().saturating_sub(1));
    writer.gauge("process_open_fds", "Open file descriptors", open);
    writer.gauge(
        "process_max_fds",
        "Limit of open file descriptors",
        descriptors_max(),
    );
    let usage = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let (cpu, start) = times(&usage).unwrap_or_default();
    writer.counter("process_cpu_seconds", "CPU time used", cpu);
    writer.gauge(
        "process_start_time_seconds",
        "Start of this process, Unix time",
        booted_at() + start,
    );
}

/// The number after a key in `/proc/self/status` or `/proc/meminfo`.
pub fn field(text: &str, key: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(key))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The soft limit for open files (`RLIMIT_NOFILE`).
pub fn descriptors_max() -> u64 {
    rustix::process::getrlimit(rustix::process::Resource::Nofile)
        .current
        .unwrap_or(u64::MAX)
}

/// Seconds of CPU time used, and seconds from the boot of the host to the start of the
/// process.
fn times(stat: &str) -> Option<(f64, f64)> {
    // These positions count from the field after the name.
    const USER_TIME: usize = 11;
    const SYSTEM_TIME: usize = 12;
    const START_TIME: usize = 19;
    // The second field is the name of the program in parentheses, which may contain
    // anything.
    let (_, rest) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let ticks = |index: usize| fields.get(index)?.parse::<f64>().ok();
    let cpu_ticks = ticks(USER_TIME)? + ticks(SYSTEM_TIME)?;
    Some((cpu_ticks / HZ, ticks(START_TIME)? / HZ))
}

/// Returns the time of the host's boot, in seconds since the epoch.
fn booted_at() -> f64 {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    field(&stat, "btime ").unwrap_or_default() as f64
}

fn write_disk_metrics(writer: &mut MetricsWriter<'_>, dir: &std::path::Path) {
    let Ok(stat) = rustix::fs::statvfs(dir) else {
        return;
    };
    writer.gauge(
        "nube_disk_free_bytes",
        "Free space of the file system that holds the data directory",
        stat.f_bavail.saturating_mul(stat.f_frsize),
    );
    writer.gauge(
        "nube_disk_size_bytes",
        "Size of the file system that holds the data directory",
        stat.f_blocks.saturating_mul(stat.f_frsize),
    );
}

#[cfg(test)]
mod test {
    use super::*;
    use prometheus_client::registry::Registry;

    #[test]
    fn this_process_has_memory_files_and_a_past() {
        let mut registry = Registry::default();
        registry.register_collector(collector("1.2.3", "/".into()));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string");
        let value = |name: &str| {
            let line = text.lines().find(|line| line.starts_with(name));
            let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            value.unwrap_or_else(|| panic!("{name} is missing:\n{text}"))
        };
        assert!(value("process_resident_memory_bytes ") > 100_000.0);
        assert!(value("process_open_fds ") >= 3.0);
        assert!(value("process_open_fds ") < value("process_max_fds "));
        assert!(value("process_start_time_seconds ") > 1.5e9);
        assert!(value("process_cpu_seconds_total ") >= 0.0);
        assert!(value("nube_disk_size_bytes ") >= value("nube_disk_free_bytes "));
        assert!(text.contains("nube_build_info{version=\"1.2.3\"} 1"));
    }

    #[test]
    fn a_name_with_parentheses_does_not_move_the_fields() {
        let rest = "S 1 1 1 0 -1 0 0 0 0 0 300 100 0 0 20 0 4 0 5000 1 1";
        let (cpu, start) = times(&format!("7 (a) b (c) {rest}")).expect("times");
        assert!((cpu - 4.0).abs() < 1e-9 && (start - 50.0).abs() < 1e-9);
    }
}
