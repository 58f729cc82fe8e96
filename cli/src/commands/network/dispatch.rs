//! The commands about networks and their routes.

use clap::Subcommand;
use nube_client::error::Result;

use super::published_name;
use super::{exposed_port, nat_gateway, network, prefix_list, route, segment, subnet, uplink};
use crate::commands::App;
use crate::commands::compute::lab;

#[derive(Debug, Subcommand)]
pub enum Networks {
    /// Manage private networks.
    #[command(subcommand, arg_required_else_help = true)]
    Network(network::args::Network),
    /// Manage the address ranges of a network.
    #[command(subcommand, arg_required_else_help = true)]
    Subnet(network::args::Subnet),
    /// Manage internet gateways.
    #[command(subcommand, arg_required_else_help = true)]
    Gateway(route::args::Gateway),
    /// Give private subnets outbound access from one address.
    #[command(subcommand, arg_required_else_help = true)]
    NatGateway(nat_gateway::Verb),
    /// Choose which subnets reach the internet.
    #[command(subcommand, arg_required_else_help = true)]
    RouteTable(route::args::RouteTable),
    /// Name sets of address ranges for firewall rules.
    #[command(subcommand, arg_required_else_help = true)]
    PrefixList(prefix_list::Verb),
    /// Connect instances with plain Ethernet, and capture its frames.
    #[command(subcommand, arg_required_else_help = true)]
    Segment(segment::Verb),
    /// Make several servers and their cables from one file.
    #[command(subcommand, arg_required_else_help = true)]
    Lab(lab::args::Lab),
    Expose(exposed_port::Expose),
    Unexpose(exposed_port::Unexpose),
    Publish(published_name::Publish),
    Unpublish(published_name::Unpublish),
    /// Connect guests to your networks.
    #[command(subcommand, arg_required_else_help = true)]
    Uplink(uplink::Uplink),
}

pub async fn run(app: &App, command: Networks) -> Result<()> {
    match command {
        Networks::Network(verb) => network::run(app, verb).await,
        Networks::Subnet(verb) => subnet::run(app, verb).await,
        Networks::Gateway(verb) => route::gateway(app, verb).await,
        Networks::NatGateway(verb) => nat_gateway::run(app, verb).await,
        Networks::PrefixList(verb) => prefix_list::run(app, verb).await,
        Networks::Segment(verb) => segment::run(app, verb).await,
        Networks::Lab(verb) => lab::run(app, verb).await,
        Networks::Expose(args) => exposed_port::expose(app, args).await,
        Networks::Unexpose(args) => exposed_port::unexpose(app, args).await,
        Networks::Publish(args) => published_name::publish(app, args).await,
        Networks::Unpublish(args) => published_name::unpublish(app, args).await,
        Networks::Uplink(verb) => uplink::run(app, verb).await,
        Networks::RouteTable(verb) => route::table(app, verb).await,
    }
}
