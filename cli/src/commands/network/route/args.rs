//! Arguments of `gateway` and `route-table`.

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

use crate::commands::network::network::args::Place;
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Gateway {
    /// Create a gateway that is not attached.
    Create,
    /// List the project's gateways.
    #[command(visible_alias = "ls")]
    List,
    /// Attach a gateway to a network that has none.
    ///
    /// A subnet reaches the internet if its route table has a default route to this gateway.
    Attach {
        /// Id of the gateway.
        #[arg(add = complete::names("gateway"))]
        gateway: String,
        /// Name or id.
        #[arg(value_parser = NonEmptyStringValueParser::new(), add = complete::names("network"))]
        network: String,
    },
    /// Detach a gateway, so that no traffic enters or leaves its network.
    Detach {
        /// Id of the gateway.
        #[arg(add = complete::names("gateway"))]
        gateway: String,
    },
    /// Delete a gateway. Fails while it is attached.
    #[command(visible_alias = "rm")]
    Delete {
        /// Id of the gateway.
        #[arg(add = complete::names("gateway"))]
        gateway: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum RouteTable {
    /// Create a table without a default route.
    Create(Place),
    /// List the project's tables.
    ///
    /// A network's main table applies to its subnets that are associated with no other.
    #[command(visible_alias = "ls")]
    List,
    /// Route 0.0.0.0/0 to a gateway, so that the table's subnets reach the internet.
    SetRoute {
        /// Id of the table.
        #[arg(add = complete::names("route_table"))]
        table: String,
        /// An internet gateway's id, or a NAT gateway. Default: the network's internet gateway.
        #[arg(long, value_parser = NonEmptyStringValueParser::new())]
        #[arg(add = complete::names("gateway"))]
        gateway: Option<String>,
    },
    /// Remove the default route, which makes the table's subnets private.
    RemoveRoute {
        /// Id of the table.
        #[arg(add = complete::names("route_table"))]
        table: String,
    },
    /// Make a subnet use a table instead of its current one.
    Associate {
        /// Id of the table.
        #[arg(add = complete::names("route_table"))]
        table: String,
        /// Id, or name within the table's network.
        #[arg(add = complete::names("subnet"))]
        subnet: String,
    },
    /// Return a subnet to its network's main table.
    Disassociate {
        /// Id, or name within the network.
        #[arg(add = complete::names("subnet"))]
        subnet: String,
        #[command(flatten)]
        place: Place,
    },
    /// Delete a table. Fails for a main table, and while subnets are associated with it.
    #[command(visible_alias = "rm")]
    Delete {
        /// Id of the table.
        #[arg(add = complete::names("route_table"))]
        table: String,
    },
}
