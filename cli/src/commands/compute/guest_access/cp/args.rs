//! Arguments of `cp`.

use clap::Args;

/// Copy a file or directory to or from an instance.
///
/// One side must be NAME:/PATH. Directories are copied recursively; `DIR/.` copies only the
/// contents. If the target is an existing directory, the copy is created inside it. Otherwise the
/// copy gets the target's name.
///
/// The instance's host does the copying, so no login or guest network is needed. Files copied into
/// the instance belong to root, and files copied out belong to you. Symbolic links are copied as
/// links. Devices, sockets and pipes are skipped.
///
/// A container needs no programs installed. A VM needs a guest agent and `tar`. Without them, or
/// for large transfers, use `cloudctl scp`, which logs in over SSH.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl cp site.conf web:/etc/nginx/conf.d/
  cloudctl cp web:/var/log/nginx ./logs
  cloudctl cp ./public/. web:/srv/www")]
pub struct Cp {
    /// Source: a local path or NAME:/PATH.
    pub source: String,
    /// Destination: NAME:/PATH or a local path. A local path that contains a colon needs a slash
    /// before it, as in ./a:b.
    pub target: String,
}
