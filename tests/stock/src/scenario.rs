//! Runs the steps of one test, prints their times and collects their failures.

use std::fs::{self, File};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, Result, ensure};

use crate::disk::Release;
use crate::host::{Hardware, Host};
use crate::paths;

pub struct Scenario {
    started: Instant,
    failed: Vec<String>,
    /// One scenario runs at a time: each needs a free core, and they share the disks.
    _lock: File,
}

impl Scenario {
    pub fn start() -> Result<Self> {
        let lock = File::create(paths::cache()?.join("lock")).context("create the lock")?;
        lock.lock().context("wait for another stock-host test")?;
        Ok(Self {
            started: Instant::now(),
            failed: Vec::new(),
            _lock: lock,
        })
    }

    pub fn host(&self, name: &'static str, release: Release, hardware: Hardware) -> Result<Host> {
        let started = Instant::now();
        crate::disk::build(release)?;
        report("ok", &format!("disk of {release:?}"), started);
        let started = Instant::now();
        let host = Host::create(name, release, hardware)?;
        report("ok", &format!("boot {name} and copy the package"), started);
        Ok(host)
    }

    /// Runs a step that the following ones depend on.
    pub fn require<T>(
        &mut self,
        name: &str,
        host: &mut Host,
        mut step: impl FnMut(&mut Host) -> Result<T>,
    ) -> Result<T> {
        loop {
            let started = Instant::now();
            let result = step(host);
            report(if result.is_ok() { "ok" } else { "FAILED" }, name, started);
            let Err(error) = result else {
                return result;
            };
            println!("{error:#}");
            host.print_logs();
            // A step that passes after manual help still fails the test.
            self.failed.push(format!("{name} ({error})"));
            if !pause(host) {
                return Err(error.context(format!("failed: {}", self.failed.join("; "))));
            }
        }
    }

    /// Runs a check and continues after a failure, because a new host costs minutes.
    pub fn check(
        &mut self,
        name: &str,
        host: &mut Host,
        mut check: impl FnMut(&Host) -> Result<()>,
    ) {
        self.check_boot(name, host, |host| check(host));
    }

    /// Like [`Self::check`], for a check that switches the host off and on.
    pub fn check_boot(
        &mut self,
        name: &str,
        host: &mut Host,
        check: impl FnMut(&mut Host) -> Result<()>,
    ) {
        // `finish` reports the failure.
        let _ = self.require(name, host, check);
    }

    /// It borrows the scenario, so that the lock outlasts the hosts and the removal of their disks.
    pub fn finish(&self) -> Result<()> {
        report("", "total", self.started);
        ensure!(self.failed.is_empty(), "failed: {}", self.failed.join("; "));
        Ok(())
    }
}

fn report(result: &str, name: &str, started: Instant) {
    println!("{:>5} s  {result:<6}  {name}", started.elapsed().as_secs());
}

/// With `NUBE_STOCK_PAUSE` set, keeps the host running for inspection after a failure.
/// Returns whether to repeat the step.
fn pause(host: &Host) -> bool {
    let marker = host.scratch("paused");
    if env::var_os("NUBE_STOCK_PAUSE").is_none() || File::create(&marker).is_err() {
        return false;
    }
    println!("paused; log in with `{}`", host.login_command());
    println!(
        "remove {} to continue, or rename it to `retry`",
        marker.display()
    );
    while marker.exists() {
        thread::sleep(Duration::from_secs(1));
    }
    fs::remove_file(host.scratch("retry")).is_ok()
}
