//! Arguments of `ssh-key`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::complete;

/// Manage the SSH public keys that are installed in guests.
#[derive(Debug, Subcommand)]
pub enum SshKey {
    /// Register a public key: ed25519, ecdsa, rsa of 2048 bits or more, or sk-.
    ///
    /// In OpenSSH, RFC 4716 (PuTTY) or PEM form, without options. Further keys in the file
    /// are registered as NAME-2, NAME-3 and so on. Private keys are refused before anything
    /// is sent.
    #[command(after_help = "Example: cloudctl ssh-key import me ~/.ssh/id_ed25519.pub")]
    Import {
        /// Up to 63 letters, digits, '.', '_' and '-'.
        name: String,
        /// Public key file; `-` is standard input.
        file: PathBuf,
        /// Accept a key that is already registered under another name.
        #[arg(long)]
        allow_duplicate: bool,
    },
    /// Generate an ed25519 key pair. The cluster stores only the public key.
    ///
    /// The private key is saved as keys/KEY-ID next to client.toml, readable only by you. `cloudctl
    /// ssh` finds it there.
    Generate {
        /// Up to 63 letters, digits, '.', '_' and '-'.
        name: String,
        /// Save the private key to this new file instead; `-` prints it.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// List keys.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Show one key.
    Show {
        /// Name or id.
        #[arg(add = complete::names("ssh_key"))]
        key: String,
    },
    /// Let a registered key log in to existing instances.
    ///
    /// Running guests follow within 5 seconds, and stopped ones at their next start. A VM needs a
    /// guest agent, or else cloud-init and a restart. Exits with 1 if a guest was not updated.
    #[command(after_help = "Example: cloudctl ssh-key attach bob web db")]
    Attach(Change),
    /// Remove a key from instances. It stays registered, and open sessions continue.
    ///
    /// Guests are updated as by `attach`. Keys that were added inside the guest stay.
    Detach {
        #[command(flatten)]
        change: Change,
        /// Also remove an instance's last key.
        #[arg(short, long)]
        force: bool,
    },
    /// Delete a key and remove it from every instance, such as after losing a laptop.
    ///
    /// Later clones and restored snapshots lose it too. SSH connections through the cloud to
    /// instances that had the key are closed. Exits with 1 if a guest was not updated.
    #[command(after_help = "Example: cloudctl ssh-key revoke laptop")]
    Revoke {
        /// Name, id or fingerprint. The last two also find a key that was deleted.
        #[arg(add = complete::names("ssh_key"))]
        key: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Show the keys of each instance, and whether its guest has them.
    Status(crate::args::Filter),
    /// Delete a key. Guests that have it keep it; see `revoke`.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("ssh_key"))]
        key: String,
    },
}

#[derive(Debug, Args)]
pub struct Change {
    /// Name or id of the key.
    #[arg(add = complete::names("ssh_key"))]
    pub key: String,
    /// Names or ids.
    #[arg(value_name = "INSTANCE", required = true, add = complete::names("instance"))]
    pub instances: Vec<String>,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Debug, Clone, Copy, Args)]
pub struct Wait {
    /// Wait this long for running guests; 0 returns at once. Their hosts keep trying afterwards.
    #[arg(long, value_name = "SECONDS", default_value_t = 15)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=86_400))]
    pub wait_timeout: u64,
}
