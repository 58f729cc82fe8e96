//! End-to-end tests of networks, addresses, routes, security groups and load balancers.

pub mod firewall;
pub mod host_network;
pub mod internet;
pub mod labs;
pub mod load_balancer;
pub mod networks;
pub mod segments;
pub mod uplink;
