//! Tenant networks on this host. `spec` validates the desired state and `task` applies it.
//!
//! ```text
//!  hub ─ DesiredNetworks ─► spec ─► task ─┬─► apply (devices, routes, rules)
//!                                         ├─► service/* (metadata, DHCP, DNS)
//!                                         └─► meter, health ─► hub ─► leader
//! ```

pub mod apply;
pub mod elastic;
pub mod firewall;
pub mod guests;
pub mod health;
pub mod hosts;
pub mod kernel;
pub mod keys;
pub mod meter;
pub mod plan;
pub mod port;
pub mod rules;
#[cfg(test)]
pub mod scratch;
pub mod service;
pub mod spec;
pub mod store;
pub mod task;
pub mod tenant;
pub mod testbed;
pub mod veth;
pub mod wireguard;

#[cfg(test)]
mod lab;
