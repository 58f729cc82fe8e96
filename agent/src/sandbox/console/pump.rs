//! The task that copies one run's serial output into the ring.
//!
//! The buffer has all output, even from before this agent started. But QEMU also logs each byte
//! that a full socket refuses, and logs it again when it retries. So a VM's output comes from the
//! socket while that is connected. Reading the socket slowly throttles a guest that floods its
//! console, without blocking the host.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nube_types::InstanceId;
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::net::unix::OwnedReadHalf;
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

/// Where the output is taken from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    /// Data on the socket only signals new output.
    Buffer,
    /// The buffer, until data on the socket shows that QEMU has accepted the connection.
    Joining,
    Socket,
}

struct Connection {
    reader: OwnedReadHalf,
    source: Source,
}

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
    /// A container's shim logs each byte once, and does not send its final output to the socket.
    pub is_vm: bool,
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
            self.note(self.port.append(AGENT_WAS_AWAY));
        }
        let mut connection = None;
        let copying = async {
            loop {
                self.drain_buffer();
                if let Ok(stream) = socket::connect(directory, socket::SERIAL).await {
                    let connected = connection.insert(self.connect(stream));
                    self.copy(connected).await;
                    connection = None;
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
        if let Some(connection) = &mut connection {
            self.step(connection);
        }
        self.drain_buffer();
        self.port.end(run);
    }

    fn connect(&self, stream: UnixStream) -> Connection {
        let (reader, writer) = stream.into_split();
        self.port.connect(self.run, Some(writer));
        let source = match self.buffer {
            None => Source::Socket,
            Some(_) if self.is_vm => Source::Joining,
            Some(_) => Source::Buffer,
        };
        Connection { reader, source }
    }

    /// Copies until the socket ends.
    async fn copy(&mut self, connection: &mut Connection) {
        let mut poll_after = SECOND_CHECK;
        loop {
            let stream = connection.reader.as_ref();
            let peek = || Ok(recv(stream, &mut [0; 1], RecvFlags::PEEK)?);
            // A timeout means no output. After a reset, `step` reads the end of the socket.
            let _ = timeout(poll_after, stream.async_io(Interest::READABLE, peek)).await;
            match self.step(connection) {
                None => return,
                Some(0) => poll_after = SLOW_POLL,
                Some(count) => {
                    poll_after = SECOND_CHECK;
                    tokio::time::sleep(if count == CHUNK_BYTES { PAUSE } else { BATCH }).await;
                }
            }
        }
    }

    /// Logs new output. Returns the number of bytes on the socket, or `None` at its end.
    fn step(&mut self, Connection { reader, source }: &mut Connection) -> Option<usize> {
        // QEMU sends a byte before it logs it. So the socket, read second, is never behind.
        let logged = match &self.buffer {
            Some(buffer) if *source != Source::Buffer => buffer.unread(),
            _ => Ok(Vec::new()),
        };
        let mut chunk = [0; CHUNK_BYTES];
        let count = match rustix::io::read(reader.as_ref(), &mut chunk) {
            Err(Errno::AGAIN) => Some(0),
            Ok(0) | Err(_) => None,
            Ok(count) => Some(count),
        };
        let sent = &chunk[..count.unwrap_or(0)];
        match (*source, logged) {
            // The socket's data only signals that the buffer has more.
            (Source::Buffer, _) => self.drain_buffer(),
            (_, Ok(logged)) if logged.is_empty() && sent.is_empty() => {}
            // QEMU has not accepted the connection yet, so only the buffer has this output.
            (Source::Joining, _) if sent.is_empty() => self.drain_buffer(),
            (_, logged) => {
                let copied = logged.and_then(|logged| self.copy_sent(*source, &logged, sent));
                *source = match (&copied, &self.buffer) {
                    // Only the buffer keeps the output until the disk has space again.
                    (Err(_), Some(_)) => Source::Buffer,
                    _ => Source::Socket,
                };
                self.note(copied);
            }
        }
        count
    }

    /// Logs the socket's data in place of the buffer's.
    fn copy_sent(&mut self, source: Source, logged: &[u8], sent: &[u8]) -> io::Result<()> {
        let output = match source {
            Source::Joining => &[unsent(logged, sent), sent].concat(),
            _ => sent,
        };
        for chunk in output.chunks(CHUNK_BYTES) {
            self.port.append(chunk)?;
        }
        // The buffer has the same bytes, which must not be logged again.
        match &mut self.buffer {
            None => Ok(()),
            // The socket has more.
            Some(buffer) if sent.len() == CHUNK_BYTES => buffer.skip(output.len()),
            Some(buffer) => buffer.skip(output.len().max(logged.len())),
        }
    }

    /// Moves the buffer's unread output into the log.
    fn drain_buffer(&mut self) {
        let Some(buffer) = &mut self.buffer else {
            return;
        };
        let port = &self.port;
        let taken = buffer.take(|bytes| port.append(bytes));
        self.note(taken);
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

/// The part of the buffer from before QEMU accepted the connection whose first data is `sent`.
fn unsent<'a>(logged: &'a [u8], sent: &[u8]) -> &'a [u8] {
    // A drained socket lacks at most the one byte that it refused.
    let is_drained = sent.len() < CHUNK_BYTES;
    let earliest = logged.len().saturating_sub(sent.len() + 1);
    let start = if is_drained { earliest } else { 0 };
    // The overlap begins where the rest of the buffer and the socket's data start alike.
    let overlaps = |at: &usize| sent.starts_with(&logged[*at..]) || logged[*at..].starts_with(sent);
    let end = (start..logged.len()).take(CHUNK_BYTES).find(overlaps);
    &logged[..end.unwrap_or(logged.len())]
}

#[cfg(test)]
mod test {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    /// Also returns QEMU's ends of the socket and the buffer.
    fn connected(directory: &Path) -> (Pump, Connection, std::os::unix::net::UnixStream, File) {
        let port = Arc::new(Port::in_directory(directory));
        let (buffer, log) = Buffer::create().expect("buffer");
        let pump = Pump {
            instance: "i-0000000000000001".parse().expect("id"),
            run: port.begin(),
            port,
            buffer: Some(buffer),
            adopted: false,
            is_vm: true,
            failing: false,
        };
        let (stream, qemu) = UnixStream::pair().expect("sockets");
        let qemu = qemu.into_std().expect("socket");
        let connection = pump.connect(stream);
        (pump, connection, qemu, log.into())
    }

    #[tokio::test]
    async fn each_byte_is_logged_once_before_during_and_after_a_connection() {
        // What QEMU logs and sends before each step.
        let cases: [&[(&str, &str)]; 5] = [
            &[("jel", "jel"), ("llloo", "lo")],
            &[("j", ""), ("ell", "ll"), ("oo", "o")],
            &[("je", "l"), ("llo", "lo")],
            &[("jel", "je"), ("llo", "llo")],
            &[("jell", "jello"), ("o", "")],
        ];
        for steps in cases {
            let directory = tempfile::tempdir().expect("directory");
            let (mut pump, mut connection, mut qemu, mut log) = connected(directory.path());
            for (logged, sent) in steps {
                qemu.write_all(sent.as_bytes()).expect("sent");
                log.write_all(logged.as_bytes()).expect("logged");
                assert_eq!(pump.step(&mut connection), Some(sent.len()));
            }
            drop(qemu);
            assert_eq!(pump.step(&mut connection), None);
            log.write_all(b" again").expect("logged");
            pump.drain_buffer();
            let ring = pump.port.tail(100).expect("ring");
            assert_eq!(String::from_utf8_lossy(&ring), "jello again", "{steps:?}");
        }
    }

    #[tokio::test]
    async fn output_waits_in_the_buffer_while_the_log_cannot_be_written() {
        let directory = tempfile::tempdir().expect("directory");
        let (mut pump, mut connection, mut qemu, mut log) = connected(directory.path());
        let mut print = |text: &str| {
            qemu.write_all(text.as_bytes()).expect("sent");
            log.write_all(text.as_bytes()).expect("logged");
            assert_eq!(pump.step(&mut connection), Some(text.len()));
            !pump.failing
        };
        assert!(print("one "));
        let away = directory.path().with_extension("away");
        std::fs::rename(&directory, &away).expect("moved");
        assert!(!print("two ") && !print("three "));
        std::fs::rename(&away, &directory).expect("moved back");
        assert!(print("four"));
        assert_eq!(pump.port.tail(100).expect("ring"), b"one two three four");
    }
}
