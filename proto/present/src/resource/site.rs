//! The views of the site's settings and its connections to other programs.

pub mod site;
pub mod webhook;
