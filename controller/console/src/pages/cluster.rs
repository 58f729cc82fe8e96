//! The pages for the cluster's controllers, hosts, events and operations.

pub(crate) mod backup;
pub(crate) mod controller;
pub(crate) mod event;
pub(crate) mod health;
pub(crate) mod node;
pub(crate) mod operation;
