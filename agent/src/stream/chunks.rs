//! Sends an answer that needs nothing from its reader.

use bytes::Bytes;
use futures::{Stream, StreamExt};
use nube_proto::agent::v1::{StreamDown, StreamUp};
use tokio::sync::mpsc;
use tonic::Status;

use super::{CHUNK_BYTES, send};

pub(super) async fn send_log(
    log: &Bytes,
    up: mpsc::Sender<StreamUp>,
    down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    send_all(futures::stream::iter([log.clone()]), up, down).await
}

/// Sends the parts in chunks, and waits until the reader has them all.
pub(super) async fn send_all(
    mut parts: impl Stream<Item = Bytes> + Unpin,
    up: mpsc::Sender<StreamUp>,
    mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    let sending = async {
        while let Some(mut part) = parts.next().await {
            while !part.is_empty() {
                send(&up, part.split_to(part.len().min(CHUNK_BYTES))).await?;
            }
        }
        Ok::<_, String>(())
    };
    let mut until_reader_leaves =
        std::pin::pin!(async { while down.next().await.is_some_and(|message| message.is_ok()) {} });
    tokio::select! {
        biased;
        sent = sending => sent?,
        () = &mut until_reader_leaves => return Err("the reader left".to_owned()),
    }
    // Returning now would cancel the call and lose data in flight. The reader closes its half when
    // it has everything.
    drop(up);
    until_reader_leaves.await;
    Ok(())
}
