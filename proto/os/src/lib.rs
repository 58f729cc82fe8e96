//! Questions that `cloudctl` and `cargo xtask` ask about the machine that they run on.
//! Nothing here changes the machine.

pub mod firewall;
pub mod needs;
pub mod problem;
pub mod process;
pub mod version;
