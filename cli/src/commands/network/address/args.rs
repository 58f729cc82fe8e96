//! Arguments of `address`.

use clap::Subcommand;

use crate::complete;

/// Manage a project's public (elastic) addresses.
#[derive(Debug, Subcommand)]
pub enum Address {
    /// Allocate a public address. It is billed per hour until you release it.
    #[command(
        visible_alias = "create",
        after_help = "Example: cloudctl address allocate www"
    )]
    Allocate {
        /// Up to 63 letters, digits, '.', '_' and '-'. Default: generated.
        name: Option<String>,
    },
    /// List the project's addresses with their targets and prices.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Show one address.
    Show {
        /// Name, id, or the address itself.
        #[arg(add = complete::names("address"))]
        address: String,
    },
    /// Associate an address with an instance, for inbound and outbound traffic.
    Associate {
        /// Name, id, or the address itself.
        #[arg(add = complete::names("address"))]
        address: String,
        /// Name or id.
        #[arg(add = complete::names("instance"))]
        instance: String,
        /// Move the address if it is already associated.
        #[arg(long = "move")]
        take: bool,
    },
    /// Disassociate an address. It stays allocated and billed.
    Disassociate {
        /// Name, id, or the address itself.
        #[arg(add = complete::names("address"))]
        address: String,
    },
    /// Release an address. Another project may then allocate it.
    #[command(visible_aliases = ["delete", "rm"])]
    Release {
        /// Name, id, or the address itself.
        #[arg(add = complete::names("address"))]
        address: String,
    },
    /// Manage the ranges that addresses are allocated from. Requires the cluster operator role.
    #[command(subcommand, arg_required_else_help = true)]
    Pool(Pool),
}

#[derive(Debug, Subcommand)]
pub enum Pool {
    /// Add a range to the pool. It must be routed to the hosts' network.
    #[command(after_help = "Example: cloudctl address pool add 198.51.100.0/28")]
    Add {
        /// CIDR range, /8 to /32. Every address in it can be allocated.
        #[arg(value_name = "RANGE")]
        cidr: String,
    },
    /// List ranges and the number of allocated addresses in each.
    #[command(visible_alias = "ls")]
    List,
    /// Remove a range. Fails while any of its addresses is allocated.
    #[command(visible_alias = "rm")]
    Remove {
        /// CIDR range, exactly as it was added.
        #[arg(value_name = "RANGE")]
        cidr: String,
    },
}
