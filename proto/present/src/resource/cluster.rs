//! The views of the cluster's controllers, hosts, events and operations.

pub mod backup_schedule;
pub mod controller;
pub mod event;
pub mod node;
pub mod operation;
