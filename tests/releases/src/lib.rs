//! Compatibility with earlier releases: builds them, records what they store and print, and
//! compares that with the current programs. See `README.md`.

pub mod cluster;
pub mod encodings;
pub mod fixture;
pub mod https;
pub mod interface;
pub mod invoiced;
pub mod listings;
pub mod person;
pub mod programs;
pub mod scenario;
