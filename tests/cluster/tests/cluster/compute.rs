//! Tests of the control plane for instances, their types, launch templates and scaling groups.

pub mod host_failure;
pub mod lab;
pub mod replace;
pub mod room;
pub mod scaling_group;
pub mod selection;
pub mod warnings;
