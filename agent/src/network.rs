//! Tenant networks on this host. `desired` keeps and validates the leader's records, and `task`
//! applies them.
//!
//! ```text
//!  hub ─ NetworkChanges ─► desired ─► task ─┬─► apply, update (devices, routes, rules)
//!                                           ├─► service/* (metadata, DHCP, DNS)
//!                                           └─► meter, health ─► hub ─► leader
//! ```

pub mod apply;
pub mod desired;
pub mod edge;
pub mod elastic;
pub mod firewall;
pub mod flows;
pub mod guests;
pub mod health;
pub mod hosts;
pub mod kernel;
pub mod keys;
pub mod meter;
pub mod mirror;
pub mod plan;
pub mod port;
pub mod public;
pub mod published;
pub mod rules;
#[cfg(test)]
pub mod scratch;
pub mod segment;
pub mod service;
pub mod spec;
pub mod store;
pub mod survey;
pub mod task;
pub mod tenant;
pub mod testbed;
pub mod update;
pub mod veth;
pub mod wireguard;

#[cfg(test)]
mod lab;
