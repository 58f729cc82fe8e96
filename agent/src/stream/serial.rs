//! Streams of the serial port: a followed log, and the console.
//!
//! Nothing is buffered for a slow client. Both read the serial ring at the client's pace, and skip
//! what has been overwritten.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use nube_proto::agent::v1::stream_closed::Cause;
use nube_proto::agent::v1::{StreamClosed, StreamDown, StreamUp, stream_up};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::{CHUNK_BYTES, IDLE_MAX, send};
use crate::sandbox::console::{Console, ConsoleEnd};

/// How long a slow client has to receive the reason why its stream closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Streams the log until the reader disconnects or the guest is removed.
pub async fn follow(
    mut log: BoxStream<'static, Bytes>,
    up: mpsc::Sender<StreamUp>,
    mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    let sending = async {
        while let Some(bytes) = log.next().await {
            send_all(&up, bytes).await?;
        }
        close(&up, Cause::Removed).await
    };
    tokio::select! {
        sent = sending => sent?,
        () = until_closed(&mut down) => return Ok(()),
    }
    finish_stream(up, down).await
}

/// Serves the console until either side ends it. A client that has closed its input may keep
/// reading.
pub async fn console(
    console: Console,
    up: mpsc::Sender<StreamUp>,
    mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    let Console {
        mut output,
        input,
        mut ended,
    } = console;
    let mut input = Some(input);
    let mut idle_at = Instant::now() + IDLE_MAX;
    let cause = loop {
        tokio::select! {
            end = &mut ended => break match end {
                ConsoleEnd::TakenOver => Cause::TakenOver,
                ConsoleEnd::Stopped => Cause::Stopped,
                ConsoleEnd::Removed => Cause::Removed,
            },
            bytes = output.next() => match bytes {
                Some(bytes) => tokio::select! {
                    sent = send_all(&up, bytes) => sent?,
                    // A client that does not read cannot get the reason, and must not keep the
                    // console.
                    _ = &mut ended => return Err("the console's client does not read".to_owned()),
                },
                None => break Cause::Removed,
            },
            () = up.closed() => return Err("the controller left".to_owned()),
            keys = forward_keystrokes(&mut input, &mut down) => keys?,
            () = sleep_until(idle_at) => break Cause::Idle,
        }
        idle_at = Instant::now() + IDLE_MAX;
    };
    close(&up, cause).await?;
    finish_stream(up, down).await
}

/// One message of keystrokes; waits while the guest does not read. After the
/// client's last one this never returns.
async fn forward_keystrokes(
    input: &mut Option<mpsc::Sender<Bytes>>,
    down: &mut (impl Stream<Item = Result<StreamDown, Status>> + Unpin),
) -> Result<(), String> {
    let Some(keys) = input else {
        return std::future::pending().await;
    };
    // Reserve capacity first, so that no input is lost if another `select!` branch wins.
    let Ok(permit) = keys.reserve().await else {
        return std::future::pending().await;
    };
    match down.next().await {
        Some(Ok(message)) => permit.send(message.data),
        Some(Err(status)) => return Err(status.message().to_owned()),
        None => {
            drop(permit);
            *input = None;
        }
    }
    Ok(())
}

async fn send_all(up: &mpsc::Sender<StreamUp>, mut bytes: Bytes) -> Result<(), String> {
    while !bytes.is_empty() {
        send(up, bytes.split_to(bytes.len().min(CHUNK_BYTES))).await?;
    }
    Ok(())
}

pub(super) async fn close(up: &mpsc::Sender<StreamUp>, cause: Cause) -> Result<(), String> {
    let closed = StreamClosed {
        cause: cause.into(),
    };
    let message = StreamUp {
        message: Some(stream_up::Message::Closed(closed)),
    };
    match timeout(CLOSE_TIMEOUT, up.send(message)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err("the controller left".to_owned()),
        Err(_late) => Err("the client does not read".to_owned()),
    }
}

/// Waits for the reader to close its half. Returning earlier would cancel the call and lose data in
/// flight.
pub(super) async fn finish_stream(
    up: mpsc::Sender<StreamUp>,
    mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    drop(up);
    until_closed(&mut down).await;
    Ok(())
}

/// Returns when the controller has closed its half or is gone. Its messages are discarded.
pub(super) async fn until_closed(
    down: &mut (impl Stream<Item = Result<StreamDown, Status>> + Unpin),
) {
    while down.next().await.is_some_and(|message| message.is_ok()) {}
}

#[cfg(test)]
mod test;
