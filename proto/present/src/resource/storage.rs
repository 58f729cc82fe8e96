//! The views of images, volumes, snapshots and disk backups.

pub mod backup;
pub mod image;
pub mod restore;
pub mod snapshot;
pub mod volume;
