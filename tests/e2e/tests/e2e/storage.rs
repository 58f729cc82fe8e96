//! End-to-end tests of images, volumes, snapshots and disk backups.

pub mod backup_files;
pub mod backups;
pub mod ceph;
pub mod clone;
pub mod deleted_files;
pub mod full_disk;
pub mod image_build;
pub mod images;
pub mod lost_data;
pub mod packed;
pub mod protection;
pub mod recovery;
pub mod restore;
pub mod slow_link;
pub mod snapshot;
pub mod volumes;
