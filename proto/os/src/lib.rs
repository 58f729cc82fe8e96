//! Read-only checks of the local machine, and helpers for running programs.

pub mod firewall;
pub mod needs;
pub mod problem;
pub mod process;
pub mod version;
