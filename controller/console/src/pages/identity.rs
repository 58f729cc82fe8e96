//! The pages for projects, principals, people and their keys.

pub(crate) mod access_key;
pub(crate) mod class;
pub mod leaving;
pub(crate) mod own_login;
pub(crate) mod project;
pub(crate) mod project_member;
pub(crate) mod ssh_key;
