//! Arguments of `cluster`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::commands::cluster::up::args::Sizes;

/// Manage the replicated control plane.
#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Show the members, the leader, log indexes and the state hash.
    Status {
        /// Show the local view of the first controller that responds, even if it is behind or has
        /// no leader.
        #[arg(long)]
        stale: bool,
    },
    /// List the controllers and their roles.
    Members,
    /// Add a controller: print a one-time join token, valid for ten minutes, and the command that
    /// uses it.
    Add {
        /// RFC 1123 label, unique among the controllers.
        name: String,
    },
    /// Remove a controller permanently and revoke its certificate and member id.
    ///
    /// Fails if the remaining reachable controllers would not form a quorum. A leader transfers
    /// leadership first. The removed controller then exits.
    Remove {
        /// Member id, from `cloudctl cluster members`.
        #[arg(value_name = "MEMBER")]
        member: u64,
    },
    /// Promote a learner to a voter now. A new controller is promoted automatically once it has
    /// caught up.
    Promote {
        /// Member id, from `cloudctl cluster members`.
        #[arg(value_name = "MEMBER")]
        member: u64,
    },
    /// Transfer leadership to another voter, for example before maintenance.
    TransferLeader {
        /// Member id, from `cloudctl cluster status`.
        #[arg(value_name = "MEMBER")]
        member: u64,
    },
    /// Change the address at which the other controllers, agents and clients look for a controller.
    ///
    /// Also change `listen` in its controller.toml and restart it, before or after this command.
    #[command(after_help = "Example: cloudctl cluster set-address 2 192.0.2.22:7101")]
    SetAddress {
        /// Member id, from `cloudctl cluster members`.
        #[arg(value_name = "MEMBER")]
        member: u64,
        /// The new address.
        #[arg(value_name = "HOST:PORT")]
        address: String,
        /// Another address for agents.
        #[arg(long, value_name = "HOST:PORT")]
        agent_address: Option<String>,
    },
    /// Replace the operator certificate in use with a new one, valid for 397 days.
    ///
    /// Any command does this by itself in the last third of that time. After the certificate has
    /// expired, run `cloud-controller certify-operator` on a controller's host.
    RenewCertificate,
    /// Revoke all operator certificates and issue a new one to this client.
    ///
    /// Every copy stops working within seconds. If you authenticate with an admin's access key, no
    /// certificate stays valid. Access keys are not affected.
    RevokeCertificates {
        #[command(flatten)]
        confirm: crate::args::Confirm,
    },
    /// Show the cluster's CA, and who still depends on the one before it.
    Ca {
        /// Print the certificates that clients should trust.
        #[arg(long)]
        pem: bool,
    },
    RotateCa(super::rotation::RotateCa),
    RotateSecret(super::rotation::RotateSecret),
    /// Accept cluster time after it has skipped ahead by more than a day.
    ///
    /// Months then close, spending limits act and instances expire, none of which can be undone.
    /// A synchronized clock confirms the time by itself.
    ConfirmClock {
        #[command(flatten)]
        confirm: crate::args::Confirm,
    },
    /// Compare the instances and volumes on the hosts with the state, as after a restore, and
    /// print the command that settles each difference.
    Differences,
    /// Make the state follow an instance or volume that a host has. Deletes nothing.
    ///
    /// An unknown volume joins the current project, and an unknown instance that of its network.
    Adopt {
        #[command(flatten)]
        held: Held,
        /// Name for one that the state does not know.
        #[arg(long)]
        name: Option<String>,
        /// The volume is a container's file system. Never use this for a VM's volume.
        #[arg(long)]
        file_system: bool,
        /// Leave the instance or volume as it is, and make this copy a new volume of its project.
        /// An unknown instance is stopped and removed, and its disk joins the current project.
        #[arg(long, conflicts_with_all = ["name", "file_system"])]
        as_volume: bool,
    },
    /// Delete an instance or volume from a host on which the state does not place it.
    Discard {
        #[command(flatten)]
        held: Held,
        /// Also delete a copy that may have data which no other copy has.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: crate::args::Confirm,
    },
    Backup(Backup),
    BackupSchedule(super::backup_schedule::BackupSchedule),
    Restore(Restore),
    Roll(crate::commands::cluster::roll::Roll),
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Args)]
#[group(skip)]
pub struct Held {
    /// Name or id of the host.
    #[arg(add = crate::complete::names("node"))]
    pub node: String,
    /// Id of the instance or volume, from `cloudctl cluster differences`.
    pub id: String,
}

/// Back up the state of a running cluster to a file.
///
/// The backup contains the state, ledger and history at one log index, including every change
/// acknowledged before it. It has a checksum and contains no private keys or plaintext user-data.
/// Back up separately: `cluster.secret` from any controller, which the guests' host keys depend on.
/// `cluster backup-schedule` also copies the files of images and disk backups.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl cluster backup /srv/backup/cluster-2026-11-23.nube

Restore with `cloudctl cluster restore`.")]
pub struct Backup {
    /// File to create, readable only by its owner.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// Overwrite the file if it exists.
    #[arg(long)]
    pub force: bool,
}

/// Create a trial cluster on this host from a backup. With the package, use `cloudctl init --restore`.
///
/// The cluster gets a new id, CA and certificates, so no component of the old cluster can connect
/// to it. State, bill and node identities come from the backup; later changes are lost. Start the
/// cluster with `cloudctl up`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl --dir /srv/new cluster restore backup.nube --secret cluster.secret
  cloudctl cluster restore backup.nube --secret cluster.secret --replace

When a majority of controllers is permanently lost, create the backup with
`cloud-controller backup-offline` on a surviving one.")]
pub struct Restore {
    /// A backup file, or the target of a schedule: a directory or `s3://BUCKET[/PREFIX]`.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// `cluster.secret` of any of the old controllers.
    #[arg(long, value_name = "FILE")]
    pub secret: PathBuf,

    /// Replace the cluster in --dir. Its agents and controllers are stopped, and its certificates,
    /// logs and state are moved aside. Its instances keep running and are adopted. Its sizes are
    /// kept.
    #[arg(long)]
    pub replace: bool,

    #[command(flatten)]
    pub sizes: Sizes,

    #[command(flatten)]
    pub choice: crate::commands::cluster::backup_source::Choice,
}
