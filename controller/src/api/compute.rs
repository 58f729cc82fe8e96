//! The API's handlers for instances, their types, launch templates and scaling groups.

pub mod boot;
pub mod clone;
pub mod exec;
pub mod instance;
pub mod instance_type;
pub(crate) mod lab;
pub mod launch;
pub(crate) mod launch_template;
pub(crate) mod metrics;
mod password;
pub mod preview;
pub mod resize;
pub(crate) mod scaling_group;
pub mod serial;
pub mod stream;
pub(crate) mod update;
pub(crate) mod user_data;
pub(crate) mod vm;
