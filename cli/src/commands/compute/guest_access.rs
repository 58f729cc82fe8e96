//! The commands for access to guests, such as by SSH, the console or the screen.

pub(crate) mod console;
pub(crate) mod cp;
pub(crate) mod exec;
pub(crate) mod logs;
pub(crate) mod password;
pub(crate) mod port_forward;
pub(crate) mod scp;
pub(crate) mod screen;
pub(crate) mod ssh;
pub(crate) mod terminal;
pub(crate) mod tunnel;
