//! The pages for networks, addresses, routes, security groups and load balancers.

pub(crate) mod address;
pub(crate) mod exposed_port;
pub(crate) mod gateway;
pub(crate) mod load_balancer;
pub(crate) mod nat_gateway;
pub(crate) mod network;
pub(crate) mod prefix_list;
pub(crate) mod published_name;
pub(crate) mod route_table;
pub(crate) mod security_group;
pub(crate) mod segment;
pub(crate) mod uplink;
