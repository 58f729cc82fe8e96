//! Questions that `cloudctl` and `cargo xtask` ask about the machine that they run on.
//! Nothing here changes the machine.

pub mod needs;
pub mod process;
