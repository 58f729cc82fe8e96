//! The commands for the cluster's controllers, hosts, events and operations.

pub(crate) mod cluster;
pub(crate) mod doctor;
pub(crate) mod event;
pub(crate) mod init;
pub(crate) mod install_packages;
pub(crate) mod join;
pub(crate) mod member;
pub(crate) mod node;
pub(crate) mod operation;
pub(crate) mod status;
pub(crate) mod system;
pub(crate) mod up;
