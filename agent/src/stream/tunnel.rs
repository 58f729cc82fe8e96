//! Relays a tunnel between a controller and a guest's TCP port.

use bytes::BytesMut;
use nube_proto::agent::v1::{StreamDown, StreamUp};
use nube_types::limits::CHUNK_BYTES;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::{IDLE_MAX, send};

/// First read; doubled while reads fill it, so that an idle shell is cheap and
/// a copy is fast.
const READ_BYTES_FIRST: usize = 8 * 1024;

/// Copies both ways until both halves ended, one failed, or nothing moved.
pub async fn splice(
    guest: TcpStream,
    up: mpsc::Sender<StreamUp>,
    down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    let (reader, writer) = guest.into_split();
    let (last_activity, mut activity) = watch::channel(Instant::now());
    let copies = async {
        tokio::try_join!(
            to_client(reader, up, &last_activity),
            to_guest(writer, down, &last_activity)
        )
    };
    let idle = async {
        loop {
            let until = *activity.borrow_and_update() + IDLE_MAX;
            if timeout_at(until, activity.changed()).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        copied = copies => copied.map(|_| ()),
        () = idle => Err("idle for too long".to_owned()),
    }
}

/// Ends its half by dropping the sender.
async fn to_client(
    mut guest: OwnedReadHalf,
    up: mpsc::Sender<StreamUp>,
    last_activity: &watch::Sender<Instant>,
) -> Result<(), String> {
    let mut read_bytes = READ_BYTES_FIRST;
    let mut buffer = BytesMut::new();
    loop {
        buffer.reserve(read_bytes);
        let count = guest
            .read_buf(&mut buffer)
            .await
            .map_err(|e| e.to_string())?;
        if count == 0 {
            return Ok(());
        }
        if count >= read_bytes {
            read_bytes = (read_bytes * 2).min(CHUNK_BYTES);
        }
        last_activity.send_replace(Instant::now());
        while !buffer.is_empty() {
            let chunk = buffer.split_to(buffer.len().min(CHUNK_BYTES)).freeze();
            send(&up, chunk).await?;
        }
    }
}

/// Ends its half with a TCP FIN.
async fn to_guest(
    mut guest: OwnedWriteHalf,
    mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
    last_activity: &watch::Sender<Instant>,
) -> Result<(), String> {
    while let Some(chunk) = down.next().await {
        let chunk = chunk.map_err(|status| status.message().to_owned())?;
        guest
            .write_all(&chunk.data)
            .await
            .map_err(|e| e.to_string())?;
        last_activity.send_replace(Instant::now());
    }
    guest.shutdown().await.map_err(|e| e.to_string())
}
