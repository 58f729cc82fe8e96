//! Arguments of `up` and `down`, which run a trial cluster on this host.

use std::time::Duration;

use clap::Args;
use nube_types::Mib;

use crate::args::parse_seconds;

/// Create and start a trial cluster on this host.
///
/// Starts the controllers and one agent per node. Each agent runs in its own network namespace,
/// which emulates a separate host. Checks this host first and reports missing or degraded features.
/// Running it again starts any stopped processes; the sizes are fixed by the first run. Requires
/// root.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl up
  cloudctl up --controllers 1 --nodes 4 --dir /srv/nube
  cloudctl up --check

Stop it with `cloudctl down`; `cloudctl down --purge` also deletes it.")]
pub struct Up {
    #[command(flatten)]
    pub sizes: Sizes,

    /// ISO 4217 code of all prices. It cannot change once anything is billed. [default: EUR]
    #[arg(long, value_name = "CODE")]
    pub currency: Option<String>,

    /// Only check this host; start nothing.
    #[arg(long)]
    pub check: bool,

    /// Fail if the cluster is not ready within this time, 1 to 86400.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "120")]
    pub ready_timeout: Duration,
}

/// Size of a trial cluster, fixed when it is created.
#[derive(Debug, Clone, Default, Args)]
pub struct Sizes {
    /// Number of controllers: 1, 3, 5 or 7. [default: 3]
    #[arg(long, value_name = "N", value_parser = parse_controllers)]
    pub controllers: Option<u32>,

    /// Number of nodes, 1 to 64. [default: 2]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64))]
    pub nodes: Option<u32>,

    /// Port of the first controller; the others use the next ports. [default: 7101]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..=65_000))]
    pub base_port: Option<u16>,

    /// Memory that each node offers, in MiB, at least 256. Default: two thirds of the free memory,
    /// divided equally.
    #[arg(long, value_name = "N", value_parser = crate::args::size(Mib(1), 256..=16_777_216))]
    pub memory_mib_per_node: Option<u64>,

    /// Disk space that each node offers, in MiB, at least 1024. Disks are thinly provisioned, so
    /// this may exceed the free space. Default: two thirds of the free space, divided equally.
    #[arg(long, value_name = "N", value_parser = crate::args::size(Mib(1), 1024..=1_073_741_824))]
    pub disk_mib_per_node: Option<u64>,

    /// Cores that each node offers, before overcommit. Default: all.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub vcpus_per_node: Option<u32>,

    /// Third octet of the nodes' network 10.213.N.0/24, 1 to 254. Default: an unused one.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=254))]
    pub subnet_index: Option<u8>,
}

/// Stop the trial cluster on this host.
///
/// Stops agents, instances and controllers. Disks, state and bill are kept for the next `up`.
/// Processes receive SIGTERM, then SIGKILL after 10 s.
#[derive(Debug, Args)]
pub struct Down {
    /// Also delete the disks, state, bill, keys, networks and the directory. This cannot be undone,
    /// so you must confirm by typing the directory's name.
    #[arg(long)]
    pub purge: bool,

    #[command(flatten)]
    pub confirm: crate::args::Confirm,
}

/// An even number of voters tolerates no more failures than the odd number below it.
fn parse_controllers(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(n @ (1 | 3 | 5 | 7)) => Ok(n),
        _ => Err("1, 3, 5 or 7: a majority must agree".to_owned()),
    }
}
