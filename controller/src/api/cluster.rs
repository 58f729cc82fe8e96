//! The API's handlers for the cluster's controllers, hosts, events and operations.

pub mod adoption;
pub mod backup_schedule;
pub mod cluster;
pub mod cluster_backup;
mod device;
pub mod event;
pub mod join;
pub mod maintenance;
pub mod node;
pub(crate) mod operation;
pub(crate) mod operator;
pub mod problem;
pub mod rotation;
