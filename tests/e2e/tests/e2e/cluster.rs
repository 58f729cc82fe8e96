//! End-to-end tests of the cluster's controllers, hosts, events and operations.

pub mod crash;
pub mod killed;
pub mod lost_host;
pub mod maintenance;
pub mod problems;
pub mod proof;
pub mod restore;
