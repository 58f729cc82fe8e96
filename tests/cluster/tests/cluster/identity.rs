//! Tests of the control plane for projects, principals, people and their keys.

pub mod class;
pub mod people;
pub mod sessions;
pub mod ssh_keys;
pub mod tenancy;
