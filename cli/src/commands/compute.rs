//! The commands for instances, their types, launch templates and scaling groups.

pub(crate) mod behavior;
pub(crate) mod cd;
pub(crate) mod clone;
pub(crate) mod explain;
pub(crate) mod guest_access;
pub(crate) mod hardware;
pub(crate) mod host_failure;
pub(crate) mod identity;
pub(crate) mod instance;
pub(crate) mod instance_type;
pub(crate) mod lab;
pub(crate) mod launch;
pub(crate) mod launch_template;
pub(crate) mod move_instance;
pub(crate) mod preview;
pub(crate) mod rescue;
pub(crate) mod resize;
pub(crate) mod scaling_group;
pub mod selection;
pub(crate) mod sleep;
pub(crate) mod timetable;
pub(crate) mod top;
pub(crate) mod update;
pub(crate) mod why;
