//! Relays one viewer to a VM's VNC server. Nothing is buffered for a slow viewer: QEMU skips the
//! frames that it cannot send.

use std::time::Duration;

use bytes::BytesMut;
use nube_proto::agent::v1::stream_closed::Cause;
use nube_proto::agent::v1::{StreamDown, StreamUp};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::serial::{close, finish_stream};
use super::{IDLE_MAX, send};

const READ_BYTES: usize = 64 * 1024;
/// This allows 50 kB a second, far above any mouse. QEMU handles input in the thread of its
/// emulated devices.
const INPUT_BYTE_TIME: Duration = Duration::from_micros(20);
const INPUT_BURST: Duration = Duration::from_secs(1);
/// A viewer that reads nothing for this long loses its place.
const STALL_MAX: Duration = Duration::from_secs(60);

/// Relays until either side ends. A `server` of `None` refuses a viewer who is over the limit.
pub async fn relay(
    server: Option<(UnixStream, impl Send)>,
    up: mpsc::Sender<StreamUp>,
    mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
) -> Result<(), String> {
    let cause = match server {
        Some((server, _place)) => copy(server, &up, &mut down).await?,
        None => Cause::Full,
    };
    close(&up, cause).await?;
    finish_stream(up, down).await
}

/// Copies both ways, and returns the reason to close the stream.
async fn copy(
    mut server: UnixStream,
    up: &mpsc::Sender<StreamUp>,
    down: &mut (impl Stream<Item = Result<StreamDown, Status>> + Unpin),
) -> Result<Cause, String> {
    let (mut reader, mut writer) = server.split();
    let output = async {
        loop {
            let mut buffer = BytesMut::with_capacity(READ_BYTES);
            if !matches!(reader.read_buf(&mut buffer).await, Ok(1..)) {
                return Ok(Cause::Stopped);
            }
            let sent = timeout(STALL_MAX, send(up, buffer.freeze())).await;
            sent.map_err(|_| "the viewer does not read")??;
        }
    };
    let input = async {
        let mut paid_until = Instant::now();
        while let Ok(message) = timeout(IDLE_MAX, down.next()).await {
            let Some(Ok(StreamDown { data, .. })) = message else {
                // QEMU drops the unread keys of a closed socket. After a half close, it ends the
                // output.
                writer.shutdown().await.map_err(|error| error.to_string())?;
                tokio::time::sleep(STALL_MAX).await;
                return Err("the viewer left".to_owned());
            };
            if writer.write_all(&data).await.is_err() {
                return Ok(Cause::Stopped);
            }
            // Each byte costs time, and the viewer may be one burst ahead before it has to wait.
            paid_until = paid_until.max(Instant::now()) + INPUT_BYTE_TIME * data.len() as u32;
            sleep_until(paid_until - INPUT_BURST).await;
        }
        Ok(Cause::Idle)
    };
    tokio::select! {
        end = output => end,
        end = input => end,
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_paced_and_a_stalled_viewer_loses_its_place() {
        let (ours, mut qemu) = UnixStream::pair().expect("sockets");
        let (up, _unread) = mpsc::channel(1);
        up.send(StreamUp::default())
            .await
            .expect("the queue is full now");
        qemu.write_all(b"frame").await.expect("written");
        let keys = StreamDown {
            data: vec![0; 4096].into(),
            ..StreamDown::default()
        };
        let mut flood = futures::stream::repeat(Ok(keys));
        let begun = Instant::now();
        let mut received = Vec::new();
        let (end, _) = tokio::join!(copy(ours, &up, &mut flood), qemu.read_to_end(&mut received));
        assert_eq!(end, Err("the viewer does not read".to_owned()));
        let allowed = 50_000 * (begun.elapsed().as_secs() as usize + 3);
        assert!(
            (4096..allowed).contains(&received.len()),
            "{}",
            received.len()
        );
    }
}
