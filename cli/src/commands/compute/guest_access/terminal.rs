//! Raw terminal mode for `console` and `exec`, in which every key, including Ctrl-C, goes to the
//! guest. The settings are restored on every exit path.

use std::io;

use nube_client::error::{Context, Result};
use rustix::termios::{OptionalActions, Termios, isatty, tcgetattr, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Restores the saved terminal settings on drop, including during a panic.
#[derive(Debug)]
pub struct Raw(Termios);

impl Raw {
    /// Makes standard input raw.
    pub fn enter() -> io::Result<Self> {
        let stdin = io::stdin();
        let before = tcgetattr(&stdin)?;
        let mut raw = before.clone();
        raw.make_raw();
        let guard = Self(before);
        tcsetattr(&stdin, OptionalActions::Drain, &raw)?;
        Ok(guard)
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        let stdin = io::stdin();
        // The terminal may have been closed.
        if isatty(&stdin) {
            let _ = tcsetattr(&stdin, OptionalActions::Flush, &self.0);
        }
    }
}

/// Handles the signals that would otherwise kill the process and leave the terminal in raw mode.
pub struct Signals([Signal; 3]);

impl Signals {
    pub fn new() -> Result<Self> {
        let open = |kind| signal(kind).context("signals");
        Ok(Self([
            open(SignalKind::terminate())?,
            open(SignalKind::hangup())?,
            open(SignalKind::interrupt())?,
        ]))
    }

    pub async fn next(&mut self) {
        let [terminate, hangup, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}
