//! The commands for images, volumes, snapshots and disk backups.

pub(crate) mod backup;
pub(crate) mod image;
pub(crate) mod restore;
pub(crate) mod snapshot;
pub(crate) mod volume;
