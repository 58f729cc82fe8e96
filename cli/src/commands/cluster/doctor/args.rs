//! Arguments of `doctor`.

use std::path::PathBuf;

use clap::Args;

/// Check this host and the cluster, and suggest fixes.
///
/// Checks the client's certificates, each controller (reachability, version, clock, log, state
/// hash), the quorum's failure tolerance, the nodes and the problems their agents report, and stuck
/// or failed instances. If this host runs part of the cluster, it is checked too. Changes nothing
/// without --launch or --prove. Exits with 1 if any check fails, otherwise 0.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("guests").args(["launch", "prove"]))]
#[command(after_help = "Examples:
  cloudctl doctor
  cloudctl doctor --host
  cloudctl doctor --report report.txt
  cloudctl doctor --launch --probe mirror.example.org:443
  cloudctl doctor --launch --image debian-12
  cloudctl doctor --prove debian-13 ubuntu-24.04
  cloudctl doctor -o json | jq '.checks[] | select(.verdict != \"ok\")'")]
pub struct Doctor {
    /// Check this host even if --dir contains no part of a cluster, for example before the host
    /// joins one.
    #[arg(long)]
    pub host: bool,

    /// Also start a VM from `micro` and a container from `micro-container` on each node, test
    /// DNS and forwarding inside, and delete them. They are billed for those seconds.
    #[arg(long)]
    pub launch: bool,

    /// Launch this image instead, and test its address, DNS, IPv6, keys, host key, disk growth,
    /// user-data, guest agent and shutdown.
    #[arg(
        long,
        value_name = "IMAGE",
        requires = "launch",
        conflicts_with = "probe"
    )]
    pub image: Option<String>,

    /// Prove every host with `micro`, `micro-container` and these images, which are pulled from the
    /// catalog unless this project has them. Each guest boots, logs in, reaches the internet and the
    /// other hosts, sleeps, moves, and is backed up and restored. The guests' speed is compared with the
    /// hosts'. It works in a project of its own, which it deletes.
    #[arg(long, value_name = "IMAGE", num_args = 0.., conflicts_with = "image")]
    pub prove: Option<Vec<String>>,

    /// A TCP server outside the cluster that those guests resolve and connect to.
    #[arg(long, value_name = "HOST:PORT", default_value = "example.com:80")]
    #[arg(requires = "guests", value_parser = parse_probe)]
    pub probe: (String, u16),
    /// Also write a file for a bug report: versions, hardware, checks, problems, operations and this
    /// host's recent logs. It has no secrets, user-data, console output or e-mail addresses.
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
}

fn parse_probe(text: &str) -> Result<(String, u16), String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-';
    let is_host = |host: &str| host.starts_with(char::is_alphanumeric) && host.chars().all(plain);
    let parts = text.rsplit_once(':').filter(|(host, _)| is_host(host));
    let parsed =
        parts.and_then(|(host, port)| Some((host.to_owned(), nube_types::port::parse(port).ok()?)));
    parsed.ok_or_else(|| "a host name or IPv4 address and a port, as example.com:80".to_owned())
}
