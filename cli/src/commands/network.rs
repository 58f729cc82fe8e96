//! The commands for networks, addresses, routes, security groups and load balancers.

pub(crate) mod address;
pub(crate) mod dispatch;
pub(crate) mod exposed_port;
pub(crate) mod load_balancer;
pub(crate) mod nat_gateway;
pub(crate) mod network;
pub(crate) mod path;
pub(crate) mod prefix_list;
pub(crate) mod published_name;
pub(crate) mod route;
pub(crate) mod security_group;
pub(crate) mod segment;
pub(crate) mod subnet;
pub(crate) mod uplink;
