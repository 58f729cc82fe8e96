//! Arguments and help of `cloudctl doctor`. The checks are in `commands/doctor`.

use clap::Args;

/// Check this host and the cloud, and say what to do.
///
/// Looks at the client's certificates, every controller (answer, version, clock,
/// log, state hash), the margin of the quorum, the nodes and the problems that
/// their agents report, and instances that are stuck or failed; on a machine that runs a part of the cloud also at the machine. Changes
/// nothing without --launch. Ends with code 0 when no check fails, 1 otherwise.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl doctor
  cloudctl doctor --host
  cloudctl doctor --launch --probe mirror.example.org:443
  cloudctl doctor -o json | jq '.checks[] | select(.verdict != \"ok\")'")]
pub struct Doctor {
    /// Look at this machine too, even when no part of the cloud lies in --dir:
    /// before it becomes a host.
    #[arg(long)]
    pub host: bool,

    /// Also start a VM from `micro` and a container from `micro-container` on each node, test
    /// DNS and forwarding inside, and delete them. They are billed for those seconds.
    #[arg(long)]
    pub launch: bool,

    /// A TCP server outside the cluster that those guests resolve and connect to.
    #[arg(long, value_name = "HOST:PORT", default_value = "example.com:80")]
    #[arg(requires = "launch", value_parser = parse_probe)]
    pub probe: (String, u16),
}

fn parse_probe(text: &str) -> Result<(String, u16), String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-';
    let is_host = |host: &str| host.starts_with(char::is_alphanumeric) && host.chars().all(plain);
    let parts = text.rsplit_once(':').filter(|(host, _)| is_host(host));
    let parsed =
        parts.and_then(|(host, port)| Some((host.to_owned(), nube_types::port::parse(port).ok()?)));
    parsed.ok_or_else(|| "a host name or IPv4 address and a port, as example.com:80".to_owned())
}
