//! The user's terminal, raw while a console or a command in a container is open: every
//! key goes there, also Ctrl-C. It is as before again on every way out.

use std::io;

use nube_client::error::{Context, Result};
use rustix::termios::{OptionalActions, Termios, isatty, tcgetattr, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The settings to come back to; restored when dropped, also by a panic.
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
        // A terminal that is gone needs no settings.
        if isatty(&stdin) {
            let _ = tcsetattr(&stdin, OptionalActions::Flush, &self.0);
        }
    }
}

/// What would end this process and leave its terminal raw.
pub struct Signals([Signal; 3]);

impl Signals {
    /// Listens from now on.
    pub fn new() -> Result<Self> {
        let open = |kind| signal(kind).context("signals");
        Ok(Self([
            open(SignalKind::terminate())?,
            open(SignalKind::hangup())?,
            open(SignalKind::interrupt())?,
        ]))
    }

    /// Returns when one came.
    pub async fn next(&mut self) {
        let [terminate, hangup, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}
