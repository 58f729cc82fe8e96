//! End-to-end tests of instances, their types, launch templates and scaling groups.

pub mod application;
pub mod container;
pub mod container_copy;
pub mod container_escape;
pub mod debian;
pub mod delete;
pub mod docker_images;
pub mod failing_host;
pub mod foreign;
pub mod guest_access;
pub mod image_doctor;
pub mod installer;
pub mod instant;
pub mod machine_escape;
pub mod memory_snapshot;
pub mod metadata;
pub mod moves;
pub mod resize;
pub mod scaling_group;
pub mod sleep;
pub mod system_container;
pub mod user_data;
pub mod windows;
