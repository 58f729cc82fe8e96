//! The process that kills a leased instance when the host's lease expires, even if the agent is
//! dead, stopped or blocked on a disk.
//!
//! ```text
//!  agent ──8 bytes──► deadline file ──► fencer ─timer─► SIGKILL ─► guest
//!                                          └── its exit ─kernel──► SIGKILL
//! ```
//!
//! Each fencer is the parent of one instance's process (`sandbox::spawn`). The agent renews the
//! lease by writing the new deadline to one file per host, which a fencer rereads whenever its
//! known deadline arrives. If the fencer is killed, the kernel kills the instance
//! (`PR_SET_PDEATHSIG`). The fencer executes the agent binary again, so that it keeps none of the
//! agent's memory.

mod deadline;
mod process;
#[cfg(test)]
pub(crate) mod test;

use std::ffi::OsString;
use std::os::fd::OwnedFd;

pub use deadline::{Deadline, OVER, check};
pub use process::run;

/// The hidden subcommand; the guest's pid follows.
pub const SUBCOMMAND: &str = "fencer";

/// What it takes to start a fencer: its arguments before the guest's pid, and
/// the deadline file, which becomes its standard input.
#[derive(Debug)]
pub struct Fencer {
    /// Arguments for the agent binary.
    pub arguments: Vec<OsString>,
    /// Open for reading.
    pub deadline: OwnedFd,
    /// How long after the deadline the guest may run. `arguments` must have the same value.
    pub extension_ms: u64,
}
