//! The commands for the cluster's controllers, hosts, events and operations.

mod backup_source;
pub(crate) mod cluster;
mod controllers;
pub(crate) mod doctor;
pub(crate) mod event;
pub(crate) mod init;
pub(crate) mod install_packages;
pub(crate) mod join;
pub(crate) mod maintenance;
pub(crate) mod member;
pub(crate) mod node;
pub(crate) mod operation;
pub(crate) mod roll;
pub(crate) mod status;
pub(crate) mod system;
pub(crate) mod up;
