//! Arguments of `join`.

use clap::{ArgGroup, Args};

/// Make this machine a host or a controller of a cloud, with a one-time token.
///
/// Generates a key, verifies the cluster by the fingerprint in the token, and writes the
/// certificate and the configuration. Without --dir it checks this host first, uses
/// /var/lib/nube and starts the systemd unit. With --dir it starts nothing, and the last
/// line says how to. Harmless to repeat.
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

    /// A controller to join at, `HOST:PORT`; several are tried in turn.
    #[arg(long = "controller", value_name = "HOST:PORT", required = true)]
    pub controllers: Vec<String>,

    /// Join as a controller that peers, agents and clients reach at this
    /// address. Without it or --as-controller: join as a host.
    #[arg(long, value_name = "HOST:PORT", group = "controller-role")]
    pub address: Option<String>,

    /// Join as a controller, on port 7101 of the address from which this host reaches the
    /// others unless --address names one.
    #[arg(long, group = "controller-role")]
    pub as_controller: bool,

    /// Controllers: where to listen. [default: --address]
    #[arg(long, value_name = "HOST:PORT", requires = "controller-role")]
    pub listen: Vec<String>,

    /// Controllers: directory of image files, which come from the other
    /// controllers. [default: images in --dir]
    #[arg(long, value_name = "DIR", requires = "controller-role")]
    pub image_dir: Option<String>,

    /// Hosts: failure domain. [default: default]
    #[arg(long, value_name = "ZONE", conflicts_with = "controller-role")]
    pub zone: Option<String>,
}
