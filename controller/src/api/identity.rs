//! The API's handlers for projects, principals, people and their keys.

pub mod access_key;
pub(crate) mod child;
pub(crate) mod class;
pub(crate) mod login;
pub(crate) mod person;
pub mod principal;
pub mod project;
pub mod ssh_key;
