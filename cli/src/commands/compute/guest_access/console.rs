//! `console`: attaches a terminal or a script to the guest's serial console.

use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use nube_client::error::{Context, Error, Result};
use nube_client::guest::{self, Console as Open, KEYS_BYTES_MAX};
use nube_present::serial_log::Plain;
use nube_present::text::escape;
use nube_proto::v1::{ConsoleRequest, ConsoleResponse, console_request, console_response};
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tonic::Streaming;

use super::exec::write;
use super::terminal::{Raw, Signals};
use crate::commands::App;
use crate::commands::compute::instance::args::Console;

/// Ctrl-], which shells and editors rarely use.
const LEAVE: u8 = 0x1d;

pub async fn run(app: &App, args: Console) -> Result<()> {
    let open = guest::console(&app.client()?, &args.instance).await?;
    if !std::io::stdin().is_terminal() {
        return run_scripted(open, args.linger).await;
    }
    let name = escape(&args.instance);
    eprintln!("Console of {name}. Enter shows a prompt, Ctrl-] leaves.");
    let raw = Raw::enter().context("terminal")?;
    let ended = run_interactive(open).await;
    drop(raw);
    eprintln!("\nLeft the console of {name}.");
    ended
}

/// Interactive mode. Runs until Ctrl-], a signal or the end of the stream.
async fn run_interactive(open: Open) -> Result<()> {
    let Open {
        to_guest,
        mut from_guest,
    } = open;
    let mut signals = Signals::new()?;
    let (input_ended, mut left) = oneshot::channel();
    tokio::spawn(forward_stdin(to_guest, Some(LEAVE), input_ended));
    let mut stdout = tokio::io::stdout();
    loop {
        tokio::select! {
            _ = &mut left => return Ok(()),
            () = signals.next() => return Err(Error::failed("console: ended by a signal")),
            printed = next(&mut from_guest) => {
                write(&mut stdout, &printed?).await.context("standard output")?;
            }
        }
    }
}

/// Sends all of standard input and prints the output until the guest has been quiet for `linger`.
async fn run_scripted(open: Open, linger: Duration) -> Result<()> {
    let Open {
        to_guest,
        mut from_guest,
    } = open;
    let mut filter = std::io::stdout().is_terminal().then(Plain::default);
    let (input_ended, mut typed) = oneshot::channel();
    tokio::spawn(forward_stdin(to_guest, None, input_ended));
    let mut quiet_at = None;
    let mut stdout = tokio::io::stdout();
    loop {
        let quiet = async {
            match quiet_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = &mut typed, if quiet_at.is_none() => quiet_at = Some(Instant::now() + linger),
            () = quiet => return Ok(()),
            printed = next(&mut from_guest) => {
                let printed = printed?;
                let text = filter.as_mut().map(|filter| filter.feed(&printed));
                let bytes = text.as_ref().map_or(printed.as_ref(), |text| text.as_bytes());
                write(&mut stdout, bytes).await.context("standard output")?;
                quiet_at = quiet_at.map(|_| Instant::now() + linger);
            }
        }
    }
}

/// Returns the guest's next output. The end of the stream is always an error.
async fn next(from_guest: &mut Streaming<ConsoleResponse>) -> Result<Bytes> {
    loop {
        let message = from_guest.message().await;
        let message = message.map_err(|status| Error::from_status("console", &status))?;
        let message = message.ok_or_else(|| Error::failed("console: it was closed"))?;
        if let Some(console_response::Message::Data(data)) = message.message {
            return Ok(data);
        }
    }
}

/// Sends standard input until EOF or the `leave` key.
async fn forward_stdin(
    to_guest: mpsc::Sender<ConsoleRequest>,
    leave: Option<u8>,
    input_ended: oneshot::Sender<()>,
) {
    let mut stdin = tokio::io::stdin();
    let mut buffer = [0; KEYS_BYTES_MAX];
    while let Ok(count @ 1..) = stdin.read(&mut buffer).await {
        let keys = &buffer[..count];
        let leaving = leave.and_then(|leave| keys.iter().position(|key| *key == leave));
        let keys = &keys[..leaving.unwrap_or(count)];
        let data = console_request::Message::Data(Bytes::copy_from_slice(keys));
        let message = ConsoleRequest {
            message: Some(data),
        };
        if !keys.is_empty() && to_guest.send(message).await.is_err() {
            break;
        }
        if leaving.is_some() {
            break;
        }
    }
    // The receiver may already be gone.
    let _ = input_ended.send(());
}
