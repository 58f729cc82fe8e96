//! Tests of the control plane for images, volumes, snapshots and disk backups.

pub mod catalog;
pub mod damage;
pub mod image_bucket;
pub mod image_files;
pub mod recovery;
pub mod shared_images;
