//! Networking holds the private networks of projects, their rules, and their links to the outside.
//!
//! # Terms
//!
//! - A *port* is an instance's connection to a network. An *exposed port* is a public TCP or UDP
//!   port that leads to an instance or a load balancer (`exposed_port`).
//! - A *holder* is the instance or load balancer that has a private address.
//! - An *elastic address* is a public IPv4 address from an operator's pool. An *ephemeral* one is
//!   allocated by a launch, and is released when it leaves that instance (`address`).
//! - *Quarantine* is the wait before a released address is reused, because caches may still refer
//!   to its last holder.
//! - The *digits* of an id are its number without its kind. A network shares its digits with its
//!   first subnet, its implicit gateway and its main route table.
//! - An *implicit* gateway has no record until it is changed, so that old logs replay to the same
//!   states. Main route tables and default security groups work in the same way.
//! - An *isolated* network has no internet gateway attached.
//! - The *uplink* is the set of operator settings through which outside networks reach guests.
//! - An *edge* is a host through which a public address enters the cluster (`uplink`,
//!   `nat_gateway`).
//! - A *published name* is a DNS name that leads to an instance or a load balancer, through the
//!   *proxy* on one edge (`published_name`, `proxy`).
//! - A *segment* is plain Ethernet between the *further interfaces* of a network's instances. An
//!   instance is *confined* if its port leads only to its host (`segment`).
//! - A *claim* is the address or key that a host uses on the overlay, which carries guest traffic
//!   between hosts (`overlay`).
//!
//! # Invariants
//!
//! - A private address has at most one holder and lies in a subnet. The subnets of a network do not
//!   overlap, and every project has exactly one default network (C3).
//! - An elastic address comes from a pool and has at most one target. A public port belongs to one
//!   resource and lies in a range that the operator offers (C3).
//! - The entry that changes a network marks every host with a port in it for an update (C9).
//! - A network has exactly one gateway unless it is isolated. A subnet is in at most one route
//!   table, which belongs to the subnet's network (C20).
//! - No two hosts have the same overlay address or key (C21).
//!
//! In the diagram, each arrow leads from a record to one that it refers to.
//!
//! ```text
//! elastic address ─┬─► load balancer ─┬─► network ◄───── gateway
//! exposed port ────┴─► instance ──────┘      ▲              ▲
//!                         │                  │              │
//!                         ▼                subnet ◄─── route table
//! prefix list ◄───── security group          ▲              │
//!                                       NAT gateway ◄───────┘
//! ```

pub mod address;
pub mod exposed_port;
pub mod gateway;
pub mod load_balancer;
pub mod nat_gateway;
pub mod network;
pub mod overlay;
pub mod prefix_list;
pub mod proxy;
pub mod published_name;
pub mod route_table;
pub mod security_group;
pub mod segment;
pub mod subnet;
pub mod uplink;
