//! Arguments of `ssh-key`.

use std::path::PathBuf;

use clap::Subcommand;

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
    List,
    /// Show one key.
    Show {
        /// Name or id.
        #[arg(add = complete::names("ssh_key"))]
        key: String,
    },
    /// Delete a key. Guests that have it keep it.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("ssh_key"))]
        key: String,
    },
}
