//! Offline operations on a data directory, and backups.

pub mod accept_ca;
pub mod backup;
pub mod bootstrap;
pub mod certify;
pub mod migrate;
pub mod restore;
