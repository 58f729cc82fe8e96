//! `cargo xtask bench`: builds everything in release, runs the benchmarks in sequence, and writes
//! the results as a table and as JSON. It records the system load and the disk's sync latency
//! before and after each benchmark.
//!
//! `tests/bench` and the scheduler's `place_rate` example do the measuring. Nothing passes or
//! fails, because results depend on the machine.

mod build_time;
mod machine;
mod placement;
mod report;

use crate::{process, workspace};
use anyhow::{Context, Result};
use report::{Measurement, Part, Report, SCHEMA, Spread};
use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

#[derive(clap::Args)]
pub struct Args {
    /// Benchmarks to run [default: all]
    #[arg(value_enum)]
    parts: Vec<Name>,
    /// Fewer and shorter rounds
    #[arg(long)]
    quick: bool,
    /// Run these at full size despite --quick
    #[arg(
        long,
        value_enum,
        value_name = "PARTS",
        value_delimiter = ',',
        requires = "quick"
    )]
    full: Vec<Name>,
    /// Also write the results as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Name {
    /// Time to a VM's SSH banner, compared with plain QEMU
    Launch,
    /// Time to a container's SSH banner, and 100 on one host, compared with crun
    Containers,
    /// Imports, clones and 20 concurrent launches, compared with plain tools and full boots
    Images,
    /// Imports of compressed disks, compared with the decompressor and qemu-img
    Compressed,
    /// Time to a login on Debian: resumed, fully booted, and with plain QEMU
    Debian,
    /// One and 20 clones of a Debian VM, compared with a full boot
    Clones,
    /// I/O on local and Ceph volumes, compared with plain QEMU
    Volumes,
    /// The cost of a small backup
    Backups,
    /// A restore of 1 GiB, compared with zstd
    Restore,
    /// Downtime of a live move, compared with plain QEMU
    Migration,
    /// Throughput between guests on two hosts, encrypted and unencrypted
    Network,
    /// Committed writes per second, compared with etcd
    Mutations,
    /// Time from killing the leader to the next write, compared with etcd
    Failover,
    /// Placements per second, packing density
    Placement,
    /// Resident bytes per idle instance
    Memory,
    /// Launch and list in a small and in a large cluster
    Scale,
    /// 1,000 hosts with 116,000 instances: filling, launches, lists, and a failover
    Fleet,
    /// What a new port on another host costs an agent that has 10,000, and one that has 100
    RemotePorts,
    /// A scaling group that grows to 1,000 and to 10,000 simulated instances
    ScalingGroup,
    /// A class of 30 and of 300 people on simulated hosts
    Class,
    /// Collecting a file from 30 containers, compared with one copy after the other
    Collection,
    /// Labs compared with plain containers, and a segment with a Linux bridge
    Labs,
    /// Running labs and copies from snapshots with memory, compared with boot snapshots and a boot
    RunningCopies,
    /// Requests through a published name, and publishing among 5,000 names
    Names,
    /// The disk flushes of an idle cluster, and a tenant's calls beside another's costliest ones
    Neighbors,
    /// From the first packet to the first byte of a sleeping instance, compared with a plain QEMU
    Sleep,
    /// A wake that must move, compared with a plain copy of its files and a local wake
    Room,
    /// Memory after 24 months, closing a month compared with DuckDB, and one project's bill
    Billing,
    /// Setting a budget and reading a page of usage, after a long and after a short history
    Ledger,
    /// The web console's instance list, compared with the API call, and the size of its assets
    Console,
    /// EC2's DescribeInstances with 1,000 instances, compared with moto's server
    Ec2,
    /// The unoptimized build of the quick start, and of all tests after it
    Build,
}

const ALL: [Name; 32] = [
    Name::Memory,
    Name::Placement,
    Name::Launch,
    Name::Containers,
    Name::Images,
    Name::Compressed,
    Name::Debian,
    Name::Clones,
    Name::Volumes,
    Name::Backups,
    Name::Restore,
    Name::Migration,
    Name::Network,
    Name::Mutations,
    Name::Failover,
    Name::Scale,
    Name::Fleet,
    Name::RemotePorts,
    Name::ScalingGroup,
    Name::Class,
    Name::Collection,
    Name::Labs,
    Name::RunningCopies,
    Name::Names,
    Name::Neighbors,
    Name::Sleep,
    Name::Room,
    Name::Billing,
    Name::Ledger,
    Name::Console,
    Name::Ec2,
    Name::Build,
];

impl Name {
    fn word(self) -> &'static str {
        match self {
            Self::Launch => "launch",
            Self::Containers => "containers",
            Self::Images => "images",
            Self::Compressed => "compressed",
            Self::Debian => "debian",
            Self::Clones => "clones",
            Self::Volumes => "volumes",
            Self::Backups => "backups",
            Self::Restore => "restore",
            Self::Migration => "migration",
            Self::Network => "network",
            Self::Mutations => "mutations",
            Self::Failover => "failover",
            Self::Placement => "placement",
            Self::Memory => "memory",
            Self::Scale => "scale",
            Self::Fleet => "fleet",
            Self::RemotePorts => "remote-ports",
            Self::ScalingGroup => "scaling-group",
            Self::Class => "class",
            Self::Collection => "collection",
            Self::Labs => "labs",
            Self::RunningCopies => "running-copies",
            Self::Names => "names",
            Self::Neighbors => "neighbors",
            Self::Sleep => "sleep",
            Self::Room => "room",
            Self::Billing => "billing",
            Self::Ledger => "ledger",
            Self::Console => "console",
            Self::Ec2 => "ec2",
            Self::Build => "build",
        }
    }
}

pub fn run(args: &Args) -> Result<()> {
    let root = workspace::root()?;
    let wanted = |name: &Name| args.parts.is_empty() || args.parts.contains(name);
    let names: Vec<Name> = ALL.into_iter().filter(wanted).collect();
    build(&root, &names)?;
    let scratch = tempfile::tempdir().context("create a scratch directory")?;
    let mut bench = Bench {
        release: root.join("target/release"),
        root,
        answer: scratch.path().join("results.json"),
        quick: args.quick,
    };
    let mut report = Report {
        schema: SCHEMA,
        quick: args.quick,
        machine: machine::describe()?,
        parts: Vec::new(),
    };
    let mut failed = Vec::new();
    for name in names {
        eprintln!("measuring: {}", name.word());
        bench.quick = args.quick && !args.full.contains(&name);
        match bench.part(name) {
            Ok(part) => report.parts.push(part),
            Err(error) => {
                eprintln!("{} failed: {error:#}", name.word());
                failed.push(name.word());
            }
        }
        // After each part, so that an interrupted run keeps its results.
        if let Some(path) = &args.json {
            let text = serde_json::to_string_pretty(&report).context("encode the results")?;
            fs::write(path, text + "\n").with_context(|| format!("write `{}`", path.display()))?;
        }
    }
    println!("{}", report.table());
    anyhow::ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// Builds the same binaries as the package has. Debug assertions would distort the results.
fn build(root: &Path, names: &[Name]) -> Result<()> {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let release = |arguments: &[&str]| {
        let mut command = Command::new(&cargo);
        command.args(["build", "--release"]).args(arguments);
        // Cargo sets these for xtask itself. If the nested build inherited them, it would recompile
        // most crates each time.
        let own = env::vars_os().map(|(name, _)| name);
        own.filter(|name| name.to_string_lossy().starts_with("CARGO_PKG_"))
            .for_each(|name| {
                command.env_remove(name);
            });
        command.env_remove("CARGO_MANIFEST_DIR");
        process::run(command.current_dir(root))
    };
    // Every part needs this program, which also measures the disk.
    let mut packages = vec!["-p", "nube-bench"];
    if names != [Name::Build] {
        for package in ["nube-controller", "nube-agent", "nube-cli"] {
            packages.extend(["-p", package]);
        }
    }
    release(&packages)?;
    if names.contains(&Name::Placement) {
        release(&["-p", "nube-scheduler", "--example", "place_rate"])?;
    }
    build_images(root, names)
}

fn build_images(root: &Path, names: &[Name]) -> Result<()> {
    let boots = [
        Name::Launch,
        Name::Images,
        Name::Volumes,
        Name::Backups,
        Name::Restore,
        Name::Migration,
        Name::Network,
        Name::Mutations,
        Name::Scale,
        Name::Fleet,
        Name::RemotePorts,
        Name::ScalingGroup,
        Name::Class,
        Name::Names,
        Name::Sleep,
        Name::Room,
        Name::RunningCopies,
        Name::Console,
        Name::Ec2,
    ];
    let systems = [
        Name::Images,
        Name::Debian,
        Name::Clones,
        Name::RunningCopies,
    ];
    let contains = [
        Name::Containers,
        Name::Migration,
        Name::Network,
        Name::RemotePorts,
        Name::Collection,
        Name::Labs,
        Name::Names,
        Name::Neighbors,
        Name::Sleep,
        Name::Room,
    ];
    let own = env::current_exe().context("find this program")?;
    let image = |name| process::run(Command::new(&own).args(["image", name]).current_dir(root));
    if names.iter().any(|name| boots.contains(name)) {
        image("micro")?;
    }
    if names.iter().any(|name| systems.contains(name)) {
        image("debian-12")?;
    }
    if names.iter().any(|name| contains.contains(name)) {
        image("micro-container")?;
    }
    if names.contains(&Name::Labs) {
        image("network-lab")?;
    }
    Ok(())
}

struct Bench {
    root: PathBuf,
    release: PathBuf,
    /// The file that the program writes its results to.
    answer: PathBuf,
    quick: bool,
}

impl Bench {
    fn part(&self, name: Name) -> Result<Part> {
        let floor_before = self.floor()?;
        let load_before = machine::load()?;
        let begun = Instant::now();
        let measurements = match name {
            Name::Placement => self.placement()?,
            Name::Build => build_time::measure(&self.root)?,
            other => self.measure(other.word())?,
        };
        let seconds = begun.elapsed().as_secs();
        Ok(Part {
            name: name.word().to_owned(),
            seconds,
            load_before,
            load_after: machine::load()?,
            floor_before,
            floor_after: self.floor()?,
            measurements,
        })
    }

    fn placement(&self) -> Result<Vec<Measurement>> {
        let program = self.release.join("examples/place_rate");
        let text = process::capture_text(Command::new(program).arg("--json"))?;
        let answer: placement::Answer =
            serde_json::from_str(&text).with_context(|| format!("invalid results: {text}"))?;
        Ok(answer.measurements())
    }

    fn floor(&self) -> Result<Spread> {
        let measurements = self.measure("floor")?;
        let floor = measurements.into_iter().next();
        Ok(floor.context("the sync benchmark has no result")?.ours)
    }

    fn measure(&self, part: &str) -> Result<Vec<Measurement>> {
        self.measurements(Command::new(self.release.join("nube-bench")).arg(part))
    }

    fn measurements(&self, command: &mut Command) -> Result<Vec<Measurement>> {
        command.arg("--json").arg(&self.answer);
        if self.quick {
            command.arg("--quick");
        }
        process::run(command)?;
        let text = fs::read_to_string(&self.answer).context("read the results")?;
        serde_json::from_str(&text).with_context(|| format!("invalid results: {text}"))
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use clap::{Parser, ValueEnum};

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn every_benchmark_is_selectable_and_runs_by_default() {
        for name in Name::value_variants() {
            assert!(ALL.contains(name));
            let cli = Cli::try_parse_from(["bench", name.word(), "--quick", "--json", "f"])
                .unwrap_or_else(|error| panic!("{error}"));
            assert!(cli.args.parts == [*name] && cli.args.quick);
        }
        let cli = Cli::try_parse_from(["bench", "--quick", "--full", "fleet,ec2", "scale"]);
        let args = cli.unwrap_or_else(|error| panic!("{error}")).args;
        assert!(args.full == [Name::Fleet, Name::Ec2] && args.parts == [Name::Scale]);
        let unknown = Cli::try_parse_from(["bench", "everything"]);
        let error = unknown.map(drop).expect_err("no such benchmark");
        assert_eq!(error.kind(), clap::error::ErrorKind::InvalidValue);
    }
}
