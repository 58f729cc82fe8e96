//! Shows a container the memory and processors that it has rented, in the files of `/proc`
//! and `/sys` where programs look for them. Otherwise it would see those of the host.
//!
//! The container shim (`shim.rs`) serves each read. Clocks need no file, because the container has
//! a time namespace. System calls such as `sysinfo` still return the host's values.

use std::fmt::Write;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::fuse::Files;
use crate::host::cgroup::{Gauges, Memory, Usage};

/// Names of the files, and their paths in the container.
pub const FILES: [(&str, &str); 6] = [
    ("cpuinfo", "/proc/cpuinfo"),
    ("loadavg", "/proc/loadavg"),
    ("meminfo", "/proc/meminfo"),
    ("stat", "/proc/stat"),
    ("swaps", "/proc/swaps"),
    ("online", "/sys/devices/system/cpu/online"),
];
/// `/proc/stat` counts time in ticks of this many per second.
const TICKS: u128 = 100;
const MINUTE_S: f64 = 60.0;
/// Tasks in the cgroup that are not the container's: the shim and crun.
const OWN_TASKS: u64 = 2;

/// The size of the container, as it was rented.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    pub vcpus: u32,
    pub memory_mib: u64,
}

/// The files of one container. Their readers hang unless [`View::answer`] is called whenever
/// this becomes readable.
pub struct View {
    files: Files,
    texts: Texts,
}

impl View {
    /// Mounts the files in the directory `at`. All counters start now.
    pub fn mount(at: &str, owner: u32, share: Share, gauges: Gauges) -> io::Result<Self> {
        let mut texts = Texts::new(share, gauges)?;
        let mut files = Vec::new();
        for (name, _) in FILES {
            files.push((name, texts.text(name)?.len() as u64));
        }
        let files = Files::mount(at, files, owner)?;
        Ok(Self { files, texts })
    }

    /// Restarts all counters, because the container starts again.
    pub fn begin(&mut self) -> io::Result<()> {
        self.texts.begin()
    }

    /// Answers one request for the files, if one waits.
    pub fn answer(&mut self) -> io::Result<()> {
        let Self { files, texts } = self;
        files.answer(|name| texts.text(name))
    }
}

impl AsFd for View {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.files.as_fd()
    }
}

/// Makes the texts of the files.
struct Texts {
    share: Share,
    gauges: Gauges,
    /// One processor in the host's `/proc/cpuinfo`.
    processor: String,
    begun: Instant,
    begun_at_s: u64,
    /// The cgroup's usage when the container started.
    before: Usage,
    times: Times,
}

/// Sums over all processors from the start of the container to the last read.
#[derive(Debug, Clone, Copy, Default)]
struct Times {
    passed: Duration,
    user: Duration,
    system: Duration,
    idle: Duration,
    /// Processors in use on average over 1, 5 and 15 minutes.
    loads: [f64; 3],
}

impl Texts {
    /// Creates the view of a container that starts now.
    fn new(share: Share, gauges: Gauges) -> io::Result<Self> {
        let lines = BufReader::new(File::open("/proc/cpuinfo")?).lines();
        let mut processor = String::new();
        for line in lines {
            match line? {
                line if line.is_empty() => break,
                line => processor = processor + &line + "\n",
            }
        }
        let mut texts = Self {
            share,
            gauges,
            processor,
            begun: Instant::now(),
            begun_at_s: 0,
            before: Usage::default(),
            times: Times::default(),
        };
        texts.begin()?;
        Ok(texts)
    }

    fn begin(&mut self) -> io::Result<()> {
        self.before = self.gauges.read()?;
        self.begun = Instant::now();
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        self.begun_at_s = now.map_err(io::Error::other)?.as_secs();
        self.times = Times::default();
        Ok(())
    }

    /// The present text of one of [`FILES`]. Its length never changes, because the kernel
    /// has been told the size of the file.
    fn text(&mut self, name: &str) -> io::Result<String> {
        let usage = self.gauges.read()?;
        self.times.advance(
            self.begun.elapsed(),
            usage.user.saturating_sub(self.before.user),
            usage.system.saturating_sub(self.before.system),
            self.share.vcpus,
        );
        let tasks = usage.tasks.saturating_sub(OWN_TASKS);
        Ok(match name {
            "cpuinfo" => processors(&self.processor, self.share.vcpus),
            "loadavg" => {
                let [one, five, fifteen] = self.times.loads;
                // The line is padded to a fixed length.
                let line = format!("{one:.2} {five:.2} {fifteen:.2} 1/{tasks} {tasks}");
                format!("{line:<47}\n")
            }
            "meminfo" => memory(self.share.memory_mib << 20, &usage),
            "stat" => self.times.text(self.share.vcpus, self.begun_at_s, tasks),
            "swaps" => "Filename\t\t\t\tType\t\tSize\t\tUsed\t\tPriority\n".to_owned(),
            // The remaining file is `online`, the range of processor numbers.
            _ => match self.share.vcpus {
                0 | 1 => "0\n".to_owned(),
                vcpus => format!("0-{}\n", vcpus - 1),
            },
        })
    }
}

impl Times {
    /// Adds the time since the last read. The load is assumed to have been even in between,
    /// so that no timer has to measure it.
    fn advance(&mut self, passed: Duration, user: Duration, system: Duration, vcpus: u32) {
        let cpu_time = (user + system).saturating_sub(self.user + self.system);
        let interval = passed.saturating_sub(self.passed);
        if interval.is_zero() {
            return;
        }
        self.idle += (interval * vcpus).saturating_sub(cpu_time);
        let busy_cpus = cpu_time.as_secs_f64() / interval.as_secs_f64();
        // Each load is an exponential moving average, like the kernel's.
        for (load, minutes) in self.loads.iter_mut().zip([1.0, 5.0, 15.0]) {
            let decay = (-interval.as_secs_f64() / (minutes * MINUTE_S)).exp();
            *load = *load * decay + busy_cpus * (1.0 - decay);
        }
        self.passed = passed;
        self.user = user;
        self.system = system;
    }

    /// `/proc/stat`. CPU time is divided evenly among the processors, and host-wide counters are 0.
    /// Columns have a fixed width, so that a program that reads in parts gets whole lines even if
    /// the text is regenerated in between.
    fn text(&self, vcpus: u32, begun_at_s: u64, tasks: u64) -> String {
        let mut text = String::new();
        let mut line = |name: &str, divisor: u32| {
            let ticks = |time: Duration| time.as_millis() * TICKS / 1000 / u128::from(divisor);
            let user = ticks(self.user);
            let system = ticks(self.system);
            let idle = ticks(self.idle);
            let _ = writeln!(
                text,
                "{name} {user:>10} 0 {system:>10} {idle:>12} 0 0 0 0 0 0"
            );
        };
        line("cpu ", 1);
        for number in 0..vcpus {
            line(&format!("cpu{number}"), vcpus);
        }
        text + &format!(
            "intr 0\nctxt 0\nbtime {begun_at_s}\nprocesses {tasks:>10}\nprocs_running 1\n\
             procs_blocked 0\nsoftirq 0\n"
        )
    }
}

/// `/proc/cpuinfo`: `vcpus` processors like the host's, in one socket.
fn processors(host_processor: &str, vcpus: u32) -> String {
    let mut text = String::new();
    for number in 0..vcpus {
        for line in host_processor.lines() {
            let (key, value) = line.split_once(':').unwrap_or((line, ""));
            let replacement = match key.trim_end() {
                "processor" | "core id" | "apicid" | "initial apicid" => Some(number),
                "siblings" | "cpu cores" => Some(vcpus),
                "physical id" => Some(0),
                _ => None,
            };
            let _ = match replacement {
                Some(replacement) => writeln!(text, "{key}: {replacement}"),
                None => writeln!(text, "{key}:{value}"),
            };
        }
        text.push('\n');
    }
    text
}

/// `/proc/meminfo`. Available are free memory and cached files, which the kernel can drop.
/// Containers have no swap.
fn memory(total: u64, usage: &Usage) -> String {
    let parts: &Memory = &usage.memory;
    let free = total.saturating_sub(usage.memory_bytes);
    let files = parts.active_file + parts.inactive_file;
    let rows = [
        ("MemTotal", total),
        ("MemFree", free),
        ("MemAvailable", (free + files).min(total)),
        ("Buffers", 0),
        ("Cached", parts.cached),
        ("SwapCached", 0),
        ("Active", parts.active_anonymous + parts.active_file),
        ("Inactive", parts.inactive_anonymous + parts.inactive_file),
        ("Active(anon)", parts.active_anonymous),
        ("Inactive(anon)", parts.inactive_anonymous),
        ("Active(file)", parts.active_file),
        ("Inactive(file)", parts.inactive_file),
        ("Unevictable", parts.unevictable),
        ("SwapTotal", 0),
        ("SwapFree", 0),
        ("Dirty", parts.dirty),
        ("Writeback", parts.writeback),
        ("AnonPages", parts.anonymous),
        ("Mapped", parts.mapped),
        ("Shmem", parts.shared),
    ];
    rows.iter().fold(String::new(), |mut text, (name, bytes)| {
        let _ = writeln!(text, "{:<15} {:>12} kB", format!("{name}:"), bytes >> 10);
        text
    })
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn memory_ends_at_the_limit() {
        let mut usage = Usage {
            memory_bytes: 96 << 20,
            ..Usage::default()
        };
        usage.memory.cached = 64 << 20;
        usage.memory.inactive_file = 32 << 20;
        let text = memory(128 << 20, &usage);
        let start = "\
MemTotal:             131072 kB
MemFree:               32768 kB
MemAvailable:          65536 kB
Buffers:                   0 kB
Cached:                65536 kB
";
        assert!(text.starts_with(start), "{text}");
        // The limit includes the shim's overhead, so usage may exceed the total.
        usage.memory_bytes = 130 << 20;
        assert!(memory(128 << 20, &usage).contains("MemFree:                   0 kB"));
        let full = memory(128 << 20, &usage);
        assert_eq!(full.len(), memory(1 << 40, &Usage::default()).len());
    }

    #[test]
    fn time_is_worked_or_idle_and_never_goes_back() {
        let s = Duration::from_secs;
        let mut times = Times::default();
        times.advance(s(60), s(50), s(10), 2);
        assert_eq!(times.idle, s(60));
        assert!((0.6..0.7).contains(&times.loads[0]), "{:?}", times.loads);
        let text = times.text(2, 1_790_000_000, 7);
        let early = Times::default().text(2, 1_790_000_000, 4_000);
        assert_eq!(text.len(), early.len());
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(lines[0][..5], ["cpu", "5000", "0", "1000", "6000"]);
        assert_eq!(lines[2][..5], ["cpu1", "2500", "0", "500", "3000"]);
        // A little more than was rented, for a while.
        times.advance(s(70), s(75), s(10), 2);
        assert_eq!(times.idle, s(60));
        times.advance(s(70), s(75), s(10), 2);
        times.advance(s(3_000), s(75), s(10), 2);
        assert!(times.loads[0] < 0.01 && times.loads[2] > times.loads[0]);
    }

    #[test]
    fn a_processor_is_shown_as_often_as_it_was_rented() {
        let one = "processor\t: 7\nmodel name\t: X: 5\ncpu cores\t: 64\nflags\t\t: a b\n";
        let text = processors(one, 2);
        assert_eq!(
            text,
            "processor\t: 0\nmodel name\t: X: 5\ncpu cores\t: 2\nflags\t\t: a b\n\n\
             processor\t: 1\nmodel name\t: X: 5\ncpu cores\t: 2\nflags\t\t: a b\n\n"
        );
    }
}
