//! Holds a machine's file systems still while a copy of its disk begins.
//!
//! The guest writes back what is in memory, and then lets everybody wait who wants to write.
//! A copy that begins then needs no repair, and has all that programs had written. The copying
//! itself goes on after that, while the guest writes again.
//!
//! Whatever happens, the guest writes again: an attendant sees to it when the agent dies or
//! takes too long, and a mark beside the guest's record tells the next agent.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::command::ENVIRONMENT;
use super::{Error, GuestAgent};

/// The hidden subcommand of the attendant. It waits for a byte on its standard input. If there
/// is none, it lets the guest write whose agent's port is its standard output.
pub const SUBCOMMAND: &str = "thaw-machine";
/// Writing back what is in memory, while programs still write.
const SYNC_DEADLINE: Duration = Duration::from_secs(30);
/// The same of the rest, while they wait, and again for letting them go on.
const STEP_DEADLINE: Duration = Duration::from_secs(5);
/// Longer than both steps.
const HELPER_S: i64 = 15;
/// By then QEMU has taken what the attendant has written.
const SILENCE_S: i64 = 2;
const PAUSE: Duration = Duration::from_secs(1);
const THAW: &str = "guest-fsfreeze-thaw";

/// A machine whose programs cannot write to its disk. They can again when this value is gone.
pub struct Frozen {
    agent: Arc<GuestAgent>,
    mark: PathBuf,
    helper: Child,
    since: Instant,
    is_over: bool,
}

impl Frozen {
    /// Holds all file systems still. The mark is a file that exists meanwhile.
    pub async fn begin(agent: Arc<GuestAgent>, mark: PathBuf) -> Result<Self, Error> {
        // The more is written back now, the shorter others wait. It may be forbidden.
        let env = ENVIRONMENT.map(str::to_owned);
        let words = ["sync".to_owned()];
        let _ = timeout(SYNC_DEADLINE, agent.run(&words, &env, b"")).await;
        let helper = Command::new("/proc/self/exe")
            .arg(SUBCOMMAND)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(agent.share().await?)
            // What a terminal sends to the agent would end it as well.
            .process_group(0)
            .spawn()?;
        File::create(&mark)?;
        let still = Self {
            agent,
            mark,
            helper,
            since: Instant::now(),
            is_over: false,
        };
        // From here on a failure lets the guest write.
        match still.ask("guest-fsfreeze-freeze").await?.as_u64() {
            Some(1..) => {
                nube_failpoint::reach("machine-still");
                Ok(still)
            }
            _ => Err(io::Error::other("the guest has no file system that can be held").into()),
        }
    }

    /// Lets programs write again. Returns for how long they could not; an error says that
    /// they may have done so before.
    pub async fn end(mut self) -> Result<Duration, Error> {
        let Some(1..) = self.ask(THAW).await?.as_u64() else {
            return Err(io::Error::other("the guest wrote too early").into());
        };
        self.is_over = true;
        if let Some(mut line) = self.helper.stdin.take() {
            let _ = line.write_all(&[1]).await;
        }
        std::fs::remove_file(&self.mark)?;
        Ok(self.since.elapsed())
    }

    async fn ask(&self, command: &'static str) -> Result<Value, Error> {
        let answer = timeout(STEP_DEADLINE, self.agent.ask(command, json!({}))).await;
        answer.unwrap_or(Err(Error::Deadline(command)))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        if !self.is_over {
            // This tells the attendant as well.
            drop(self.helper.stdin.take());
            tokio::spawn(let_write(Arc::clone(&self.agent), self.mark.clone()));
        }
    }
}

/// Lets a guest write that the mark tells of, however long it takes to answer.
pub async fn let_write(agent: Arc<GuestAgent>, mark: PathBuf) {
    while mark.exists() {
        match agent.ask(THAW, json!({})).await {
            Ok(_) | Err(Error::Refused { .. }) => {
                let _ = std::fs::remove_file(&mark);
            }
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// The mark of the guest in this directory.
#[must_use]
pub fn mark_of(directory: &Path) -> PathBuf {
    directory.join("still")
}

/// Runs the hidden subcommand.
#[must_use]
pub fn run() -> ExitCode {
    let (line, port) = (io::stdin(), io::stdout());
    let is_done = comes(&line, HELPER_S) && matches!(rustix::io::read(&line, &mut [0]), Ok(1));
    if is_done {
        return ExitCode::SUCCESS;
    }
    // The first byte ends what the agent may have left of a question.
    let thaw = format!("{{\"execute\": \"{THAW}\"}}\n");
    let _ = rustix::io::write(&port, &[&[super::MARK], thaw.as_bytes()].concat());
    while comes(&port, SILENCE_S) && matches!(rustix::io::read(&port, &mut [0; 4096]), Ok(1..)) {}
    ExitCode::SUCCESS
}

fn comes(file: &impl AsFd, within_s: i64) -> bool {
    let time = Timespec {
        tv_sec: within_s,
        tv_nsec: 0,
    };
    let count = poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&time));
    count.is_ok_and(|count| count > 0)
}
