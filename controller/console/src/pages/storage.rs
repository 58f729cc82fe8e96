//! The pages for images, volumes, snapshots and disk backups.

pub(crate) mod image;
pub(crate) mod import;
pub(crate) mod snapshot;
pub(crate) mod volume;
