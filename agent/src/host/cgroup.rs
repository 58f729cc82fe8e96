//! Manages each instance's cgroup, which limits its resources and identifies its processes. A
//! process joins the cgroup before it executes QEMU, so none can be missed.
//!
//! The path is `<mount>/nube/<node>/<instance>`. Both versions of cgroups work: version
//! 1 with a tree per controller, also when version 2 is mounted beside it, and version
//! 2 with a single tree. A limit that cannot be set is an error: no guest runs without.
//!
//! A container may make cgroups below its own one of version 2, which the kernel bounds
//! (`container::subtree`).

mod entrance;
mod gauges;

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use entrance::Entrance;
pub use gauges::{Gauges, Memory, Usage};

/// The directory in each tree that contains all cgroups of Nube.
const TOP: &str = "nube";
/// The period for which the kernel counts CPU time.
const CPU_PERIOD_US: u64 = 100_000;
/// CPU time per period for QEMU's own threads, in addition to that of the virtual CPUs.
const CPU_OVERHEAD_US: u64 = 25_000;
/// The kernel's default CPU weight in version 1 and version 2.
const CPU_SHARES: u32 = 1024;
const CPU_WEIGHT: u32 = 100;
/// Weight multiplier for a boosted instance.
const BOOST: u32 = 8;
/// `cpuacct` only does accounting. In version 2 it is part of `cpu`.
const CONTROLLERS: [&str; 5] = ["memory", "cpu", "pids", "io", "cpuacct"];
/// The controllers without which no guest starts, in each version.
const REQUIRED_V1: [&str; 3] = ["memory", "cpu", "pids"];
const REQUIRED_V2: [&str; 4] = ["memory", "cpu", "pids", "io"];
/// The version 2 tree on a hybrid host, where it enforces no limits.
const BESIDE: &str = "beside";
/// Stands for the controller's name in the single tree of version 2.
const UNIFIED: &str = "";
const REMOVAL_TRIES_MAX: u32 = 50;
const REMOVAL_PAUSE: Duration = Duration::from_millis(20);

/// What one guest may use of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Memory of the guest and of QEMU itself.
    pub memory_bytes: u64,
    pub vcpus: u32,
    /// Number of threads and processes.
    pub tasks: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Layout {
    /// Name and mount point of each controller, and of the tree [`BESIDE`] them.
    PerController(Vec<(&'static str, PathBuf)>),
    Unified(PathBuf),
    Missing,
}

/// The cgroups of one node's guests.
#[derive(Debug, Clone)]
pub struct Cgroups {
    layout: Layout,
    node: String,
}

impl Cgroups {
    /// Finds out how cgroups are mounted.
    pub fn detect(node: impl Into<String>) -> io::Result<Self> {
        let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
        Ok(Self {
            layout: parse_layout(&mounts),
            node: node.into(),
        })
    }

    /// Returns the controller's name and the mount point of each tree.
    fn trees(&self) -> Vec<(&'static str, &Path)> {
        match &self.layout {
            Layout::PerController(trees) => trees
                .iter()
                .map(|(name, path)| (*name, path.as_path()))
                .collect(),
            Layout::Unified(path) => vec![(UNIFIED, path)],
            Layout::Missing => Vec::new(),
        }
    }

    fn directory(&self, tree: &Path, instance: &str) -> PathBuf {
        tree.join(TOP).join(&self.node).join(instance)
    }

    /// The cgroup of version 2, if this host has any.
    pub fn version_2(&self, instance: &str) -> Option<PathBuf> {
        let trees = self.trees();
        let (_, tree) = trees
            .iter()
            .find(|(name, _)| matches!(*name, UNIFIED | BESIDE))?;
        Some(self.directory(tree, instance))
    }

    /// Makes the cgroup and sets its limits. Repeating the call is harmless.
    pub fn ensure(&self, instance: &str, limits: &Limits) -> io::Result<()> {
        self.check_controllers()?;
        if let Layout::Unified(root) = &self.layout {
            delegate(root)?;
            delegate(&root.join(TOP))?;
            delegate(&root.join(TOP).join(&self.node))?;
        }
        for (controller, tree) in self.trees() {
            let directory = self.directory(tree, instance);
            std::fs::create_dir_all(&directory)?;
            for (file, value) in settings(controller, limits) {
                match write(&directory.join(file), &value) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound && is_swap(file) => {
                        check_without_swap_limit(&std::fs::read_to_string("/proc/meminfo")?)?;
                    }
                    written => written?,
                }
            }
        }
        Ok(())
    }

    fn check_controllers(&self) -> io::Result<()> {
        let (required, present): (&[&str], String) = match &self.layout {
            Layout::Missing => return Err(io::Error::other("no cgroup file system is mounted")),
            Layout::Unified(root) => {
                let path = root.join("cgroup.controllers");
                (&REQUIRED_V2, std::fs::read_to_string(path)?)
            }
            Layout::PerController(trees) => {
                let names: Vec<&str> = trees.iter().map(|(name, _)| *name).collect();
                (&REQUIRED_V1, names.join(" "))
            }
        };
        let is_missing = |name: &&&str| !present.split_whitespace().any(|has| has == **name);
        match required.iter().find(is_missing) {
            None => Ok(()),
            Some(name) => Err(io::Error::other(format!(
                "the kernel offers no `{name}` cgroup controller; boot without \
                 cgroup_disable={name}, or use a kernel that has it"
            ))),
        }
    }

    /// Stops or continues all of its processes. They do not notice it, and can still be killed.
    pub fn set_frozen(&self, instance: &str, is_frozen: bool) -> io::Result<()> {
        let absent = || {
            io::Error::new(
                io::ErrorKind::NotFound,
                "its host has no cgroups of version 2",
            )
        };
        let path = self
            .version_2(instance)
            .ok_or_else(absent)?
            .join("cgroup.freeze");
        write(&path, if is_frozen { "1" } else { "0" })
    }

    /// Boosts the instance's CPU weight, or resets it.
    pub fn boost(&self, instance: &str, is_boosted: bool) -> io::Result<()> {
        let times = if is_boosted { BOOST } else { 1 };
        self.weigh(instance, |share| share * times)
    }

    /// Lets the cgroup use only CPU time that nothing else wants, until the next [`Self::boost`].
    pub fn idle(&self, instance: &str) -> io::Result<()> {
        // This gives the lowest weight of version 2, and the same hundredth in version 1.
        self.weigh(instance, |share| share / CPU_WEIGHT)
    }

    /// Sets the CPU weight to what `weight` makes of the kernel's default.
    fn weigh(&self, instance: &str, weight: impl Fn(u32) -> u32) -> io::Result<()> {
        for (controller, tree) in self.trees() {
            let (file, share) = match controller {
                "cpu" => ("cpu.shares", CPU_SHARES),
                UNIFIED => ("cpu.weight", CPU_WEIGHT),
                _ => continue,
            };
            let path = self.directory(tree, instance).join(file);
            write(&path, &weight(share).to_string())?;
        }
        Ok(())
    }

    /// Opens the files through which a running process joins the cgroup by writing `0`.
    pub fn open_procs(&self, instance: &str) -> io::Result<Vec<OwnedFd>> {
        let open = |(_, tree): (&str, &Path)| {
            let path = self.directory(tree, instance).join("cgroup.procs");
            OpenOptions::new().write(true).open(path).map(OwnedFd::from)
        };
        self.trees().into_iter().map(open).collect()
    }

    /// Opens what a process needs to start in the cgroup.
    pub fn open_entrance(&self, instance: &str) -> io::Result<Entrance> {
        let mut entrance = Entrance::default();
        for (controller, tree) in self.trees() {
            let directory = self.directory(tree, instance);
            if matches!(controller, UNIFIED | BESIDE) {
                entrance.directory = Some(File::open(directory)?.into());
            } else {
                let tasks = File::options().write(true).open(directory.join("tasks"))?;
                entrance.tasks.push(tasks.into());
            }
        }
        Ok(entrance)
    }

    /// The pids of all processes in the cgroup.
    pub fn processes(&self, instance: &str) -> io::Result<Vec<u32>> {
        let mut pids = Vec::new();
        for (_, tree) in self.trees() {
            for directory in with_descendants(self.directory(tree, instance)) {
                let path = directory.join("cgroup.procs");
                let text = match std::fs::read_to_string(path) {
                    Err(error) if lists_no_processes(&error) => continue,
                    text => text?,
                };
                pids.extend(text.lines().filter_map(|line| line.parse::<u32>().ok()));
            }
        }
        pids.sort_unstable();
        pids.dedup();
        Ok(pids)
    }

    /// How often the kernel has killed a process in the cgroup because it ran out of
    /// memory.
    pub fn memory_kills(&self, instance: &str) -> u64 {
        let (wanted, file) = match &self.layout {
            Layout::Unified(_) => (UNIFIED, "memory.events"),
            _ => ("memory", "memory.oom_control"),
        };
        let trees = self.trees();
        let Some((_, tree)) = trees.iter().find(|(name, _)| *name == wanted) else {
            return 0;
        };
        let path = self.directory(tree, instance).join(file);
        let text = std::fs::read_to_string(path).unwrap_or_default();
        text.lines()
            .find_map(|line| line.strip_prefix("oom_kill "))
            .and_then(|count| count.trim().parse().ok())
            .unwrap_or(0)
    }

    /// The instances that have a cgroup on this node.
    pub fn list(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (_, tree) in self.trees() {
            let Ok(entries) = std::fs::read_dir(self.directory(tree, "")) else {
                continue;
            };
            for entry in entries.flatten() {
                if entry.path().is_dir()
                    && let Ok(name) = entry.file_name().into_string()
                {
                    names.push(name);
                }
            }
        }
        names.sort();
        names.dedup();
        names
    }

    /// Removes the cgroup of an instance. Its processes must have ended.
    pub async fn remove(&self, instance: &str) -> io::Result<()> {
        for (_, tree) in self.trees() {
            for directory in with_descendants(self.directory(tree, instance))
                .iter()
                .rev()
            {
                remove_directory(directory).await?;
            }
        }
        Ok(())
    }

    /// Removes the node's own directories, unless guests still have cgroups there.
    pub fn remove_node(&self) -> io::Result<()> {
        let mut trees = self.trees().into_iter();
        trees.try_for_each(|(_, tree)| remove_if_unused(&self.directory(tree, "")))
    }

    /// Removes Nube's top directories, unless another node uses them.
    pub fn remove_top(&self) -> io::Result<()> {
        let mut trees = self.trees().into_iter();
        trees.try_for_each(|(_, tree)| remove_if_unused(&tree.join(TOP)))
    }
}

fn remove_if_unused(directory: &Path) -> io::Result<()> {
    match std::fs::remove_dir(directory) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::EBUSY)) => Ok(()),
        removed => removed,
    }
}

/// The cgroup is gone, or is a threaded one, whose processes its parent lists.
fn lists_no_processes(error: &io::Error) -> bool {
    let number = error.raw_os_error();
    matches!(number, Some(libc::ENOENT | libc::ENODEV | libc::EOPNOTSUPP))
}

/// A cgroup and all below it, parents first.
fn with_descendants(top: PathBuf) -> Vec<PathBuf> {
    let mut directories = vec![top];
    let mut next = 0;
    while let Some(directory) = directories.get(next) {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let below: Vec<PathBuf> = below.map(|entry| entry.path()).collect();
        directories.extend(below);
        next += 1;
    }
    directories
}

/// Retries, because the kernel allows the removal only shortly after the last process has exited.
async fn remove_directory(path: &Path) -> io::Result<()> {
    for _ in 0..REMOVAL_TRIES_MAX {
        match std::fs::remove_dir(path) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
                tokio::time::sleep(REMOVAL_PAUSE).await;
            }
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other(format!(
        "{} still holds processes",
        path.display()
    )))
}

/// Allows the children of a version 2 cgroup to set limits.
fn delegate(directory: &Path) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let controllers = REQUIRED_V2.map(|name| format!("+{name}")).join(" ");
    write(&directory.join("cgroup.subtree_control"), &controllers)
}

/// The kernel parses each write(2) by itself, so the value must arrive in one.
fn write(path: &Path, value: &str) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path);
    let written = file.and_then(|mut file| file.write_all(value.as_bytes()));
    written.map_err(|error| {
        let text = format!("write `{value}` to {}: {error}", path.display());
        io::Error::new(error.kind(), text)
    })
}

fn is_swap(file: &str) -> bool {
    file.starts_with("memory.swap.") || file.starts_with("memory.memsw.")
}

/// A kernel without swap accounting is acceptable only if the host has no swap.
fn check_without_swap_limit(meminfo: &str) -> io::Result<()> {
    let total = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("SwapTotal:"));
    match total.and_then(|total| total.split_whitespace().next()) {
        None | Some("0") => Ok(()),
        Some(_) => Err(io::Error::other(
            "the host has swap but no swap accounting, so one guest could fill it; boot with \
             swapaccount=1, or run `swapoff -a`",
        )),
    }
}

/// Returns the files to write in a controller's tree, with their values, in the required order.
fn settings(controller: &str, limits: &Limits) -> Vec<(&'static str, String)> {
    let quota_us = u64::from(limits.vcpus) * CPU_PERIOD_US + CPU_OVERHEAD_US;
    match controller {
        // Memory plus swap may never be less than memory, also while a guest is resized.
        "memory" => vec![
            ("memory.memsw.limit_in_bytes", "-1".to_owned()),
            ("memory.limit_in_bytes", limits.memory_bytes.to_string()),
            (
                "memory.memsw.limit_in_bytes",
                limits.memory_bytes.to_string(),
            ),
        ],
        "cpu" => vec![
            ("cpu.cfs_period_us", CPU_PERIOD_US.to_string()),
            ("cpu.cfs_quota_us", quota_us.to_string()),
            ("cpu.shares", CPU_SHARES.to_string()),
        ],
        "pids" => vec![("pids.max", limits.tasks.to_string())],
        "cpuacct" | "io" | BESIDE => Vec::new(),
        // The unified tree has all controllers.
        _ => vec![
            ("memory.max", limits.memory_bytes.to_string()),
            ("memory.swap.max", "0".to_owned()),
            ("cpu.max", format!("{quota_us} {CPU_PERIOD_US}")),
            ("cpu.weight", CPU_WEIGHT.to_string()),
            ("pids.max", limits.tasks.to_string()),
        ],
    }
}

/// Reads the mount points. Field 5 of a line is the mount point; type, source and
/// options follow the single dash.
fn parse_layout(mountinfo: &str) -> Layout {
    let mut trees: Vec<(&'static str, PathBuf)> = Vec::new();
    let mut unified = None;
    for line in mountinfo.lines() {
        let Some((before, after)) = line.split_once(" - ") else {
            continue;
        };
        let Some(point) = before.split(' ').nth(4) else {
            continue;
        };
        let mut after = after.split(' ');
        match (after.next(), after.nth(1)) {
            (Some("cgroup"), Some(options)) => {
                for controller in CONTROLLERS {
                    let is_mounted_here = options.split(',').any(|option| option == controller);
                    if is_mounted_here && !trees.iter().any(|(name, _)| *name == controller) {
                        trees.push((controller, PathBuf::from(point)));
                    }
                }
            }
            (Some("cgroup2"), _) => unified = Some(PathBuf::from(point)),
            _ => {}
        }
    }
    match (trees.is_empty(), unified) {
        (false, unified) => {
            trees.extend(unified.map(|point| (BESIDE, point)));
            Layout::PerController(trees)
        }
        (true, Some(point)) => Layout::Unified(point),
        (true, None) => Layout::Missing,
    }
}

#[cfg(test)]
mod test {
    use super::*;

    impl Cgroups {
        pub fn is_boosted(&self, instance: &str) -> bool {
            let files = [("cpu.shares", CPU_SHARES), ("cpu.weight", CPU_WEIGHT)];
            self.trees().iter().any(|(_, tree)| {
                files.iter().any(|(file, share)| {
                    std::fs::read_to_string(self.directory(tree, instance).join(file))
                        .is_ok_and(|text| text.trim() == (share * BOOST).to_string())
                })
            })
        }
    }

    #[test]
    fn hybrid_trees_are_taken_per_controller() {
        let mounts = "\
30 20 0:26 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n\
31 30 0:27 / /sys/fs/cgroup/cpu,cpuacct rw,relatime shared:1 - cgroup cgroup rw,cpu,cpuacct\n\
32 30 0:28 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n\
33 30 0:29 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";
        let expected = Layout::PerController(vec![
            ("cpu", PathBuf::from("/sys/fs/cgroup/cpu,cpuacct")),
            ("cpuacct", PathBuf::from("/sys/fs/cgroup/cpu,cpuacct")),
            ("memory", PathBuf::from("/sys/fs/cgroup/memory")),
            (BESIDE, PathBuf::from("/sys/fs/cgroup/unified")),
        ]);
        assert_eq!(parse_layout(mounts), expected);
    }

    #[test]
    fn the_single_tree_is_taken_when_it_is_alone() {
        let mounts = "30 20 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate\n";
        assert_eq!(
            parse_layout(mounts),
            Layout::Unified(PathBuf::from("/sys/fs/cgroup"))
        );
        assert_eq!(parse_layout(""), Layout::Missing);
    }

    #[test]
    fn a_limit_that_cannot_be_set_is_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::write(root.path().join("cgroup.controllers"), "cpu io pids\n").expect("written");
        let limits = Limits {
            memory_bytes: 64 << 20,
            vcpus: 1,
            tasks: 20,
        };
        for (layout, cause) in [
            (Layout::Missing, "no cgroup file system"),
            (Layout::Unified(root.path().into()), "no `memory` cgroup"),
            (
                Layout::PerController(vec![("memory", root.path().into())]),
                "no `cpu` cgroup",
            ),
        ] {
            let node = "test".to_owned();
            let error = Cgroups { layout, node }.ensure("aa", &limits);
            assert!(error.expect_err(cause).to_string().contains(cause));
        }
        assert!(check_without_swap_limit("SwapTotal:   0 kB\n").is_ok());
        let error = check_without_swap_limit("MemFree: 1 kB\nSwapTotal:   998396 kB\n");
        assert!(
            error
                .expect_err("swap")
                .to_string()
                .contains("swapaccount=1")
        );
    }

    #[tokio::test]
    #[ignore = "tests/run"]
    async fn a_cgroup_is_made_twice_and_removed_twice() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let node = format!("test{:08x}", std::process::id());
        let cgroups = Cgroups::detect(node).expect("detected");
        let limits = Limits {
            memory_bytes: 64 << 20,
            vcpus: 1,
            tasks: 20,
        };
        for _ in 0..2 {
            cgroups.ensure("00000000000000aa", &limits).expect("made");
        }
        assert!(
            cgroups
                .processes("00000000000000aa")
                .expect("read")
                .is_empty()
        );
        let gauges = cgroups
            .gauges("00000000000000aa")
            .expect("there are cgroups");
        assert_eq!(gauges.read().expect("read").tasks, 0);
        for is_boosted in [true, false] {
            cgroups
                .boost("00000000000000aa", is_boosted)
                .expect("weight set");
            assert_eq!(cgroups.is_boosted("00000000000000aa"), is_boosted);
        }
        let own = cgroups.version_2("00000000000000aa");
        let own = own.expect("this host has version 2");
        std::fs::create_dir_all(own.join("guest/system.slice/web.service")).expect("made");
        for _ in 0..2 {
            cgroups.remove("00000000000000aa").await.expect("removed");
        }
        cgroups.remove_node().expect("removed");
        assert!(cgroups.list().is_empty());
    }
}
