//! Runs commands through the guest agent. It takes all input first and returns the output after the
//! command exits, so commands cannot be interactive.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use nube_proto::v1::ExecCommand;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep};

use super::{Error, GuestAgent};
use crate::error::{DriverError, fault};
use crate::runtime::exec::{Failed, Running, merged};

/// All of the input is one line for the guest agent.
const INPUT_BYTES_MAX: usize = 1 << 20;
/// The pause between polls for a command's exit is this fraction (1/n) of the time that the command
/// has run, because each poll slows the guest.
const POLL_DIVISOR: u32 = 10;
const POLL_MIN: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(500);
/// Shells add this to the number of the signal that killed a command.
const BY_SIGNAL: u64 = 128;
const STEP: &str = "run command";
/// The environment of a root login, independent of the guest agent's own.
pub const ENVIRONMENT: [&str; 4] = [
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME=/root",
    "USER=root",
    "LANG=C.UTF-8",
];
/// Gives each command its own session, so that its descendants can be killed with it. Like a shell,
/// it exits with 126 or 127 if it cannot run the program.
const SESSION: &str = "setsid";
/// Enters the directory `$0`.
const IN_DIRECTORY: &str = "cd -- \"$0\" && exec \"$@\"";
/// Terminates the session `$0` like a logout.
const END: &str = "kill -HUP \"-$0\"; sleep 1; kill -KILL \"-$0\"";

#[derive(Debug, PartialEq, Eq)]
pub struct Ended {
    pub code: u8,
    pub output: Vec<u8>,
    pub errors: Vec<u8>,
}

/// Starts the command once all input has arrived. Refuses a terminal or another user.
pub fn run(agent: Arc<GuestAgent>, request: &ExecCommand) -> Result<Running, Failed> {
    let refuse = |cause: &str| Err(Failed::from(DriverError::host(STEP, cause)));
    if request.terminal_size.is_some() {
        return refuse("a virtual machine has no terminal for it; `cloudctl ssh` has one");
    }
    if request.user.is_some() {
        return refuse("in a virtual machine it runs as root; `su` runs it as another user");
    }
    let env = ENVIRONMENT.into_iter();
    let env = merged(env.chain(request.env.iter().map(String::as_str)));
    let mut arguments = request.arguments.clone();
    if !request.working_dir.is_empty() {
        let shell = ["sh", "-c", IN_DIRECTORY, &request.working_dir].map(str::to_owned);
        arguments.splice(0..0, shell);
    }
    let pipe = || pipe::pipe().map_err(fault(STEP));
    let (input, input_reader) = pipe()?;
    let (mut output_writer, output) = pipe()?;
    let (mut error_writer, errors) = pipe()?;
    let ended = async move {
        let input = read_all(input_reader).await.map_err(fault(STEP))?;
        let ended = agent.run(&arguments, &env, &input).await.map_err(explain)?;
        // A write error means that the client no longer reads the output.
        let _ = output_writer.write_all(&ended.output).await;
        let _ = error_writer.write_all(&ended.errors).await;
        Ok(ended.code)
    };
    Ok(Running {
        input,
        output,
        errors,
        terminal: None,
        ended: Box::pin(ended),
    })
}

fn explain(error: Error) -> Failed {
    match error {
        Error::TooLong(_) => Failed {
            code: 1,
            reason: "the command's output exceeds 3 MiB: write it to a file, and fetch that"
                .to_owned(),
        },
        error => DriverError::host(STEP, error).into(),
    }
}

async fn read_all(from: pipe::Receiver) -> io::Result<Vec<u8>> {
    let mut input = Vec::new();
    // One more byte than the maximum shows that the input is too long.
    let limit = INPUT_BYTES_MAX as u64 + 1;
    from.take(limit).read_to_end(&mut input).await?;
    match input.len() > INPUT_BYTES_MAX {
        true => Err(io::Error::other(
            "its input is longer than 1 MiB: copy a file into the VM, and read that",
        )),
        false => Ok(input),
    }
}

impl GuestAgent {
    /// Runs a shell script as root, and returns its output. An error has its last line of stderr.
    pub async fn run_script(self: &Arc<Self>, script: &str) -> anyhow::Result<String> {
        let environment = ENVIRONMENT.map(str::to_owned);
        let ended = self
            .run(&["sh".to_owned()], &environment, script.as_bytes())
            .await?;
        let errors = String::from_utf8_lossy(&ended.errors);
        anyhow::ensure!(
            ended.code == 0,
            "{}",
            errors
                .lines()
                .last()
                .unwrap_or("a script failed without a message")
        );
        Ok(String::from_utf8_lossy(&ended.output).into_owned())
    }

    /// Runs a program until it exits. It is killed if the caller is cancelled.
    pub async fn run(
        self: &Arc<Self>,
        command: &[String],
        env: &[String],
        input: &[u8],
    ) -> Result<Ended, Error> {
        let arguments = json!({
            "path": SESSION, "arg": command, "env": env, "capture-output": true,
            "input-data": BASE64.encode(input),
        });
        let started = self.ask("guest-exec", arguments).await?;
        let mut running = Session {
            agent: Arc::clone(self),
            pid: Some(started["pid"].clone()),
        };
        let begun = Instant::now();
        loop {
            let pid = json!({ "pid": running.pid });
            let status = self.ask("guest-exec-status", pid).await?;
            if status["exited"] == true {
                running.pid = None;
                return Ok(ended(&status));
            }
            sleep((begun.elapsed() / POLL_DIVISOR).clamp(POLL_MIN, POLL_MAX)).await;
        }
    }
}

fn ended(status: &Value) -> Ended {
    let signal = status["signal"].as_u64();
    let code = status["exitcode"].as_u64();
    let code = code.or(signal.map(|signal| signal.saturating_add(BY_SIGNAL)));
    let output_of = |name: &str| {
        let text = status[name].as_str().unwrap_or_default();
        BASE64.decode(text).unwrap_or_default()
    };
    Ended {
        code: code
            .and_then(|code| u8::try_from(code).ok())
            .unwrap_or(u8::MAX),
        output: output_of("out-data"),
        errors: output_of("err-data"),
    }
}

/// A running command, which is killed on drop.
struct Session {
    agent: Arc<GuestAgent>,
    pid: Option<Value>,
}

impl Drop for Session {
    fn drop(&mut self) {
        let Some(pid) = self.pid.take() else {
            return;
        };
        let agent = Arc::clone(&self.agent);
        tokio::spawn(async move {
            let arguments = ["-c", END, &pid.to_string()];
            let end = json!({ "path": "sh", "arg": arguments });
            // If the guest does not respond, the command ends at the latest with the VM.
            let _ = agent.ask("guest-exec", end).await;
        });
    }
}

#[cfg(test)]
mod test {
    use nube_proto::v1::{ExecUser, TerminalSize};

    use super::*;

    #[test]
    fn an_exit_status_is_parsed_from_any_reply() {
        let of = |status: Value| {
            let Ended { code, output, .. } = ended(&status);
            (code, output)
        };
        let said = json!({ "exited": true, "exitcode": 3, "out-data": "b3V0" });
        assert_eq!(of(said), (3, b"out".to_vec()));
        assert_eq!(of(json!({ "signal": 9 })), (137, vec![]));
        assert_eq!(of(json!({ "signal": u64::MAX })), (255, vec![]));
        assert_eq!(
            of(json!({ "exitcode": -1, "out-data": "?" })),
            (255, vec![])
        );
    }

    #[tokio::test]
    async fn what_only_a_login_can_is_refused() {
        let agent = Arc::new(GuestAgent::in_directory("/nowhere".into()));
        let terminal = ExecCommand {
            terminal_size: Some(TerminalSize::default()),
            ..ExecCommand::default()
        };
        let user = ExecCommand {
            user: Some(ExecUser::default()),
            ..ExecCommand::default()
        };
        for (asked, said) in [(terminal, "cloudctl ssh"), (user, "`su`")] {
            let refused = run(Arc::clone(&agent), &asked).err().expect("refused");
            assert!(refused.reason.contains(said), "{refused:?}");
        }
    }
}
