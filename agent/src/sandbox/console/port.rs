//! The shared state of one instance's serial port: the ring, its followers, and the one client that
//! may type. It outlives stops and starts, until the instance is removed.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::stream::BoxStream;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::ring::SerialLog;
use crate::sandbox::console::{Console, ConsoleEnd};

/// What a reader gets at once.
const CHUNK_BYTES: u64 = 64 * 1024;
/// Input chunks that may be queued for a guest that does not read.
const INPUT_QUEUED: usize = 8;

/// Where a run's keystrokes go; `None` while the socket is not connected.
type Writer = Option<Arc<tokio::sync::Mutex<OwnedWriteHalf>>>;

#[derive(Debug)]
pub struct Port {
    log: SerialLog,
    /// Position of the end of the log, which keeps growing when the ring drops data. Locked while
    /// the ring is read or written.
    end: Mutex<u64>,
    printed: watch::Sender<u64>,
    writer: watch::Sender<Writer>,
    line: Mutex<Line>,
    removed: CancellationToken,
}

#[derive(Debug, Default)]
struct Line {
    /// Number of runs so far.
    runs: u64,
    live: bool,
    session: Option<oneshot::Sender<ConsoleEnd>>,
}

/// Ignores poisoning: each change is a single call, so a panic leaves the state consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Port {
    pub fn in_directory(directory: &Path) -> Self {
        let log = SerialLog::in_directory(directory);
        // A ring that cannot be read now fails again, loudly, when it is used.
        let end = log.length().unwrap_or(0);
        Self {
            log,
            end: Mutex::new(end),
            printed: watch::channel(end).0,
            writer: watch::channel(None).0,
            line: Mutex::default(),
            removed: CancellationToken::new(),
        }
    }

    /// Adds what the guest printed.
    pub fn append(&self, bytes: &[u8]) -> io::Result<()> {
        // A few KiB into the page cache: not worth another thread.
        let mut end = lock(&self.end);
        self.log.append(bytes)?;
        *end += bytes.len() as u64;
        self.printed.send_replace(*end);
        Ok(())
    }

    /// The newest bytes.
    pub fn tail(&self, bytes_max: u64) -> io::Result<Vec<u8>> {
        let _end = lock(&self.end);
        self.log.read(bytes_max, bytes_max)
    }

    /// Bytes from a position on, and the position after them. A reader that the
    /// ring has overtaken gets a note and the oldest bytes that are left.
    fn read(&self, at: u64) -> io::Result<(Bytes, u64)> {
        let end = lock(&self.end);
        let behind = end.saturating_sub(at);
        let ring_bytes = self.log.length()?;
        let mut bytes = Vec::new();
        let start_before_end = behind.min(ring_bytes);
        if behind > ring_bytes {
            let note = format!("\r\n[{} bytes were skipped here]\r\n", behind - ring_bytes);
            bytes.extend(note.into_bytes());
        }
        let read = self.log.read(start_before_end, CHUNK_BYTES)?;
        let next = *end - start_before_end + read.len() as u64;
        bytes.extend(read);
        Ok((bytes.into(), next))
    }

    /// The newest bytes and then what comes, until the guest is removed or its
    /// log fails.
    pub fn follow(self: &Arc<Self>, bytes_max: u64) -> BoxStream<'static, Bytes> {
        let end = *lock(&self.end);
        let ring_bytes = self.log.length().unwrap_or(0);
        let at = end - bytes_max.min(ring_bytes).min(end);
        self.stream_from(at)
    }

    /// Streams the log from this position on, and waits for more at its end.
    fn stream_from(self: &Arc<Self>, at: u64) -> BoxStream<'static, Bytes> {
        let port = Arc::clone(self);
        let printed = port.printed.subscribe();
        let next = |(port, mut printed, at): (Arc<Self>, watch::Receiver<u64>, u64)| async move {
            loop {
                if port.removed.is_cancelled() {
                    return None;
                }
                if *printed.borrow_and_update() > at {
                    let (bytes, next) = port.read(at).ok()?;
                    return Some((bytes, (port, printed, next)));
                }
                tokio::select! {
                    biased;
                    changed = printed.changed() => changed.ok()?,
                    () = port.removed.cancelled() => return None,
                }
            }
        };
        Box::pin(futures::stream::unfold((port, printed, at), next))
    }

    /// Takes the console over from its current client. `None` if the instance is not running.
    pub fn console(self: &Arc<Self>) -> Option<Console> {
        let (over, ended) = oneshot::channel();
        {
            let mut line = lock(&self.line);
            if !line.live {
                return None;
            }
            if let Some(before) = line.session.replace(over) {
                // It may have left already.
                let _ = before.send(ConsoleEnd::TakenOver);
            }
        }
        let (input, keystrokes) = mpsc::channel(INPUT_QUEUED);
        let stop = CancellationToken::new();
        tokio::spawn(type_in(self.writer.subscribe(), keystrokes, stop.clone()));
        let stop_typing = stop.drop_guard();
        Some(Console {
            output: self.stream_from(*lock(&self.end)),
            input,
            ended: Box::pin(async move {
                let _stop_typing = stop_typing;
                ended.await.unwrap_or(ConsoleEnd::Stopped)
            }),
        })
    }

    /// Starts a run, and returns the number to pass to `end`.
    pub fn begin(&self) -> u64 {
        let mut line = lock(&self.line);
        line.runs += 1;
        line.live = true;
        line.runs
    }

    /// A run has ended, unless the next one has begun meanwhile.
    pub fn end(&self, run: u64) {
        let mut line = lock(&self.line);
        if line.runs == run {
            line.live = false;
            self.writer.send_replace(None);
            if let Some(session) = line.session.take() {
                let _ = session.send(ConsoleEnd::Stopped);
            }
        }
    }

    /// Where keystrokes go from now on.
    pub fn connect(&self, run: u64, writer: Option<OwnedWriteHalf>) {
        if lock(&self.line).runs == run {
            let writer = writer.map(|writer| Arc::new(tokio::sync::Mutex::new(writer)));
            self.writer.send_replace(writer);
        }
    }

    /// The instance was removed.
    pub fn remove(&self) {
        let session = lock(&self.line).session.take();
        if let Some(session) = session {
            let _ = session.send(ConsoleEnd::Removed);
        }
        self.removed.cancel();
    }
}

/// Forwards input until the client closes it or the session ends. A guest that does not read must
/// not block the next client.
async fn type_in(
    mut writer: watch::Receiver<Writer>,
    mut keystrokes: mpsc::Receiver<Bytes>,
    stop: CancellationToken,
) {
    let typing = async {
        while let Some(bytes) = keystrokes.recv().await {
            let Ok(current) = writer.wait_for(Option::is_some).await.map(|w| w.clone()) else {
                return;
            };
            if let Some(current) = current {
                // A socket that broke is noticed by the pump, which opens the
                // next one; what was typed meanwhile is lost like on any line.
                let _ = current.lock().await.write_all(&bytes).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = typing => {}
    }
}

#[cfg(test)]
mod test;
