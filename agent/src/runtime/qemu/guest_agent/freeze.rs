//! Freezes a VM's file systems while a copy of its disk starts.
//!
//! The guest writes back dirty data and then blocks writers. A copy that starts then needs no
//! repair, and contains everything that programs had written. It continues after the thaw.
//!
//! The guest is always thawed: by a helper process if the agent dies or takes too long, and by the
//! next agent, which finds a marker file next to the instance's record.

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

/// The hidden subcommand of the helper. Unless a byte arrives on standard input, it sends a thaw
/// request to standard output, which is the guest agent's port.
pub const SUBCOMMAND: &str = "thaw-machine";
/// For `sync`, while programs still write.
const SYNC_DEADLINE: Duration = Duration::from_secs(30);
/// For the freeze, and again for the thaw.
const STEP_DEADLINE: Duration = Duration::from_secs(5);
/// How long the helper waits for the agent before it thaws. It is longer than both steps.
const HELPER_S: i64 = 15;
/// The helper exits once the port has been silent for this long. By then QEMU has read its request.
const SILENCE_S: i64 = 2;
const PAUSE: Duration = Duration::from_secs(1);
const THAW: &str = "guest-fsfreeze-thaw";

/// A VM with frozen file systems, which are thawed on drop.
pub struct Frozen {
    agent: Arc<GuestAgent>,
    mark: PathBuf,
    helper: Child,
    since: Instant,
    is_over: bool,
}

impl Frozen {
    /// Freezes all file systems. The marker file `mark` exists until they are thawed.
    pub async fn begin(agent: Arc<GuestAgent>, mark: PathBuf) -> Result<Self, Error> {
        // Syncing first shortens the freeze. The guest may have disabled commands.
        let env = ENVIRONMENT.map(str::to_owned);
        let command = ["sync".to_owned()];
        let _ = timeout(SYNC_DEADLINE, agent.run(&command, &env, b"")).await;
        let helper = Command::new("/proc/self/exe")
            .arg(SUBCOMMAND)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(agent.share().await?)
            // Keeps terminal signals for the agent away from it.
            .process_group(0)
            .spawn()?;
        File::create(&mark)?;
        let frozen = Self {
            agent,
            mark,
            helper,
            since: Instant::now(),
            is_over: false,
        };
        // From here on, any failure thaws.
        // The reply is the number of file systems that were frozen.
        match frozen.ask("guest-fsfreeze-freeze").await?.as_u64() {
            Some(1..) => {
                nube_failpoint::reach("machine-still");
                Ok(frozen)
            }
            _ => Err(io::Error::other("the guest has no file system that can be frozen").into()),
        }
    }

    /// Thaws the file systems and returns how long they were frozen. An error means that they may
    /// have been thawed earlier.
    pub async fn end(mut self) -> Result<Duration, Error> {
        let Some(1..) = self.ask(THAW).await?.as_u64() else {
            return Err(io::Error::other("the guest was thawed too early").into());
        };
        self.is_over = true;
        // A byte tells the helper to exit without thawing.
        if let Some(mut helper_input) = self.helper.stdin.take() {
            let _ = helper_input.write_all(&[1]).await;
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
            // EOF makes the helper thaw too.
            drop(self.helper.stdin.take());
            tokio::spawn(thaw_if_marked(Arc::clone(&self.agent), self.mark.clone()));
        }
    }
}

/// Thaws the guest if the marker file exists, and retries until the guest responds.
pub async fn thaw_if_marked(agent: Arc<GuestAgent>, mark: PathBuf) {
    while mark.exists() {
        match agent.ask(THAW, json!({})).await {
            Ok(_) | Err(Error::Refused { .. }) => {
                let _ = std::fs::remove_file(&mark);
            }
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// The path of the marker file in an instance's directory.
pub fn mark_of(directory: &Path) -> PathBuf {
    directory.join("still")
}

/// Runs the hidden subcommand.
pub fn run() -> ExitCode {
    let agent_pipe = io::stdin();
    let port = io::stdout();
    let is_done = is_readable_within(&agent_pipe, HELPER_S)
        && matches!(rustix::io::read(&agent_pipe, &mut [0]), Ok(1));
    if is_done {
        return ExitCode::SUCCESS;
    }
    // The first byte discards a partial request that the agent may have left.
    let thaw = format!("{{\"execute\": \"{THAW}\"}}\n");
    let _ = rustix::io::write(&port, &[&[super::MARK], thaw.as_bytes()].concat());
    // Discard replies until the port is silent.
    while is_readable_within(&port, SILENCE_S)
        && matches!(rustix::io::read(&port, &mut [0; 4096]), Ok(1..))
    {}
    ExitCode::SUCCESS
}

fn is_readable_within(file: &impl AsFd, within_s: i64) -> bool {
    let timeout = Timespec {
        tv_sec: within_s,
        tv_nsec: 0,
    };
    let count = poll(&mut [PollFd::new(file, PollFlags::IN)], Some(&timeout));
    count.is_ok_and(|count| count > 0)
}
