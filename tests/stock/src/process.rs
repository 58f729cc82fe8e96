//! Runs programs on the build machine and waits for conditions.

use std::ffi::OsStr;
use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::NamedTempFile;

/// Each attempt costs the emulated host CPU time, which it needs for the work itself.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The result of a program or of a script on a host.
#[derive(Debug)]
pub struct Output {
    pub command: String,
    /// `None` after a signal.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// The trimmed standard output, or an error unless the exit code is 0.
    pub fn success(self) -> Result<String> {
        ensure!(
            self.code == Some(0),
            "`{}` exited with {:?}\n{}",
            self.command,
            self.code,
            self.text()
        );
        Ok(self.stdout.trim().to_owned())
    }

    /// Both output streams, or an error if the exit code is 0.
    pub fn failure(self) -> Result<String> {
        ensure!(
            self.code != Some(0),
            "`{}` should have failed\n{}",
            self.command,
            self.text()
        );
        Ok(self.text())
    }

    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

pub fn output(command: &mut Command) -> Result<Output> {
    let description = format!("{command:?}");
    // Not pipes: the shared SSH connection keeps those open after its client has timed out.
    let stdout = NamedTempFile::new()?;
    let stderr = NamedTempFile::new()?;
    command
        .stdout(stdout.as_file().try_clone()?)
        .stderr(stderr.as_file().try_clone()?);
    let status = command.stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("start {description}"))?;
    let text = |file| fs::read(file).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    Ok(Output {
        command: description,
        code: status.code(),
        stdout: text(stdout)?,
        stderr: text(stderr)?,
    })
}

pub fn run(command: &mut Command) -> Result<String> {
    output(command)?.success()
}

/// A command that the kernel kills when the calling thread exits, so that it does not
/// outlive a killed test.
pub fn supervised(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program);
    command
}

/// A child process that is killed on drop.
pub struct Background(Child);

impl Background {
    pub fn start(command: &mut Command) -> Result<Self> {
        let child = command.stdin(Stdio::null()).spawn();
        Ok(Self(child.with_context(|| format!("start {command:?}"))?))
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.0.try_wait(), Ok(None))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Both calls fail only if the process is already gone.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Retries until `attempt` succeeds. The limit ends a hung test and is no speed target.
pub fn eventually<T>(
    what: &str,
    limit: Duration,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() > limit => {
                return Err(error.context(format!("waited {limit:?} until {what}")));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
