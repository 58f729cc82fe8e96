//! The views of instances, their types, launch templates and scaling groups.

pub mod instance;
pub mod instance_type;
pub mod launch_template;
pub mod scaling_group;
