//! Notices a request to terminate, so that the runner can first stop its tests and clean up.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_TERMINATED: AtomicBool = AtomicBool::new(false);

extern "C" fn note(_signal: libc::c_int) {
    IS_TERMINATED.store(true, Ordering::Relaxed);
}

/// From now on, Ctrl-C, SIGTERM and a closed terminal only make [`is_terminated`] true.
pub fn catch_termination() {
    for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
        // SAFETY: the handler only stores to an atomic, which is safe in a signal handler.
        unsafe { libc::signal(signal, note as *const () as libc::sighandler_t) };
    }
}

pub fn is_terminated() -> bool {
    IS_TERMINATED.load(Ordering::Relaxed)
}
