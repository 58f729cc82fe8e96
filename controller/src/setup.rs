//! Work on a data directory while no controller runs in it, and backups.

pub mod backup;
pub mod bootstrap;
pub mod certify;
pub mod migrate;
pub mod restore;
