//! Formats API messages for display, for all clients. Performs no I/O.

#![forbid(unsafe_code)]

pub mod bill;
pub mod budget;
pub mod chart;
pub mod expiry;
pub mod focus;
pub mod hardware;
pub mod health;
pub mod instance;
pub mod invoice;
pub mod json;
pub mod lab;
pub mod metrics;
pub mod network_map;
pub mod placement;
pub mod price_book;
pub mod qr;
pub mod quota;
pub mod quote;
pub mod resource;
pub mod room;
pub mod serial_log;
pub mod series;
pub mod sleep;
pub mod spreadsheet;
pub mod text;
pub mod user_data;
pub mod view;
