//! Arguments of `context`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::complete;

/// Manage contexts: named connection settings for clusters.
///
/// Contexts are stored in $XDG_CONFIG_HOME/nube/config.toml (~/.config/nube). The order of
/// precedence is: --context; --config or --dir; NUBE_CONTEXT; NUBE_CONFIG or NUBE_DIR; the current
/// context; `local`, the client.toml that `cloudctl up` wrote.
#[derive(Debug, Subcommand)]
pub enum Context {
    /// List contexts and mark the current one.
    #[command(visible_alias = "ls")]
    List,
    /// Set the current context. `local` is this host's client.toml.
    Use {
        /// Name of the context.
        #[arg(add = complete::contexts())]
        name: String,
    },
    /// Show one context, without its secret. Default: the one in effect.
    Show {
        /// Name of the context.
        #[arg(add = complete::contexts())]
        name: Option<String>,
    },
    Add(Add),
    /// Remove a context. The cluster is not affected.
    #[command(visible_alias = "rm")]
    Remove {
        /// Name of the context.
        #[arg(add = complete::contexts())]
        name: String,
    },
}

/// Add a context.
///
/// With an access key, the only certificate needed is the CA's. The context stores the paths of
/// files, not copies. --project and -o become its defaults.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl context add work --endpoint cloud.example:7101 --ca ca.pem \\
      --token-file work.token --project web
  cloudctl context add lab --endpoint a:7101 --endpoint b:7101 --ca ca.pem \\
      --cert operator.pem --key operator.key --use")]
pub struct Add {
    /// 1 to 63 of a-z, 0-9 and '-'.
    pub name: String,

    /// Address of a controller; repeat for each.
    #[arg(long = "endpoint", value_name = "HOST:PORT", required = true)]
    pub endpoints: Vec<String>,

    /// PEM file of the cluster's certificate authority.
    #[arg(long, value_name = "FILE")]
    pub ca: PathBuf,

    /// PEM file of the client's certificate.
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,

    /// PEM file of the client's private key.
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,

    /// File with an access key, mode 0600, instead of --cert and --key.
    #[arg(long, value_name = "FILE", conflicts_with = "cert")]
    pub token_file: Option<PathBuf>,

    /// Also make it the current context.
    #[arg(long = "use")]
    pub use_now: bool,

    /// Replace an existing context with this name.
    #[arg(long)]
    pub replace: bool,
}
