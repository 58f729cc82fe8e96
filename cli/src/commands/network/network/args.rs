//! Arguments of `network`, `subnet` and `explain-path`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use crate::commands::network::security_group::args::Protocol;
use crate::complete;

/// Manage a project's private networks, which span hosts.
#[derive(Debug, Subcommand)]
pub enum Network {
    /// Create a network and its first subnet.
    ///
    /// Its address range may overlap those of other projects. Instances in a network reach each
    /// other across hosts, by address and as INSTANCE.NETWORK.internal.
    #[command(after_help = "Example: cloudctl network create lab --cidr 10.1.0.0/24")]
    Create {
        /// 1 to 63 of a-z, 0-9 and '-', starting with a letter.
        name: String,
        /// Range of the first subnet: /16 to /28, private. Default: 10.0.0.0/16.
        #[arg(long, value_name = "RANGE")]
        cidr: Option<String>,
        /// Create the network without an internet gateway.
        #[arg(long)]
        isolated: bool,
        /// Create no subnet and no gateway, like an AWS VPC. --cidr is then the range that must
        /// contain its subnets, which are private until `cloudctl route-table set-route`.
        #[arg(long)]
        without_subnet: bool,
        /// Resolve outside names only for instances that may reach the internet.
        #[arg(long)]
        restrict_dns: bool,
    },
    /// List the project's networks.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Show one network with its subnets.
    Show {
        /// Name or id.
        #[arg(add = complete::names("network"))]
        network: String,
    },
    /// Attach an internet gateway. Takes effect immediately for running instances.
    AttachGateway {
        /// Name or id.
        #[arg(add = complete::names("network"))]
        network: String,
    },
    /// Let the network's ACL allow everything again, after an AWS tool has removed entries.
    ///
    /// Security groups still apply.
    Open {
        /// Name or id.
        #[arg(add = complete::names("network"))]
        network: String,
    },
    /// Detach the internet gateway, so that no traffic enters or leaves the network.
    DetachGateway {
        /// Name or id.
        #[arg(add = complete::names("network"))]
        network: String,
    },
    /// Show a map of the project's networks.
    ///
    /// Prints a tree or JSON, or writes a diagram with --svg.
    #[command(after_help = "Examples:
  cloudctl network map
  cloudctl network map lab --svg lab.svg")]
    Map {
        /// Name or id. Default: all of the project's networks.
        #[arg(add = complete::names("network"))]
        network: Option<String>,
        /// Write an SVG diagram to this file; `-` is standard output.
        #[arg(long, value_name = "FILE")]
        svg: Option<PathBuf>,
    },
    /// Delete a network. Fails while it is in use.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("network"))]
        network: String,
    },
}

/// Manage subnets: address ranges in a network that are routed to each other.
#[derive(Debug, Subcommand)]
pub enum Subnet {
    /// Add a subnet to a network.
    #[command(after_help = "Example: cloudctl subnet create back 10.1.1.0/24 --network lab")]
    Create {
        /// Up to 63 letters, digits, '.', '_' and '-'.
        name: String,
        /// Private CIDR range, /16 to /28, that overlaps no other subnet of the network.
        #[arg(value_name = "RANGE")]
        cidr: String,
        /// Run the subnet's instances only in this zone.
        #[arg(long, value_name = "ZONE")]
        zone: Option<String>,
        /// Give each instance that is launched in it a public address, which is billed.
        #[arg(long)]
        public_addresses: bool,
        #[command(flatten)]
        place: Place,
    },
    /// Change whether later launches in a subnet get a public IPv4 or IPv6 address.
    #[command(group = ArgGroup::new("change").required(true))]
    Update {
        /// Id, or name within the network.
        #[arg(add = complete::names("subnet"))]
        subnet: String,
        /// Give each new instance a public address, which is billed.
        #[arg(long, group = "change")]
        public_addresses: bool,
        /// Give a public address only to launches that ask for one.
        #[arg(long, group = "change")]
        no_public_addresses: bool,
        /// Give each new instance a global IPv6 address. Its security groups still apply.
        #[arg(long, group = "change")]
        public_ipv6: bool,
        /// Give new instances only a private IPv6 address.
        #[arg(long, group = "change")]
        no_public_ipv6: bool,
        #[command(flatten)]
        place: Place,
    },
    /// List subnets, by default those of all the project's networks.
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        filter: crate::args::Filter,
        #[command(flatten)]
        place: Place,
    },
    /// Show one subnet.
    Show {
        /// Id, or name within the network.
        #[arg(add = complete::names("subnet"))]
        subnet: String,
        #[command(flatten)]
        place: Place,
    },
    /// Delete a subnet. Fails while any of its addresses is in use.
    #[command(visible_alias = "rm")]
    Delete {
        /// Id, or name within the network.
        #[arg(add = complete::names("subnet"))]
        subnet: String,
        #[command(flatten)]
        place: Place,
    },
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
pub struct Place {
    /// Name or id. Default: the network `default`.
    #[arg(long, value_name = "NETWORK", add = complete::names("network"))]
    pub network: Option<String>,
}

/// Explain whether a packet would be delivered, rule by rule. Sends nothing.
///
/// Evaluates instance state, rules, routes, gateways, addresses and load balancers in the order in
/// which a packet meets them, and stops at the first that drops it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl explain-path web db --port 5432
  cloudctl explain-path internet web --port 80
  cloudctl explain-path web 192.0.2.7 --protocol udp --port 53
  cloudctl explain-path web internet")]
pub struct ExplainPath {
    /// Source: an instance or `internet`.
    #[arg(value_name = "FROM", add = complete::names("instance"))]
    pub from: String,

    /// Destination: an instance, an address or `internet`.
    #[arg(value_name = "TO", add = complete::names("instance"))]
    pub to: String,

    /// Destination port, 1 to 65535. Required for tcp and udp.
    #[arg(long, value_name = "PORT", value_parser = crate::args::parse_port)]
    pub port: Option<u32>,

    /// Default: tcp with a port, else icmp.
    #[arg(long, value_enum)]
    pub protocol: Option<Protocol>,
}
