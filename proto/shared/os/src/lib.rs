//! Read-only checks of the local machine, atomic file writes, and helpers for running programs.

pub mod durable;
pub mod firewall;
pub mod needs;
pub mod problem;
pub mod process;
pub mod s3;
pub mod space;
pub mod speed;
pub mod user_ids;
pub mod version;
