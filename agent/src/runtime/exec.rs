//! A command that somebody runs in a guest, beside what the guest itself runs.

use std::collections::BTreeSet;
use std::future::Future;
use std::os::fd::OwnedFd;
use std::pin::Pin;

use tokio::net::unix::pipe;

use crate::error::DriverError;

/// What shells say of a program that is not there.
const NOT_FOUND: u8 = 127;
/// And of one that cannot be started.
const CANNOT_START: u8 = 126;

/// A command that has begun.
pub struct Running {
    /// Its standard input, or the keys of its terminal.
    pub input: pipe::Sender,
    /// Its standard output, or what its terminal shows.
    pub output: pipe::Receiver,
    /// Its standard error. With a terminal nothing comes here.
    pub errors: pipe::Receiver,
    /// Its terminal, for changes of the size.
    pub terminal: Option<OwnedFd>,
    /// Resolves to the exit code when the command has ended. Dropping this ends the
    /// command and what it has started.
    pub ended: Pin<Box<dyn Future<Output = Result<u8, Failed>> + Send>>,
}

/// Why a command did not begin, or what is missing of its output.
#[derive(Debug, PartialEq, Eq)]
pub struct Failed {
    /// The exit code that shells have for it.
    pub code: u8,
    /// For people.
    pub reason: String,
}

impl Failed {
    /// From the words of the runtime.
    #[must_use]
    pub fn saying(reason: String) -> Self {
        let code = match reason.contains("not found in $PATH") {
            true => NOT_FOUND,
            false => CANNOT_START,
        };
        Self { code, reason }
    }
}

impl From<DriverError> for Failed {
    fn from(error: DriverError) -> Self {
        let (code, reason) = (CANNOT_START, error.to_string());
        Self { code, reason }
    }
}

/// Keeps only the last of all variables (`NAME=VALUE`) with the same name.
pub fn merged<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut known = BTreeSet::new();
    let mut env: Vec<&str> = lines.collect();
    env.reverse();
    env.retain(|line| known.insert(line.split('=').next()));
    env.into_iter().rev().map(str::to_owned).collect()
}
