//! The commands for projects, principals, people and their keys.

pub(crate) mod access_key;
pub(crate) mod child;
pub(crate) mod class;
pub(crate) mod login;
pub(crate) mod person;
pub(crate) mod principal;
pub(crate) mod project;
pub mod ssh_key;
pub(crate) mod whoami;
