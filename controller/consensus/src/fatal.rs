//! Aborts the process where continuing would do harm. The quorum tolerates a dead member, but a
//! member with diverged state would serve wrong answers. The next start recovers.

use std::error::Error as _;
use std::panic::AssertUnwindSafe;

use crate::error::Error;

/// No destructors run, no buffers are flushed and no messages are sent.
pub(crate) fn die(what: &str, reason: &str) -> ! {
    tracing::error!(what, reason, "consensus member cannot go on");
    // The log subscriber may buffer or filter, but the operator must find the reason.
    eprintln!("fatal: consensus: {what}: {reason}");
    std::process::abort()
}

/// Aborts the process, printing the error with all its causes.
pub(crate) fn die_of(what: &str, error: &Error) -> ! {
    let mut reason = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        reason.push_str(": ");
        reason.push_str(&cause.to_string());
        source = cause.source();
    }
    die(what, &reason)
}

/// Runs the body of a thread, and aborts the process if it panics. raft-rs panics when its
/// invariants are broken, and a member that lost only one of its threads would still look alive.
pub(crate) fn abort_on_panic(what: &str, body: impl FnOnce()) {
    if std::panic::catch_unwind(AssertUnwindSafe(body)).is_err() {
        die(what, "panicked; the message is above");
    }
}
