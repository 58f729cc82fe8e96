//! Gathers the input of `nube_present`'s reports, for `cloudctl` and the console: health checks, an
//! instance's timeline, and the fonts of an invoice.

#![forbid(unsafe_code)]

pub mod invoice;
pub mod survey;
mod timeline;

pub use timeline::timeline;
