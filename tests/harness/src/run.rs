//! Runs programs and polls for conditions.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;

#[derive(Debug, Clone)]
pub struct Finished {
    /// The command line, for error messages.
    pub what: String,
    /// `None` if a signal killed the program.
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Finished {
    /// Returns stdout if the program succeeded, and otherwise an error with all its output.
    pub fn ok(self) -> anyhow::Result<String> {
        anyhow::ensure!(
            self.code == Some(0),
            "`{}` ended with {:?}\n{}{}",
            self.what,
            self.code,
            self.out,
            self.err
        );
        Ok(self.out)
    }

    /// Returns stderr if the program exited with `code`, and otherwise an error.
    pub fn refused(self, code: i32) -> anyhow::Result<String> {
        anyhow::ensure!(
            self.code == Some(code),
            "`{}` ended with {:?} instead of {code}\n{}{}",
            self.what,
            self.code,
            self.out,
            self.err
        );
        Ok(self.err)
    }
}

/// Runs `work`, and then sets `is_over`, also after a panic. Otherwise a failed assertion would
/// leave a scope waiting for ever for the threads that watch the flag.
pub fn run_then_set<T>(is_over: &AtomicBool, work: impl FnOnce() -> T) -> T {
    struct SetOnDrop<'a>(&'a AtomicBool);
    impl Drop for SetOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let _set_on_drop = SetOnDrop(is_over);
    work()
}

/// Runs a program to completion with empty standard input.
pub fn run(command: &mut Command) -> anyhow::Result<Finished> {
    let what = format!("{command:?}");
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| what.clone())?;
    Ok(Finished {
        what,
        code: output.status.code(),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
    })
}

/// Retries until success, or returns the last error after `limit`. The limit only stops a hung test
/// and is not a performance requirement.
pub fn eventually<T>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let begun = Instant::now();
    loop {
        match look() {
            Ok(found) => return Ok(found),
            Err(error) if begun.elapsed() > limit => {
                return Err(error.context(format!("{what}: not within {limit:?}")));
            }
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

/// Checks a promised bound: fails once a look that began later than `bound` after the call fails.
/// Call it as soon as the change is committed. A slow look cannot fail it, unlike a time limit.
pub fn within<T>(
    what: &str,
    bound: Duration,
    mut look: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let committed = Instant::now();
    loop {
        let is_late = committed.elapsed() >= bound;
        match look() {
            Ok(found) => return Ok(found),
            Err(error) if is_late => return Err(error.context(format!("{what}: not in {bound:?}"))),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_flag_is_set_after_a_panic() {
        let is_over = AtomicBool::new(false);
        let fail = || assert!(is_over.load(Ordering::Relaxed), "a failed assertion");
        assert!(std::panic::catch_unwind(|| run_then_set(&is_over, fail)).is_err());
        assert!(is_over.load(Ordering::Relaxed));
    }
}
