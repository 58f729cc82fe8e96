//! The API's handlers for networks, addresses, routes, security groups and load balancers.

pub mod address;
pub(crate) mod exposed_port;
pub mod load_balancer;
pub(crate) mod nat_gateway;
pub mod network;
pub mod path;
pub(crate) mod prefix_list;
pub(crate) mod published_name;
pub(crate) mod route;
pub mod security_group;
pub(crate) mod segment;
pub mod subnet;
pub(crate) mod uplink;
