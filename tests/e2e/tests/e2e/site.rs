//! End-to-end tests of the site's settings and its connections to other programs.

pub mod api_guide;
pub mod coursework;
pub mod ec2;
mod shop;
pub mod site;
pub mod web;
