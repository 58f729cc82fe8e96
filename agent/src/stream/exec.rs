//! Carries the input, output and exit code of a command in a guest over one stream.

use std::os::fd::OwnedFd;

use bytes::{Bytes, BytesMut};
use nube_proto::agent::v1::{StreamDown, StreamUp, stream_up};
use nube_proto::v1::{ExecExit, TerminalSize};
use nube_types::InstanceId;
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::serial::finish_stream;
use crate::driver::Driver;
use crate::reconciler::report::shorten;
use crate::runtime::exec::{Failed, Running};

/// A silent command holds two buffers of this size.
const READ_BYTES: usize = 16 * 1024;
/// The most that a pipe can hold. Anything beyond it was written by a process that the command left
/// behind.
const LEFT_BYTES_MAX: usize = 1 << 20;
/// Ctrl-D twice, because the first may only flush a partial line.
const END_OF_INPUT: &[u8] = b"\x04\x04";

/// Wraps output bytes in the message for stdout or stderr.
type Wrap = fn(Bytes) -> stream_up::Message;

/// Runs the command or file copy in the first message. Aborts it if the controller disconnects.
pub async fn exec(
    driver: &impl Driver,
    id: InstanceId,
    up: mpsc::Sender<StreamUp>,
    mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    let gone = || "the controller left".to_owned();
    let first = down.next().await.ok_or_else(gone)?;
    let first = first.map_err(|status| status.message().to_owned())?;
    let begin = async {
        match (first.command, first.copy) {
            (Some(command), _) => Ok(driver.exec(id, &command).await),
            (None, Some(files)) => Ok(driver.copy_files(id, &files).await),
            (None, None) => Err("the first message names no command"),
        }
    };
    let begun = tokio::select! {
        begun = begin => begun?,
        () = up.closed() => return Err(gone()),
    };
    let ended = match begun {
        Ok(running) => carry(running, &up, &mut down).await?,
        Err(refused) => Err(refused),
    };
    let (code, reason) = match ended {
        Ok(code) => (code, String::new()),
        Err(failed) => (failed.code, shorten(&failed.reason)),
    };
    let code = code.into();
    let permit = up.reserve().await.map_err(|_| gone())?;
    permit.send(message(stream_up::Message::Exit(ExecExit { code, reason })));
    finish_stream(up, down).await
}

fn message(message: stream_up::Message) -> StreamUp {
    StreamUp {
        message: Some(message),
    }
}

/// Forwards input and output until the command exits. Returns its exit code.
async fn carry(
    running: Running,
    up: &mpsc::Sender<StreamUp>,
    down: &mut (impl Stream<Item = Result<StreamDown, Status>> + Unpin),
) -> Result<Result<u8, Failed>, String> {
    let Running {
        input,
        mut output,
        mut errors,
        terminal,
        mut ended,
    } = running;
    let code = {
        let feeding = feed(input, terminal, down);
        let printing = async {
            tokio::try_join!(
                print(&mut output, up, stream_up::Message::Data),
                print(&mut errors, up, stream_up::Message::Errors),
            )?;
            // The command may keep running after closing its outputs.
            std::future::pending::<Result<_, String>>().await
        };
        tokio::select! {
            code = &mut ended => code,
            broken = feeding => return Err(broken),
            broken = printing => return broken,
            () = up.closed() => return Err("the controller left".to_owned()),
        }
    };
    drain(&output, up, stream_up::Message::Data).await?;
    drain(&errors, up, stream_up::Message::Errors).await?;
    Ok(code)
}

/// Forwards the client's input. Returns only if the stream from the controller fails.
async fn feed(
    input: pipe::Sender,
    terminal: Option<OwnedFd>,
    down: &mut (impl Stream<Item = Result<StreamDown, Status>> + Unpin),
) -> String {
    let mut input = Some(input);
    while let Some(message) = down.next().await {
        let message = match message {
            Ok(message) => message,
            Err(status) => return status.message().to_owned(),
        };
        if let (Some(size), Some(terminal)) = (&message.terminal_size, &terminal) {
            // Fails only if the terminal is closed.
            let _ = tcsetwinsize(terminal, window(size));
        }
        if let Some(pipe) = &mut input
            && pipe.write_all(&message.data).await.is_err()
        {
            // The command has closed its input, and may go on.
            input = None;
        }
    }
    // The client's input has ended. A terminal gets Ctrl-D, and a pipe is closed.
    if let (Some(pipe), Some(_)) = (&mut input, &terminal) {
        let _ = pipe.write_all(END_OF_INPUT).await;
    } else {
        input = None;
    }
    // A terminal stays: closing it would end the command.
    let _open = input;
    std::future::pending().await
}

fn window(size: &TerminalSize) -> Winsize {
    let count = |count: u32| u16::try_from(count).unwrap_or(u16::MAX);
    Winsize {
        ws_row: count(size.rows),
        ws_col: count(size.columns),
        ws_xpixel: 0,
        ws_ypixel: 0,
    }
}

/// Forwards a pipe or terminal until EOF. Reserves channel capacity before each read, so that
/// cancellation loses no bytes.
async fn print(
    from: &mut pipe::Receiver,
    up: &mpsc::Sender<StreamUp>,
    wrap: Wrap,
) -> Result<(), String> {
    let mut buffer = BytesMut::new();
    loop {
        let permit = up.reserve().await;
        let permit = permit.map_err(|_| "the controller left".to_owned())?;
        buffer.reserve(READ_BYTES);
        match from.read_buf(&mut buffer).await {
            Ok(1..) => permit.send(message(wrap(buffer.split().freeze()))),
            // A terminal returns an error once its other side is closed.
            Ok(0) | Err(_) => return Ok(()),
        }
    }
}

/// Sends the output that is buffered when the command exits. Does not wait for background processes
/// that hold the pipe open.
async fn drain(
    from: &pipe::Receiver,
    up: &mpsc::Sender<StreamUp>,
    wrap: Wrap,
) -> Result<(), String> {
    let mut bytes_left = LEFT_BYTES_MAX;
    while bytes_left > 0 {
        let permit = up.reserve().await;
        let permit = permit.map_err(|_| "the controller left".to_owned())?;
        let mut buffer = BytesMut::zeroed(READ_BYTES);
        // Read directly, because tokio's readiness may be older than the last write.
        let Ok(count @ 1..) = rustix::io::read(from, &mut buffer[..]) else {
            return Ok(());
        };
        buffer.truncate(count);
        bytes_left = bytes_left.saturating_sub(count);
        permit.send(message(wrap(buffer.freeze())));
    }
    Ok(())
}

#[cfg(test)]
mod test;
