//! The views of networks, addresses, routes, security groups and load balancers.

pub mod address;
pub mod exposed_port;
pub mod load_balancer;
pub mod network;
pub mod prefix_list;
pub mod published_name;
pub mod route;
pub mod security_group;
pub mod subnet;
pub mod uplink;
