//! Reads an instance's memory, CPU time and task count from its cgroup, in either version.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Cgroups, Layout};

/// The directories to read, in a form that can be passed to a container shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gauges {
    is_unified: bool,
    memory: PathBuf,
    time: PathBuf,
    tasks: PathBuf,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Includes kernel memory.
    pub memory_bytes: u64,
    pub memory: Memory,
    /// The CPU time in user mode since the cgroup was created.
    pub user: Duration,
    pub system: Duration,
    /// Processes and threads.
    pub tasks: u64,
}

/// Parts of the memory, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    pub anonymous: u64,
    /// Page cache, including tmpfs.
    pub cached: u64,
    pub shared: u64,
    pub mapped: u64,
    pub dirty: u64,
    pub writeback: u64,
    pub active_anonymous: u64,
    pub inactive_anonymous: u64,
    pub active_file: u64,
    pub inactive_file: u64,
    pub unevictable: u64,
}

impl Cgroups {
    /// `None` without cgroups.
    pub fn gauges(&self, instance: &str) -> Option<Gauges> {
        let trees = self.trees();
        let find = |wanted: &str| {
            let (_, tree) = trees.iter().find(|(name, _)| *name == wanted)?;
            Some(self.directory(tree, instance))
        };
        let is_unified = matches!(self.layout, Layout::Unified(_));
        let directory_of = |controller| {
            find(if is_unified {
                super::UNIFIED
            } else {
                controller
            })
        };
        Some(Gauges {
            is_unified,
            memory: directory_of("memory")?,
            time: directory_of("cpuacct")?,
            tasks: directory_of("pids")?,
        })
    }
}

impl Gauges {
    pub fn read(&self) -> io::Result<Usage> {
        let number = |path: PathBuf| {
            let text = fs::read_to_string(path)?;
            text.trim().parse::<u64>().map_err(io::Error::other)
        };
        let (used, user, system) = if self.is_unified {
            let text = fs::read_to_string(self.time.join("cpu.stat"))?;
            let time = |name| Duration::from_micros(field(&text, name));
            let used = number(self.memory.join("memory.current"))?;
            (used, time("user_usec"), time("system_usec"))
        } else {
            let time = |name| number(self.time.join(name)).map(Duration::from_nanos);
            let used = number(self.memory.join("memory.usage_in_bytes"))?;
            (
                used,
                time("cpuacct.usage_user")?,
                time("cpuacct.usage_sys")?,
            )
        };
        let parts = fs::read_to_string(self.memory.join("memory.stat"))?;
        Ok(Usage {
            memory_bytes: used,
            memory: Memory::parse(&parts, self.is_unified),
            user,
            system,
            tasks: number(self.tasks.join("pids.current"))?,
        })
    }
}

impl Memory {
    fn parse(text: &str, is_unified: bool) -> Self {
        // In version 1, only the `total_` fields include descendants.
        let part = |name_v2: &str, name_v1: &str| match is_unified {
            true => field(text, name_v2),
            false => field(text, &format!("total_{name_v1}")),
        };
        let same = |name: &str| part(name, name);
        Self {
            anonymous: part("anon", "rss"),
            cached: part("file", "cache"),
            shared: same("shmem"),
            mapped: part("file_mapped", "mapped_file"),
            dirty: part("file_dirty", "dirty"),
            writeback: part("file_writeback", "writeback"),
            active_anonymous: same("active_anon"),
            inactive_anonymous: same("inactive_anon"),
            active_file: same("active_file"),
            inactive_file: same("inactive_file"),
            unevictable: same("unevictable"),
        }
    }
}

/// Parses lines such as `name 42`. A missing field is 0.
fn field(text: &str, name: &str) -> u64 {
    let mut lines = text.lines().filter_map(|line| line.split_once(' '));
    let line = lines.find(|(key, _)| *key == name);
    line.and_then(|(_, value)| value.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn both_versions_report_the_same() {
        let first = "cache 1\ntotal_cache 4096\ntotal_rss 8192\ntotal_mapped_file 7\n";
        let second = "anon 8192\nfile 4096\nfile_mapped 7\n";
        let memory = Memory::parse(first, false);
        assert_eq!(memory, Memory::parse(second, true));
        assert_eq!(
            (memory.cached, memory.anonymous, memory.mapped),
            (4096, 8192, 7)
        );
    }
}
