//! The pages for instances, their types, launch templates and scaling groups.

pub(crate) mod instance;
pub(crate) mod instance_type;
pub(crate) mod lab;
pub(crate) mod launch;
pub(crate) mod launch_template;
pub(crate) mod scaling_group;
pub mod timetable;
