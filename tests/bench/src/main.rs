//! Runs one benchmark and prints its results as JSON. `cargo xtask bench` runs them all, records
//! the disk's sync latency and the system load around each, and builds the table.
//!
//! Results are ratios within one run, against a named baseline or a physical lower bound, measured
//! in alternation. They depend on the host, so nothing here passes or fails.

mod backups;
mod bare_qemu;
mod batch;
mod billing;
mod class;
mod clones;
mod cluster;
mod collection;
mod compressed;
mod console;
mod containers;
mod cpu;
mod debian;
mod ec2;
mod endpoints;
mod etcd;
mod failover;
mod fleet;
mod floor;
mod guest;
mod images;
mod labs;
mod launch;
mod light;
mod load;
mod measurement;
mod memory;
mod migration;
mod mutations;
mod names;
mod neighbors;
mod network;
mod remote_ports;
mod room;
mod running_copies;
mod scale;
mod scaling_group;
mod simulated;
mod sleep;
mod tenant;
mod volumes;
mod write;

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

/// The controller's, because some parts measure its state machine in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(name = "nube-bench", about = "Run one Nube benchmark")]
struct Args {
    part: Part,
    /// Run fewer and shorter rounds
    #[arg(long)]
    quick: bool,
    /// Write the results to this file [default: standard output]
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    Floor,
    Launch,
    Containers,
    Images,
    Compressed,
    Debian,
    Clones,
    Volumes,
    Backups,
    Restore,
    Migration,
    Sleep,
    /// A wake that must move, against a plain copy of its files and a local wake
    Room,
    Network,
    Mutations,
    Failover,
    Memory,
    Scale,
    Fleet,
    RemotePorts,
    ScalingGroup,
    Class,
    Collection,
    /// Labs against plain containers, and a segment against a Linux bridge
    Labs,
    /// Running labs and copies from snapshots with memory, against boot snapshots and a boot
    RunningCopies,
    /// Requests through a published name against HAProxy set up by hand, and publishing among many
    Names,
    /// The disk flushes of an idle cluster, and a tenant's calls beside another's costliest ones
    Neighbors,
    Billing,
    Ledger,
    Console,
    Ec2,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let installed = rustls::crypto::ring::default_provider().install_default();
    anyhow::ensure!(installed.is_ok(), "a TLS provider was installed before");
    let runtime = tokio::runtime::Runtime::new()?;
    let measurements = match args.part {
        Part::Floor => floor::run(args.quick)?,
        Part::Launch => launch::run(args.quick)?,
        Part::Containers => containers::run(args.quick)?,
        Part::Images => images::run(args.quick)?,
        Part::Compressed => compressed::run(args.quick)?,
        Part::Debian => debian::run(args.quick)?,
        Part::Clones => clones::run(args.quick)?,
        Part::Volumes => volumes::run(args.quick)?,
        Part::Backups => backups::run(args.quick)?,
        Part::Restore => backups::run_restore(args.quick)?,
        Part::Migration => migration::run(args.quick)?,
        Part::Sleep => sleep::run(args.quick)?,
        Part::Room => room::run(args.quick)?,
        Part::Network => network::run(args.quick)?,
        Part::Mutations => runtime.block_on(mutations::run(args.quick))?,
        Part::Failover => runtime.block_on(failover::run(args.quick))?,
        Part::Memory => memory::run(args.quick)?,
        Part::Scale => runtime.block_on(scale::run(args.quick))?,
        Part::Fleet => runtime.block_on(fleet::run(args.quick))?,
        Part::RemotePorts => runtime.block_on(remote_ports::run(args.quick))?,
        Part::ScalingGroup => runtime.block_on(scaling_group::run(args.quick))?,
        Part::Collection => collection::run(args.quick)?,
        Part::Labs => labs::run(args.quick)?,
        Part::RunningCopies => running_copies::run(args.quick)?,
        Part::Class => class::run(args.quick)?,
        Part::Names => names::run(args.quick)?,
        Part::Neighbors => neighbors::run(args.quick)?,
        Part::Billing => runtime.block_on(billing::run(args.quick))?,
        Part::Ledger => runtime.block_on(billing::growth::run(billing::last_month()?))?,
        Part::Console => runtime.block_on(console::run(args.quick))?,
        Part::Ec2 => runtime.block_on(ec2::run(args.quick))?,
    };
    measurement::write(&measurements, args.json.as_deref())
}
