//! The API's handlers for images, volumes, snapshots and disk backups.

pub(crate) mod backup;
pub mod image;
pub mod restore;
pub mod snapshot;
pub(crate) mod task;
pub(crate) mod upload;
pub(crate) mod volume;
