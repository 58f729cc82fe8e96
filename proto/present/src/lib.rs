//! Formats API messages for display, for all clients. Performs no I/O.

#![forbid(unsafe_code)]

pub mod bill;
pub mod budget;
pub mod chart;
pub mod focus;
pub mod health;
pub mod instance;
pub mod invoice;
pub mod json;
pub mod network_map;
pub mod placement;
pub mod price_book;
pub mod text;
