//! The views of projects, principals, people and their keys.

pub mod access_key;
pub mod child;
pub mod class;
pub mod principal;
pub mod project;
pub mod ssh_key;
