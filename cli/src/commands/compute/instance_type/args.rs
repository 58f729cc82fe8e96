//! Arguments of `type`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use nube_types::Mib;

#[derive(Debug, Subcommand)]
pub enum Type {
    /// List the CPU, memory, disk and price per hour and month (730 h) of each type.
    #[command(visible_alias = "ls")]
    List {
        /// Include retired types.
        #[arg(long)]
        all: bool,
    },
    Create(Create),
    /// Stop offering a type. Existing instances keep it and its price.
    Retire {
        /// Name of the type.
        name: String,
    },
    /// Offer a retired type again.
    Offer {
        /// Name of the type.
        name: String,
    },
    /// Give a type another name for launches and resizes, or point an alias at another type.
    #[command(after_help = "Example: cloudctl type alias t3.micro n1.small")]
    Alias {
        /// A family and a size, such as t3.micro.
        alias: String,
        /// Name of the type.
        #[arg(value_name = "TYPE", value_parser = NonEmptyStringValueParser::new())]
        name: String,
    },
    /// Remove an alias. Existing instances keep their type.
    Unalias {
        /// The alias.
        alias: String,
    },
}

/// Add a type. Its sizes never change; `cloudctl price apply` changes its price.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl type create m1.xlarge --vcpus 8 --memory 32G --disk 160G --price 0.24")]
pub struct Create {
    /// A family and a size, such as m1.xlarge.
    pub name: String,
    /// 1 to 255.
    #[arg(long, value_name = "N")]
    pub vcpus: u32,
    /// 64M to 4T; a bare number counts in GiB.
    #[arg(long, value_name = "SIZE", value_parser = crate::args::size(Mib::GIB, 64..=4 << 20))]
    pub memory: u64,
    /// Root disk, 256M to 2T; a bare number counts in GiB.
    #[arg(long, value_name = "SIZE", value_parser = crate::args::size(Mib::GIB, 256..=2 << 20))]
    pub disk: u64,
    /// Per hour, in the cluster's currency.
    #[arg(long, value_name = "AMOUNT", value_parser = crate::args::parse_amount)]
    #[arg(allow_negative_numbers = true)]
    pub price: i64,
    /// The type is for containers instead of VMs.
    #[arg(long)]
    pub containers: bool,
    /// Limit the operations per second of a VM's own disk, 10 to 1000000.
    #[arg(long, value_name = "N", conflicts_with = "containers")]
    pub disk_iops: Option<u32>,
    /// Limit the MiB per second of a VM's own disk, 1 to 1000000.
    #[arg(long, value_name = "N", conflicts_with = "containers")]
    pub disk_mib_per_second: Option<u32>,
    /// Limit the network traffic in each direction, 1 to 100000 Mbit/s.
    #[arg(long, value_name = "N")]
    pub bandwidth_mbit: Option<u32>,
    /// Let its VMs run VMs of their own. Such a VM may not survive a live move or a sleep.
    #[arg(long, conflicts_with = "containers")]
    pub nested_virtualization: bool,
    /// Hold vCPUs and memory only while an instance runs. A start or a wake may then have to wait.
    #[arg(long)]
    pub release_memory: bool,
    /// Give each VM a PCI device that `node offer` has given this name. It implies --release-memory.
    #[arg(long, value_name = "NAME", conflicts_with = "containers")]
    pub device: Option<String>,
    /// The number of such devices, 1 to 8.
    #[arg(long, value_name = "N", requires = "device", value_parser = clap::value_parser!(u32).range(1..=8))]
    pub device_count: Option<u32>,
    /// Stop a VM that has had its devices this long, such as 4h, if another waits for them.
    #[arg(long, value_name = "DURATION", requires = "device", value_parser = nube_present::sleep::parse_after)]
    pub turn: Option<u32>,
    /// Stop a VM with devices that has been idle this long, such as 30m.
    #[arg(long, value_name = "DURATION", requires = "device", value_parser = nube_present::sleep::parse_after)]
    pub stop_when_idle: Option<u32>,
}
