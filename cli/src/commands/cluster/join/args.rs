//! Arguments of `join`.

use clap::{ArgGroup, Args};

/// Join this host to a cluster as a node or a controller, with a one-time token.
///
/// Generates a key, verifies the cluster by the fingerprint in the token, and writes the
/// certificate and the configuration. Without --dir, it checks this host first, uses /var/lib/nube
/// and starts the systemd unit. With --dir, it starts nothing and prints the command to run. Safe
/// to repeat.
#[derive(Debug, Default, Args)]
#[command(group = ArgGroup::new("controller-role").multiple(true))]
pub struct Join {
    /// From `cloudctl node add` or `cloudctl cluster add`; `-` reads it from
    /// standard input.
    #[arg(
        long,
        value_name = "TOKEN",
        env = "NUBE_JOIN_TOKEN",
        hide_env_values = true
    )]
    pub token: String,

    /// Address of a controller to contact; several are tried in turn.
    #[arg(long = "controller", value_name = "HOST:PORT", required = true)]
    pub controllers: Vec<String>,

    /// Join as a controller that peers, agents and clients reach at this address. Without this or
    /// --as-controller, join as a node.
    #[arg(long, value_name = "HOST:PORT", group = "controller-role")]
    pub address: Option<String>,

    /// Join as a controller. Unless --address is given, use port 7101 on the address from which
    /// this host reaches the other controllers.
    #[arg(long, group = "controller-role")]
    pub as_controller: bool,

    /// Controllers only: address to listen on. [default: --address]
    #[arg(long, value_name = "HOST:PORT", requires = "controller-role")]
    pub listen: Vec<String>,

    /// Controllers only: directory for image files, which are replicated from the other
    /// controllers. [default: images in --dir]
    #[arg(long, value_name = "DIR", requires = "controller-role")]
    pub image_dir: Option<String>,

    /// Nodes only: failure domain. [default: default]
    #[arg(long, value_name = "ZONE", conflicts_with = "controller-role")]
    pub zone: Option<String>,
    /// Nodes only: replace the key of a host that has joined before, and keep its settings and disks.
    /// Use it after a restore of the cluster or a leak of its CA too. If the host was removed, its disks become volumes of
    /// their projects.
    #[arg(long, conflicts_with_all = ["controller-role", "zone"])]
    pub again: bool,
    /// The name that a host which joins again has had so far.
    #[arg(skip)]
    pub joined_as: Option<String>,
}
