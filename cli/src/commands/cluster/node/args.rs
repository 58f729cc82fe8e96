//! Arguments of `node`.

use clap::{Args, Subcommand};
use nube_types::Mib;

use crate::commands::label::{LabelEdit, parse_label_edit};
use crate::complete;

/// Manage nodes: the hosts that run instances.
#[derive(Debug, Subcommand)]
pub enum Node {
    /// List the capacity, accelerator and state of each node.
    #[command(visible_alias = "ls")]
    List,
    /// Show one node.
    Show {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
    },
    /// Add a node: print a one-time join token, valid for ten minutes, and the command that uses
    /// it. Use the name of an unreachable node to transfer its identity to a new installation.
    ///
    /// A limit that you omit is set from the host's first report. Its agent may later report less,
    /// but not more.
    #[command(after_help = "Example: cloudctl node add rack-7 --memory-mib 65536 --isolation none")]
    Add {
        /// RFC 1123 label, unique among the nodes.
        name: String,
        #[command(flatten)]
        ceiling: Ceiling,
    },
    /// Change the limits on what a node may report. Limits that you omit stay.
    #[command(
        after_help = "Example: cloudctl node ceiling rack-7 --accelerator kvm --isolation hardware"
    )]
    Ceiling {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        #[command(flatten)]
        ceiling: Ceiling,
    },
    /// Remove a node permanently. Its disks are lost and its key is revoked.
    ///
    /// Instances launched with `--on-host-failure replace` start again on other hosts. All others
    /// become `failed` and are not billed after the node's last heartbeat; `node recover` restores
    /// them instead. Requires the cluster admin role.
    #[command(visible_alias = "rm")]
    Remove {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        /// Remove the node even if its agent is connected, for example if its key was stolen.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: crate::args::Confirm,
    },
    Recover(crate::commands::storage::restore::Recover),
    Maintain(crate::commands::cluster::maintenance::Maintain),
    /// Stop placing new instances on a node. Existing instances keep running.
    #[command(after_help = "Example: cloudctl node drain node-1 --evacuate")]
    Drain {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        /// Also move its instances and local volumes to other hosts, as `cloudctl move` does.
        #[arg(long)]
        evacuate: bool,
        /// Stop running VMs for their moves.
        #[arg(long, requires = "evacuate")]
        cold: bool,
        #[command(flatten)]
        wait: crate::commands::cluster::operation::Wait,
    },
    /// Allow new instances on a drained node again.
    Uncordon {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
    },
    /// Set how much more CPU and disk space than a node has may be reserved on it.
    ///
    /// 100 means no overcommit. Existing instances stay. If an overcommitted disk fills up, VMs
    /// pause and containers get write errors.
    #[command(after_help = "Example: cloudctl node overcommit node-1 --cpu 200 --disk 150")]
    #[command(group(clap::ArgGroup::new("setting").required(true).multiple(true)))]
    Overcommit {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        /// 100 to 10000. Overrides `vcpu_overcommit_percent` in agent.toml.
        #[arg(long, value_name = "PERCENT", group = "setting", value_parser = crate::args::parse_percent)]
        cpu: Option<u32>,
        /// 100 to 10000.
        #[arg(long, value_name = "PERCENT", group = "setting", value_parser = crate::args::parse_percent)]
        disk: Option<u32>,
        /// Of its memory, 100 to 10000. Only what sleeping VMs have freed is sold again, and a VM
        /// that finds no memory waits to wake.
        #[arg(long, value_name = "PERCENT", group = "setting", value_parser = crate::args::parse_percent)]
        sleeping: Option<u32>,
    },
    /// List a node's PCI devices, such as GPUs, and whether a VM can have each.
    Devices {
        /// The node's name or id.
        #[arg(add = complete::names("node"))]
        node: String,
    },
    /// Offer a PCI device to the VMs whose type asks for its name.
    ///
    /// A VM gets it with all its functions. Nube never takes a device from a driver of the host.
    #[command(after_help = "Example: cloudctl node offer node-1 0000:01:00.0 --as rtx4090")]
    Offer {
        /// The node's name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        /// The address that `node devices` shows.
        address: String,
        /// Devices of one name are interchangeable.
        #[arg(long = "as", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
    },
    /// Stop offering a PCI device that no VM has.
    Withdraw {
        /// The node's name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        /// The address that `node devices` shows.
        address: String,
    },
    /// Set (KEY=VALUE) or remove (KEY-) labels of a node.
    ///
    /// These labels are merged with those that the agent reports, and take precedence.
    #[command(after_help = "Example: cloudctl node label node-1 disk=ssd rack=b2 old-")]
    Label {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        /// Labels to set or remove.
        #[arg(value_name = "KEY=VALUE|KEY-", required = true, value_parser = parse_label_edit)]
        labels: Vec<LabelEdit>,
    },
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
#[command(next_help_heading = "Limits on what the host may report")]
pub struct Ceiling {
    /// Cores for guests.
    #[arg(long, value_name = "N")]
    pub vcpus: Option<u32>,
    /// Memory for guests.
    #[arg(long, value_name = "MIB", value_parser = crate::args::size(Mib(1), 0..=u64::MAX))]
    pub memory_mib: Option<u64>,
    /// Disk for guests.
    #[arg(long, value_name = "MIB", value_parser = crate::args::size(Mib(1), 0..=u64::MAX))]
    pub disk_mib: Option<u64>,
    /// Accelerator that runs VMs.
    #[arg(long, value_parser = ["kvm", "tcg"])]
    pub accelerator: Option<String>,
    /// Isolation between VMs.
    #[arg(long, value_parser = ["hardware", "none"])]
    pub isolation: Option<String>,
}
