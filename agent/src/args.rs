//! The command line of `cloud-agent`. The doc comments here are the `--help` text.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use nube_telemetry::log::Format;

/// Nube's agent: runs VMs and containers on this host.
#[derive(Debug, Parser)]
#[command(name = "cloud-agent", version = nube_os::version::text())]
pub struct Args {
    /// Format of log lines.
    #[arg(long, value_enum, default_value = "text", global = true)]
    pub log_format: Format,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the agent until SIGTERM or SIGINT. Instances keep running after it exits.
    Run {
        /// Path of agent.toml.
        #[arg(long)]
        config: PathBuf,
        /// Run in this network namespace, an emulated host made by `testbed create`.
        #[arg(long)]
        netns: Option<String>,
    },
    /// Test KVM with a small guest and exit. The agent runs this as a child process, because a
    /// broken KVM can hang its caller.
    KvmProbe,
    /// Check that this host can run instances, and print the problems as JSON. Needs root.
    Check {
        /// Path of the QEMU binary to check.
        #[arg(long, default_value = "/usr/bin/qemu-system-x86_64")]
        qemu: PathBuf,
    },
    /// Kill a leased guest when its host's lease expires. Started by the agent, with the deadline
    /// file as standard input.
    #[command(hide = true)]
    Fencer {
        /// How long after the deadline the guest may run.
        #[arg(long, default_value_t = 0)]
        extension_ms: u64,
        /// Process id of the guest, which is a child of this process.
        pid: u32,
    },
    /// Run the fork server, which starts container shims for the agent on standard input.
    #[command(hide = true)]
    Containers,
    /// Run one command in a container and wait for it to exit. Started by the agent.
    #[command(hide = true)]
    Exec {
        /// File descriptor from which to read the request.
        order: i32,
    },
    /// Copy files into a container or out of it. Started by the agent.
    #[command(hide = true)]
    Files {
        /// File descriptor from which to read the request.
        order: i32,
    },
    /// Unpack the archive on standard input into the file system on standard output.
    #[command(hide = true)]
    Unpack,
    /// Pack a container's files into the archive on standard output. Its disk is standard
    /// input.
    #[command(hide = true)]
    Pack {
        /// The unpacked image that the container was created from.
        image: PathBuf,
        /// First host uid of the container's range.
        first_uid: u32,
    },
    /// Thaw the file system on standard output when standard input closes.
    #[command(hide = true)]
    Thaw,
    /// Thaw a VM's file systems when standard input closes. Standard output is the port of its
    /// guest agent.
    #[command(hide = true)]
    ThawMachine,
    /// Manage emulated hosts (network namespaces) for tests and local clusters.
    #[command(subcommand)]
    Testbed(Testbed),
    /// Remove all instances of this node and their resources. Stop the agent first. Disks are
    /// deleted unless you pass --keep-disks.
    Clean {
        /// Path of agent.toml.
        #[arg(long)]
        config: PathBuf,
        /// The network namespace that the agent ran in, if any.
        #[arg(long)]
        netns: Option<String>,
        /// Only stop the instances: press the power button, and force them off after --grace.
        #[arg(long)]
        keep_disks: bool,
        /// Also remove the namespaces and cgroups, because the host is about to get another id.
        #[arg(long, hide = true, requires = "keep_disks")]
        retire_id: bool,
        /// How long guests have to shut down.
        #[arg(
            long,
            value_name = "SECONDS",
            default_value_t = 15,
            requires = "keep_disks"
        )]
        grace: u16,
    },
}

#[derive(Debug, Subcommand)]
pub enum Testbed {
    /// Create or repair the hosts of a cluster, and print them as JSON.
    Create {
        /// Id of the testbed: eight lower-case hexadecimal digits.
        #[arg(long = "cell", visible_alias = "cluster")]
        cluster: String,
        /// Network address of a /24 for the hosts.
        #[arg(long)]
        subnet: Ipv4Addr,
        /// One name per host.
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Remove the hosts of a cluster. Succeeds if they do not exist.
    Delete {
        /// Id of the testbed, as given to `create`.
        #[arg(long = "cell", visible_alias = "cluster")]
        cluster: String,
    },
    /// Print the hosts of a cluster as JSON.
    Show {
        /// Id of the testbed, as given to `create`.
        #[arg(long = "cell", visible_alias = "cluster")]
        cluster: String,
    },
}
