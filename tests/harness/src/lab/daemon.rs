//! A controller or agent of a lab, run as a child process of the test.

use std::fs::OpenOptions;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};

use super::network::Network;

/// The environment variable that arms a failpoint. See `nube-failpoint`.
pub const FAILPOINT: &str = "NUBE_FAILPOINT";

/// The process is killed on drop.
#[derive(Debug)]
pub struct Daemon {
    member: String,
    program: PathBuf,
    args: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl Daemon {
    pub(super) fn new(member: &str, program: PathBuf, args: Vec<String>, dir: &Path) -> Self {
        Self {
            member: member.to_owned(),
            program,
            args,
            log: dir.join("log"),
            child: None,
        }
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Starts the process unless it is running, optionally with a failpoint.
    pub(super) fn start(
        &mut self,
        network: &Network,
        failpoint: Option<&str>,
    ) -> anyhow::Result<()> {
        if self.is_running()? {
            return Ok(());
        }
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)?;
        let mut command = Command::new(&self.program);
        command.args(&self.args).env_remove(FAILPOINT);
        if let Some(point) = failpoint {
            command.env(FAILPOINT, point);
        }
        command.stdout(log.try_clone()?).stderr(log);
        self.child = Some(network.spawn(&self.member, &mut command)?);
        Ok(())
    }

    pub fn is_running(&mut self) -> anyhow::Result<bool> {
        match &mut self.child {
            Some(child) => Ok(child.try_wait()?.is_none()),
            None => Ok(false),
        }
    }

    /// The signal that killed the process, if any.
    pub fn ended_by(&mut self) -> anyhow::Result<Option<i32>> {
        let ended = match &mut self.child {
            Some(child) => child.try_wait()?,
            None => None,
        };
        Ok(ended.and_then(|status| status.signal()))
    }

    /// Sends SIGKILL and reaps the process. Succeeds if it has already exited.
    pub fn kill(&mut self) -> anyhow::Result<()> {
        if let Some(mut child) = self.child.take() {
            // This fails only if the process has already exited.
            let _ = child.kill();
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)?;
        if let Some(mut child) = self.child.take() {
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGSTOP.
    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)
    }

    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&mut self, signal: Signal) -> anyhow::Result<()> {
        anyhow::ensure!(self.is_running()?, "{} does not run", self.member);
        let child = self.child.as_ref().context("a child")?;
        let pid = Pid::from_raw(i32::try_from(child.id())?).context("pid 0")?;
        Ok(kill_process(pid, signal)?)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("{} was not killed: {error:#}", self.member);
        }
    }
}
