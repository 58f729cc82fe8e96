//! End-to-end tests of access to guests, such as by SSH, the console or the screen.

pub mod access;
pub mod console;
pub mod exec;
pub mod guest_agent;
pub mod screen;
