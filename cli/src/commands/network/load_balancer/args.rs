//! Arguments of `load-balancer`.

use clap::{Args, Subcommand};

use nube_present::resource::network::load_balancer::parse_listener;
use nube_proto::v1::Listener;
use nube_types::{Labels, label};

use crate::args::parse_port;
use crate::complete;

/// Manage layer 4 load balancers.
#[derive(Debug, Subcommand)]
pub enum LoadBalancer {
    Create(Create),
    Update(Update),
    /// List the project's load balancers.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Show one load balancer with the state of each target and its reason.
    Show {
        /// Name or id.
        #[arg(add = complete::names("load_balancer"))]
        load_balancer: String,
    },
    /// Stop sending new connections to an instance. Existing connections stay open.
    Drain(Target),
    /// Send new connections to a drained instance again.
    Undrain(Target),
    /// Delete a load balancer. An elastic address that you gave it stays allocated.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("load_balancer"))]
        load_balancer: String,
    },
}

/// Create a load balancer.
///
/// It gets its own address in the network, and also listens on an elastic address if you name one.
/// Its targets are the instances in the network that have all target labels and accept connections
/// on the health port.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl load-balancer create front --listener tcp:80:8080 \\
    --target-label app=web --address www --keep-client-address")]
pub struct Create {
    /// 1 to 63 of a-z, 0-9 and '-', starting with a letter.
    pub name: String,

    /// PROTOCOL:PORT[:TARGET-PORT], as tcp:80:8080; repeat for several, 10 at
    /// most.
    #[arg(long = "listener", value_name = "LISTENER", value_parser = parse_listener)]
    #[arg(required = true)]
    pub listeners: Vec<Listener>,

    /// Label that targets must have, such as app=web; repeat to require several.
    #[arg(long = "target-label", value_name = "KEY=VALUE", value_parser = label::parse)]
    #[arg(required = true)]
    pub target_labels: Vec<Labels>,

    /// Name or id. Default: the network `default`.
    #[arg(long, value_name = "NETWORK", add = complete::names("network"))]
    pub network: Option<String>,

    /// Elastic address to listen on: name, id or the address itself. Default:
    /// only guests of the network reach it.
    #[arg(long, value_name = "ADDRESS", add = complete::names("address"))]
    pub address: Option<String>,

    #[command(flatten)]
    pub options: Options,
}

/// Change a load balancer. What you do not name stays, and open connections continue.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl load-balancer update front --health-path /health")]
pub struct Update {
    /// Name or id of the load balancer to change.
    #[arg(add = complete::names("load_balancer"))]
    pub load_balancer: String,

    /// Replace all listeners; repeat for several.
    #[arg(long = "listener", value_name = "LISTENER", value_parser = parse_listener)]
    pub listeners: Vec<Listener>,

    /// Replace all target labels; repeat to require several.
    #[arg(long = "target-label", value_name = "KEY=VALUE", value_parser = label::parse)]
    pub target_labels: Vec<Labels>,

    /// Elastic address to listen on; '' for none. The earlier one stays allocated.
    #[arg(long, value_name = "ADDRESS", add = complete::names("address"))]
    pub address: Option<String>,

    #[command(flatten)]
    pub options: Options,
}

#[derive(Debug, Args)]
pub struct Options {
    /// TCP port that targets must accept connections on. Default: the first
    /// listener's target port.
    #[arg(long, value_name = "PORT", value_parser = parse_port)]
    pub health_port: Option<u32>,

    /// Time between health checks, 1 to 300. [default: 1]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=300))]
    pub health_interval: Option<u32>,

    /// Consecutive check results needed to change a target's health, 1 to 10. [default: 2]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10))]
    pub health_threshold: Option<u32>,

    /// Consecutive failed checks that make a target unhealthy, 1 to 10. Default: --health-threshold.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10))]
    pub unhealthy_threshold: Option<u32>,
    /// Time limit of one health check, 1 to 120. [default: 5]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=120))]
    pub health_timeout: Option<u32>,
    /// HTTP statuses that pass the check of --health-path, such as 200,301-302. [default: 200-399]
    #[arg(long, value_name = "STATUSES")]
    pub health_status: Option<String>,
    /// Check with an HTTP GET of this path; '' only connects.
    #[arg(long, value_name = "PATH")]
    pub health_path: Option<String>,

    /// Targets see the client's address instead of a host's. Their security groups then apply.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub keep_client_address: Option<bool>,

    /// Apply the targets' security groups to the client's address. Otherwise every client passes.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub apply_security_groups: Option<bool>,
    /// Give the load balancer a security group of its own, which decides on the clients; repeat for
    /// several, or give '' for none. The targets' groups must then allow the load balancer.
    #[arg(long = "security-group", value_name = "GROUP", add = complete::names("security_group"))]
    pub security_groups: Vec<String>,
}

/// One target of one load balancer.
#[derive(Debug, Args)]
pub struct Target {
    /// Name or id.
    #[arg(add = complete::names("load_balancer"))]
    pub load_balancer: String,

    /// Name or id of the instance.
    #[arg(add = complete::names("instance"))]
    pub instance: String,
}
