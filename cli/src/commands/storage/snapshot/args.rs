//! Arguments of `snapshot`.

use std::time::Duration;

use clap::Subcommand;

use crate::args::parse_seconds;
use crate::complete;

/// Manage snapshots: point-in-time copies of instance disks, and of running VMs.
#[derive(Debug, Subcommand)]
pub enum Snapshot {
    /// Take a snapshot of an instance or a lab.
    ///
    /// A running instance keeps running. If it has a guest agent (`qemu-guest-agent`), its file
    /// systems are frozen briefly, so the snapshot includes all completed writes. Otherwise the
    /// snapshot is crash-consistent, as after a power failure. `snapshot list` shows which applies.
    /// A snapshot counts as an image in the project's quota.
    #[command(after_help = "Examples:
  cloudctl snapshot create before-upgrade --from web
  cloudctl snapshot create exercise-2 --lab routing --memory")]
    Create {
        /// Name of the new snapshot.
        name: String,
        /// Instance whose disk is copied.
        #[arg(long, value_name = "INSTANCE", add = complete::names("instance"))]
        #[arg(required_unless_present = "lab")]
        from: Option<String>,

        /// Save all servers of this lab. `class create --lab NAME` starts a class from the snapshot.
        #[arg(long, value_name = "LAB", conflicts_with = "from", add = complete::names("lab"))]
        lab: Option<String>,

        /// Also save the memory, so that a restore continues the programs. It needs a running Linux
        /// VM with a guest agent, and without a volume, disc, TPM or device.
        #[arg(long)]
        memory: bool,
    },
    /// Restore an instance's disk from a snapshot. Data written since then is LOST.
    ///
    /// A running instance is powered off and boots from the restored disk; any other instance uses
    /// it at its next start. With saved memory, its programs continue instead. Name, addresses and
    /// keys are kept. The host downloads the snapshot before it changes anything.
    #[command(after_help = "Example: cloudctl snapshot restore before-upgrade --wait")]
    Restore {
        /// Name or id.
        #[arg(add = complete::names("snapshot"))]
        snapshot: String,

        /// Boot the disk, and leave the saved memory unused.
        #[arg(long)]
        boot: bool,

        /// Wait until the instance is running again.
        #[arg(long)]
        wait: bool,
        /// Stop waiting after this long, 1 to 86400.
        #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "300")]
        wait_timeout: Duration,
    },
    /// List snapshots.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Show one snapshot.
    Show {
        /// Name or id.
        #[arg(add = complete::names("snapshot"))]
        snapshot: String,
    },
    /// Delete a snapshot; an instance that was restored from it keeps its disk.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("snapshot"))]
        snapshot: String,
    },
}
