//! The command line. Every flag's meaning is said once, here.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use nube_telemetry::log::Format;

/// Nube's agent: runs guests on this host.
#[derive(Debug, Parser)]
#[command(name = "cloud-agent", version = nube_os::version::text())]
pub struct Args {
    /// How log lines look.
    #[arg(long, value_enum, default_value = "text", global = true)]
    pub log_format: Format,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the agent until SIGTERM. Guests outlive it.
    Run {
        /// `agent.toml`.
        #[arg(long)]
        config: PathBuf,
        /// Live in this network namespace: an emulated host of a testbed.
        #[arg(long)]
        netns: Option<String>,
    },
    /// Try KVM with a small guest and exit. Runs in a child of the agent,
    /// because a broken KVM hangs its process.
    KvmProbe,
    /// Try what guests need of this host, and print the problems as JSON. Needs root.
    Check {
        /// The QEMU to try.
        #[arg(long, default_value = "/usr/bin/qemu-system-x86_64")]
        qemu: PathBuf,
    },
    /// End a leased guest when the lease of its host ends. Started beside the
    /// guest by the agent, with the deadline as standard input.
    #[command(hide = true)]
    Fencer {
        /// Of the guest, a child of this process.
        pid: u32,
    },
    /// Start processes that keep containers, as the agent on standard input asks.
    #[command(hide = true)]
    Containers,
    /// Attend to one command in a container until it ends. Started by the agent.
    #[command(hide = true)]
    Exec {
        /// Number of the open file that says which.
        order: i32,
    },
    /// Copy files into a container or out of it. Started by the agent.
    #[command(hide = true)]
    Files {
        /// Number of the open file that says which.
        order: i32,
    },
    /// Unpack the archive on standard input into the file system on standard output.
    #[command(hide = true)]
    Unpack,
    /// Pack a container's files into the archive on standard output. Its disk is standard
    /// input.
    #[command(hide = true)]
    Pack {
        /// The unpacked image that the container began with.
        image: PathBuf,
        /// First user of the host that belongs to the container.
        first_uid: u32,
    },
    /// Let writers go on in the file system on standard output when standard input ends.
    #[command(hide = true)]
    Thaw,
    /// Let the programs of a machine write when standard input ends. Standard output is the
    /// port of its guest agent.
    #[command(hide = true)]
    ThawMachine,
    /// Emulated hosts on this machine, for tests and quickstarts.
    #[command(subcommand)]
    Testbed(Testbed),
    /// Remove all guests of this node and every trace of them. The agent must
    /// be stopped. Disks are lost, unless they are kept.
    Clean {
        /// `agent.toml`.
        #[arg(long)]
        config: PathBuf,
        /// The network namespace that the agent ran in, if any.
        #[arg(long)]
        netns: Option<String>,
        /// Only switch the guests off: power button, and a power cut after --grace.
        #[arg(long)]
        keep_disks: bool,
        /// How long guests get to shut down.
        #[arg(
            long,
            value_name = "SECONDS",
            default_value_t = 15,
            requires = "keep_disks"
        )]
        grace: u16,
    },
}

/// Emulated hosts.
#[derive(Debug, Subcommand)]
pub enum Testbed {
    /// Make or repair the hosts of a cell; prints them as JSON.
    Create {
        /// Eight lower-case hexadecimal digits.
        #[arg(long = "cell", visible_alias = "cluster")]
        cluster: String,
        /// Network address of a /24 for the hosts.
        #[arg(long)]
        subnet: Ipv4Addr,
        /// One name per host.
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Remove the hosts of a cell. Absent is fine.
    Delete {
        /// As given to `create`.
        #[arg(long = "cell", visible_alias = "cluster")]
        cluster: String,
    },
    /// Print the hosts of a cell as JSON.
    Show {
        /// As given to `create`.
        #[arg(long = "cell", visible_alias = "cluster")]
        cluster: String,
    },
}
