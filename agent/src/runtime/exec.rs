//! Types shared by the runtimes for running a command in a guest.

use std::collections::BTreeSet;
use std::future::Future;
use std::os::fd::OwnedFd;
use std::pin::Pin;

use tokio::net::unix::pipe;

use crate::error::DriverError;

/// The shell's exit code for a program that does not exist.
const NOT_FOUND: u8 = 127;
/// The shell's exit code for a program that cannot be started.
const CANNOT_START: u8 = 126;

/// A command that has started.
pub struct Running {
    /// Standard input, or terminal input.
    pub input: pipe::Sender,
    /// Standard output, or terminal output.
    pub output: pipe::Receiver,
    /// Standard error. Unused with a terminal.
    pub errors: pipe::Receiver,
    /// The terminal, for resizing.
    pub terminal: Option<OwnedFd>,
    /// Resolves to the exit code. Dropping it kills the command and its descendants.
    pub ended: Pin<Box<dyn Future<Output = Result<u8, Failed>> + Send>>,
}

/// Why a command did not start, or why its output is incomplete.
#[derive(Debug, PartialEq, Eq)]
pub struct Failed {
    /// The exit code that a shell would use.
    pub code: u8,
    /// The message for the user.
    pub reason: String,
}

impl Failed {
    /// Classifies a failure by crun's error message.
    pub fn from_message(reason: String) -> Self {
        let code = match reason.contains("not found in $PATH") {
            true => NOT_FOUND,
            false => CANNOT_START,
        };
        Self { code, reason }
    }
}

impl From<DriverError> for Failed {
    fn from(error: DriverError) -> Self {
        let code = CANNOT_START;
        let reason = error.to_string();
        Self { code, reason }
    }
}

/// Keeps only the last of all variables (`NAME=VALUE`) with the same name.
pub fn merged<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut env: Vec<&str> = lines.collect();
    env.reverse();
    env.retain(|line| seen.insert(line.split('=').next()));
    env.into_iter().rev().map(str::to_owned).collect()
}
