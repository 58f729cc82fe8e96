//! `exec`: runs a command in a guest, on a terminal or with pipes.
//!
//! Opening the stream is retried at any controller. The command is then sent only once, because
//! after a lost connection the client cannot know whether it ran.

pub mod args;

use std::io::{self, ErrorKind, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use nube_client::error::{Context, Error, Result};
use nube_client::{Client, guest, is_lost};
use nube_proto::v1::exec_request::Message as Asked;
use nube_proto::v1::exec_response::Message as Answer;
use nube_proto::v1::{ExecCommand, ExecExit, ExecRequest, ExecResponse, ExecUser, TerminalSize};
use rustix::termios::tcgetwinsize;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use self::args::Exec;
use super::terminal::{Raw, Signals};
use crate::commands::App;

/// As with tunnels: small enough for keystrokes, large enough for files.
pub(crate) const CHUNK_BYTES: usize = 64 * 1024;
/// The exit code that shells report for SIGPIPE: 128 + 13.
const SIGPIPE_EXIT_CODE: u32 = 141;
/// Used if the window size is unknown.
const NO_WINDOW: TerminalSize = TerminalSize {
    columns: 80,
    rows: 24,
};

/// In a VM the command starts only after its input ends. Print a reminder after this long.
const REMINDER_DELAY: Duration = Duration::from_secs(3);
/// Without arguments, these programs are interactive.
const SHELLS: [&str; 6] = ["sh", "bash", "ash", "dash", "zsh", "fish"];

/// Returns the exit code of the command.
pub async fn run(app: &App, args: Exec) -> Result<u8> {
    let at_terminal = std::io::stdin().is_terminal();
    let guest::Exec {
        is_machine,
        to_guest,
        mut from_guest,
    } = guest::exec(&app.client()?, &args.instance).await?;
    let needs_terminal = args.tty || (at_terminal && is_shell(&args.command));
    if is_machine && needs_terminal {
        let text = format!(
            "`{}` is a virtual machine: commands in it have no terminal",
            args.instance
        );
        return Err(Error::usage(text).hint(format!("cloudctl ssh {}", args.instance)));
    }
    let wants_terminal = args.tty || (at_terminal && std::io::stdout().is_terminal());
    let has_terminal = !is_machine && wants_terminal;
    let raw = match has_terminal && at_terminal {
        true => Some(Raw::enter().context("terminal")?),
        false => None,
    };
    let command = command(args, has_terminal);
    // If the send fails, the response stream reports the reason.
    let _ = to_guest.send(request(Asked::Command(command))).await;
    if raw.is_some() {
        tokio::spawn(follow_size(to_guest.clone()));
    }
    match is_machine {
        // A command in a VM cannot read from the terminal.
        true if at_terminal => drop(to_guest),
        true => drop(tokio::spawn(remind(tokio::spawn(forward_stdin(to_guest))))),
        false => drop(tokio::spawn(forward_stdin(to_guest))),
    }
    let ended = match &raw {
        Some(_) => {
            let mut signals = Signals::new()?;
            tokio::select! {
                ended = print(&mut from_guest) => ended,
                () = signals.next() => Err(Error::failed("exec: ended by a signal")),
            }
        }
        None => print(&mut from_guest).await,
    };
    drop(raw);
    let ExecExit { code, reason } = ended?;
    if !reason.is_empty() {
        eprint!("{}", Error::failed(format!("exec: {reason}")).render());
    }
    Ok(u8::try_from(code).unwrap_or(u8::MAX))
}

pub(crate) fn request(message: Asked) -> ExecRequest {
    ExecRequest {
        message: Some(message),
    }
}

fn command(args: Exec, has_terminal: bool) -> ExecCommand {
    let mut env = Vec::new();
    // Pass on the local terminal type, unless --env overrides it.
    if has_terminal && let Ok(kind) = std::env::var("TERM") {
        env.push(format!("TERM={kind}"));
    }
    env.extend(args.env);
    ExecCommand {
        arguments: args.command,
        env,
        user: args.user.map(|(uid, gid)| ExecUser { uid, gid }),
        working_dir: args.cwd.unwrap_or_default(),
        terminal_size: has_terminal.then(size),
    }
}

/// Size of the local terminal.
fn size() -> TerminalSize {
    match tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => TerminalSize {
            columns: size.ws_col.into(),
            rows: size.ws_row.into(),
        },
        _ => NO_WINDOW,
    }
}

/// The standard output of a command that needs no input.
pub(crate) async fn ask(client: &Client, instance: &str, command: &[&str]) -> Result<String> {
    let (_, output) = capture(client, instance, command).await?;
    Ok(output)
}

/// The exit code and standard output of a command that needs no input.
pub(crate) async fn capture(
    client: &Client,
    instance: &str,
    command: &[&str],
) -> Result<(u32, String)> {
    let mut open = guest::exec(client, instance).await?;
    let command = ExecCommand {
        arguments: command.iter().map(|word| (*word).to_owned()).collect(),
        ..ExecCommand::default()
    };
    // If the send fails, the response stream reports the reason.
    let _ = open.to_guest.send(request(Asked::Command(command))).await;
    drop(open.to_guest);
    let mut output = Vec::new();
    let code = loop {
        let message = open.from_guest.message().await;
        let message = message.map_err(|status| stream_error(&status))?;
        match message.and_then(|message| message.message) {
            Some(Answer::Output(data)) if output.len() < CHUNK_BYTES => {
                output.extend_from_slice(&data)
            }
            Some(Answer::Exit(exit)) if exit.reason.is_empty() => break exit.code,
            Some(Answer::Exit(exit)) => return Err(Error::failed(exit.reason)),
            Some(_) => {}
            None => {
                return Err(Error::failed(
                    "exec: the stream ended without an exit status",
                ));
            }
        }
    };
    Ok((code, String::from_utf8_lossy(&output).into_owned()))
}

/// Prints both output streams until the command exits or the pipe is closed (`| head`). In the
/// latter case the command ends when cloudctl exits.
async fn print(from_guest: &mut Streaming<ExecResponse>) -> Result<ExecExit> {
    let mut stdout = tokio::io::stdout();
    let mut stderr = tokio::io::stderr();
    loop {
        let message = from_guest.message().await;
        let message = message.map_err(|status| stream_error(&status))?;
        let message = message
            .ok_or_else(|| Error::failed("exec: the stream ended without an exit status"))?;
        let printed = match message.message {
            Some(Answer::Output(data)) => write(&mut stdout, &data).await,
            Some(Answer::Errors(data)) => write(&mut stderr, &data).await,
            Some(Answer::Exit(exit)) => return Ok(exit),
            Some(Answer::Opened(_)) | None => Ok(()),
        };
        match printed {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                return Ok(ExecExit {
                    code: SIGPIPE_EXIT_CODE,
                    reason: String::new(),
                });
            }
            printed => printed.context("output of the command")?,
        }
    }
}

pub(crate) async fn write(to: &mut (impl AsyncWrite + Unpin), data: &[u8]) -> io::Result<()> {
    to.write_all(data).await?;
    to.flush().await
}

/// Unlike other calls, this one is not safe to repeat after a lost connection.
fn stream_error(status: &Status) -> Error {
    let error = Error::from_status("exec", status);
    match is_lost(status) {
        true => error.hint("the command may have run: check before you repeat it"),
        false => error,
    }
}

fn is_shell(command: &[String]) -> bool {
    let [program] = command else {
        return false;
    };
    let name = program.rsplit('/').next();
    name.is_some_and(|name| SHELLS.contains(&name))
}

/// Explains the delay if standard input stays open.
async fn remind(typing: JoinHandle<()>) {
    if timeout(REMINDER_DELAY, typing).await.is_err() {
        eprintln!("exec: waiting for standard input to end; use `< /dev/null` for no input");
    }
}

/// Sends standard input until EOF.
async fn forward_stdin(to_guest: mpsc::Sender<ExecRequest>) {
    let mut stdin = tokio::io::stdin();
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(count @ 1..) = stdin.read(&mut buffer).await {
        let data = Bytes::copy_from_slice(&buffer[..count]);
        if to_guest.send(request(Asked::Input(data))).await.is_err() {
            return;
        }
    }
}

/// Sends every change of the window size. Starts with the current size, which may have changed
/// before the signal handler was installed.
async fn follow_size(to_guest: mpsc::Sender<ExecRequest>) {
    let Ok(mut changed) = signal(SignalKind::window_change()) else {
        return;
    };
    loop {
        let message = request(Asked::TerminalSize(size()));
        if to_guest.send(message).await.is_err() || changed.recv().await.is_none() {
            return;
        }
    }
}
