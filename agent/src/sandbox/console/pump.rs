//! The task that copies one run's serial output into the ring.
//!
//! Data on the socket only signals new output in the buffer, which has all of it, even from before
//! this agent started. Reading the socket slowly throttles a guest that floods its console, without
//! blocking the host.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nube_types::InstanceId;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::super::socket;
use super::buffer::Buffer;
use super::port::Port;

/// One read. Larger ones let a flooding guest keep a worker busy for longer.
const CHUNK_BYTES: usize = 8 * 1024;
/// After each full chunk: 8 KiB per 20 ms is 400 KiB/s, far above any console.
const PAUSE: Duration = Duration::from_millis(20);
/// Pause after a smaller chunk. Guests print byte by byte, and each check costs a dozen system
/// calls. It delays only the output that follows, never the echo of a single key.
const BATCH: Duration = Duration::from_millis(2);
/// QEMU writes its log just after the socket, so check again after this delay.
const SECOND_CHECK: Duration = Duration::from_millis(10);
/// Also check periodically, in case QEMU was delayed for longer.
const SLOW_POLL: Duration = Duration::from_secs(1);
/// Between tries to reach a serial socket that another agent still holds.
const SOCKET_RETRY: Duration = Duration::from_millis(500);

/// Marks the gap in the log of an instance that an older agent started without a buffer.
const AGENT_WAS_AWAY: &[u8] =
    b"\r\n[cloud-agent was restarted: output of that time is not in this log]\r\n";

#[derive(Debug)]
pub struct Pump {
    pub instance: InstanceId,
    pub port: Arc<Port>,
    /// `None` if an older agent started the instance.
    pub buffer: Option<Buffer>,
    /// The port's number of this run.
    pub run: u64,
    /// Started by an agent before this one.
    pub adopted: bool,
    /// The last try to write the log failed.
    pub failing: bool,
}

impl Pump {
    /// Runs until the process exits or the driver stops.
    pub async fn run(
        mut self,
        directory: &Path,
        mut gone: watch::Receiver<bool>,
        stop: CancellationToken,
    ) {
        let run = self.run;
        if self.buffer.is_none() && self.adopted {
            self.append(AGENT_WAS_AWAY);
        }
        let copying = async {
            loop {
                self.look();
                if let Ok(stream) = socket::connect(directory, socket::SERIAL).await {
                    self.copy(run, stream).await;
                }
                self.port.connect(run, None);
                tokio::time::sleep(SOCKET_RETRY).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {
                // The instance keeps running, and the next agent can connect.
                self.port.connect(run, None);
                return;
            }
            _ = gone.wait_for(|gone| *gone) => {}
            () = copying => {}
        }
        // Collect what it printed just before it exited.
        self.look();
        self.port.end(run);
    }

    /// Until the socket ends.
    async fn copy(&mut self, run: u64, stream: UnixStream) {
        let (mut reader, writer) = stream.into_split();
        self.port.connect(run, Some(writer));
        let mut chunk = vec![0; CHUNK_BYTES];
        let mut patience = SECOND_CHECK;
        loop {
            let count = match timeout(patience, reader.read(&mut chunk)).await {
                Ok(Ok(0) | Err(_)) => return,
                Ok(Ok(count)) => count,
                Err(_quiet) => {
                    patience = SLOW_POLL;
                    self.look();
                    continue;
                }
            };
            patience = SECOND_CHECK;
            match self.buffer {
                Some(_) => self.look(),
                None => self.append(&chunk[..count]),
            }
            let pause = if count == CHUNK_BYTES { PAUSE } else { BATCH };
            tokio::time::sleep(pause).await;
        }
    }

    fn look(&mut self) {
        let Some(buffer) = &mut self.buffer else {
            return;
        };
        let port = &self.port;
        let taken = buffer.take(|bytes| port.append(bytes));
        self.note(taken);
    }

    fn append(&mut self, bytes: &[u8]) {
        let appended = self.port.append(bytes);
        self.note(appended);
    }

    /// Logs only the first failure of a series, because a guest can cause any number of them.
    fn note(&mut self, result: io::Result<()>) {
        if let Err(error) = &result
            && !self.failing
        {
            tracing::warn!(instance = %self.instance, %error, "cannot write the serial log");
        }
        self.failing = result.is_err();
    }
}
