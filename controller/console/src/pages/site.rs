//! The pages for the site's settings and its connections to other programs.

pub(crate) mod aws;
pub(crate) mod site;
pub(crate) mod webhook;
