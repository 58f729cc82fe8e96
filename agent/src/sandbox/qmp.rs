//! A client for QMP, QEMU's control protocol: JSON lines over a root-only Unix socket.
//!
//! A guest may have compromised QEMU, so its messages are untrusted. A line is at most 64 KiB,
//! invalid JSON is skipped, unsolicited replies are dropped, and each command has a deadline.

use std::collections::HashMap;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;

/// Longer than any answer that is used here; a longer line ends the connection.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// A busy host delays replies, but a stuck QEMU must not block the agent for longer.
const ANSWER_DEADLINE: Duration = Duration::from_secs(30);
/// Events that may wait for their reader. Any more stay in the socket.
const EVENTS_QUEUED: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Shutdown {
        /// The guest initiated it.
        guest: bool,
        /// For example `guest-shutdown`, `guest-panic` or `host-qmp-quit`.
        reason: String,
    },
    /// The guest rebooted, and the process keeps running.
    Reset,
    /// The vCPUs were paused, or the guest has suspended itself.
    Stop,
    /// The connection ended; there will be no more events.
    Closed,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No connection, or it broke.
    #[error("control channel: {0}")]
    Io(#[from] io::Error),
    /// QEMU is stuck, or the host is very busy.
    #[error("the instance did not answer `{0}` in time")]
    Deadline(String),
    /// QEMU refused the command.
    #[error("the instance refused `{command}`: {cause}")]
    Refused { command: String, cause: String },
}

impl Error {
    /// Whether QEMU refused a command because its object does not exist.
    pub fn is_absent(&self) -> bool {
        let means_absent = |cause: &str| {
            ["not found", "Failed to find"]
                .iter()
                .any(|phrase| cause.contains(phrase))
        };
        matches!(self, Self::Refused { cause, .. } if means_absent(cause))
    }
}

type Answers = Arc<Mutex<HashMap<u64, oneshot::Sender<Result<Value, String>>>>>;

/// One connection, ready for commands. Dropping it closes it.
#[derive(Debug)]
pub struct Qmp {
    writer: tokio::sync::Mutex<Writer>,
    answers: Answers,
    reading: JoinHandle<()>,
    /// Notified at the events that are not passed on, such as those of jobs and migrations.
    activity: Arc<Notify>,
}

#[derive(Debug)]
struct Writer {
    /// The ID of the last command. QEMU repeats a command's ID in its reply.
    last_id: u64,
    socket: OwnedWriteHalf,
}

impl Drop for Qmp {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

impl Qmp {
    /// Negotiates capabilities on a new connection. Also returns its events.
    pub async fn handshake(stream: UnixStream) -> Result<(Self, mpsc::Receiver<Event>), Error> {
        let (reader, writer) = stream.into_split();
        let answers = Answers::default();
        let (events, incoming) = mpsc::channel(EVENTS_QUEUED);
        let activity = Arc::new(Notify::new());
        let reading = read(
            Lines::new(reader),
            answers.clone(),
            events,
            Arc::clone(&activity),
        );
        let reading = tokio::spawn(reading);
        let qmp = Self {
            writer: tokio::sync::Mutex::new(Writer {
                last_id: 0,
                socket: writer,
            }),
            answers,
            reading,
            activity,
        };
        // QEMU accepts no other command before this one.
        qmp.ask("qmp_capabilities").await?;
        Ok((qmp, incoming))
    }

    pub fn is_closed(&self) -> bool {
        self.reading.is_finished()
    }

    /// Waits for an event since the previous call, or for this long. For one caller at a time.
    pub async fn await_event(&self, wait: Duration) {
        // Either way the caller asks for the state.
        let _ = tokio::time::timeout(wait, self.activity.notified()).await;
    }

    /// Sends a command without arguments and waits for its answer.
    pub async fn ask(&self, command: &str) -> Result<Value, Error> {
        self.execute(command, json!({}), None).await
    }

    /// Sends a command and waits for its reply. `file` is passed to QEMU with `SCM_RIGHTS`.
    pub async fn execute(
        &self,
        command: &str,
        arguments: Value,
        file: Option<BorrowedFd<'_>>,
    ) -> Result<Value, Error> {
        let (answer, answered) = oneshot::channel();
        let number = {
            let mut writer = self.writer.lock().await;
            writer.last_id += 1;
            let number = writer.last_id;
            lock(&self.answers).insert(number, answer);
            let line = json!({ "execute": command, "arguments": arguments, "id": number });
            let line = format!("{line}\n");
            let sent = match file {
                Some(file) => send_with(&writer.socket, line.as_bytes(), file).await?,
                None => 0,
            };
            writer.socket.write_all(&line.as_bytes()[sent..]).await?;
            number
        };
        let answered = tokio::time::timeout(ANSWER_DEADLINE, answered).await;
        lock(&self.answers).remove(&number);
        match answered {
            Err(_) => Err(Error::Deadline(command.to_owned())),
            Ok(Err(_)) => Err(io::Error::from(io::ErrorKind::ConnectionReset).into()),
            Ok(Ok(Err(cause))) => Err(Error::Refused {
                command: command.to_owned(),
                cause,
            }),
            Ok(Ok(Ok(value))) => Ok(value),
        }
    }
}

/// Sends the start of a line with a descriptor. Returns the number of bytes sent.
async fn send_with(
    writer: &OwnedWriteHalf,
    line: &[u8],
    file: BorrowedFd<'_>,
) -> io::Result<usize> {
    let socket: &UnixStream = writer.as_ref();
    let send = || {
        let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        let files = [file];
        control.push(SendAncillaryMessage::ScmRights(&files));
        let parts = [io::IoSlice::new(line)];
        let sent = rustix::net::sendmsg(socket, &parts, &mut control, SendFlags::NOSIGNAL);
        sent.map_err(io::Error::from)
    };
    socket.async_io(Interest::WRITABLE, send).await
}

/// Ignores poisoning: each change is a single call, so a panic leaves the map consistent.
fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Passes each reply to the command that waits for it, and each event to `events`.
async fn read<R: AsyncRead + Unpin>(
    mut lines: Lines<R>,
    answers: Answers,
    events: mpsc::Sender<Event>,
    activity: Arc<Notify>,
) {
    while let Ok(Some(line)) = lines.next().await {
        let should_continue = match parse_line(&line) {
            Some(Incoming::Answer(number, result)) => {
                if let Some(answer) = lock(&answers).remove(&number) {
                    let _ = answer.send(result);
                }
                true
            }
            Some(Incoming::Event(event)) => events.send(event).await.is_ok(),
            None => {
                activity.notify_one();
                true
            }
        };
        if !should_continue {
            break;
        }
    }
    // Fail all pending commands.
    lock(&answers).clear();
    let _ = events.send(Event::Closed).await;
}

#[derive(Debug)]
pub(crate) enum Incoming {
    Answer(u64, Result<Value, String>),
    Event(Event),
}

/// Parses one line. `None` for invalid JSON and for events that the agent ignores.
pub(crate) fn parse_line(line: &[u8]) -> Option<Incoming> {
    let message: Value = serde_json::from_slice(line).ok()?;
    match message["id"].as_u64() {
        Some(number) => Some(Incoming::Answer(number, result(&message))),
        None => event(&message).map(Incoming::Event),
    }
}

fn result(message: &Value) -> Result<Value, String> {
    match message.get("return") {
        Some(value) => Ok(value.clone()),
        None => Err(message["error"]["desc"]
            .as_str()
            .unwrap_or("without a reason")
            .to_owned()),
    }
}

fn event(message: &Value) -> Option<Event> {
    let data = &message["data"];
    match message["event"].as_str()? {
        "SHUTDOWN" => Some(Event::Shutdown {
            guest: data["guest"].as_bool().unwrap_or(false),
            reason: data["reason"].as_str().unwrap_or("unknown").to_owned(),
        }),
        "RESET" => Some(Event::Reset),
        "STOP" | "SUSPEND" => Some(Event::Stop),
        _ => None,
    }
}

/// Lines of bounded length.
struct Lines<R> {
    reader: R,
    buffer: Vec<u8>,
    /// Bytes at the front of the buffer that hold no line end.
    searched: usize,
}

impl<R: AsyncRead + Unpin> Lines<R> {
    fn new(reader: R) -> Self {
        Self {
            reader,
            buffer: Vec::new(),
            searched: 0,
        }
    }

    async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            let fresh = &self.buffer[self.searched..];
            if let Some(at) = fresh.iter().position(|byte| *byte == b'\n') {
                let rest = self.buffer.split_off(self.searched + at + 1);
                self.searched = 0;
                return Ok(Some(std::mem::replace(&mut self.buffer, rest)));
            }
            self.searched = self.buffer.len();
            if self.searched >= LINE_BYTES_MAX {
                return Err(io::Error::other("line too long"));
            }
            if self.reader.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    /// A fake QEMU that completes the handshake and then sends `script`.
    async fn machine(
        script: &'static [u8],
    ) -> (Qmp, mpsc::Receiver<Event>, JoinHandle<UnixStream>) {
        let (ours, mut theirs) = UnixStream::pair().expect("pair");
        let playing = tokio::spawn(async move {
            let handshake = b"{\"QMP\": {}}\r\n{\"return\": {}, \"id\": 1}\r\n";
            theirs.write_all(handshake).await.expect("handshake sent");
            let mut asked = [0; 256];
            let _ = theirs.read(&mut asked).await;
            let _ = theirs.write_all(script).await;
            theirs
        });
        let (qmp, events) = Qmp::handshake(ours).await.expect("handshake");
        (qmp, events, playing)
    }

    #[tokio::test]
    async fn events_come_through_garbage() {
        let (_qmp, mut events, _playing) = machine(
            b"\xff\x00 no json\n[1,2]\n\"SHUTDOWN\"\n{\"event\": 7}\n{\"id\": 99, \"return\": 1}\n\
              {\"event\": \"RESET\", \"data\": {\"guest\": true}}\n\
              {\"event\": \"SHUTDOWN\", \"data\": {\"guest\": true, \"reason\": \"guest-shutdown\"}}\n",
        )
        .await;
        assert_eq!(events.recv().await, Some(Event::Reset));
        let shutdown = Event::Shutdown {
            guest: true,
            reason: "guest-shutdown".to_owned(),
        };
        assert_eq!(events.recv().await, Some(shutdown));
    }

    #[tokio::test]
    async fn a_refusal_has_qemu_s_message() {
        let script = b"{\"id\": 2, \"error\": {\"class\": \"x\", \"desc\": \"not now\"}}\n";
        let (qmp, _events, _playing) = machine(script).await;
        let error = qmp.ask("quit").await.expect_err("refused");
        assert_eq!(error.to_string(), "the instance refused `quit`: not now");
    }

    #[tokio::test]
    async fn an_endless_line_ends_the_connection() {
        static ENDLESS: [u8; LINE_BYTES_MAX * 2] = [b'x'; LINE_BYTES_MAX * 2];
        let (qmp, mut events, playing) = machine(&ENDLESS).await;
        assert_eq!(events.recv().await, Some(Event::Closed));
        drop(playing.await);
        // Which error depends on who closes first.
        assert!(qmp.ask("query-status").await.is_err());
    }

    #[tokio::test]
    async fn a_closed_connection_fails_the_question() {
        let (qmp, _events, playing) = machine(b"").await;
        let asking = qmp.ask("query-status");
        let closing = async {
            drop(playing.await);
        };
        let (answer, ()) = tokio::join!(asking, closing);
        assert!(matches!(answer, Err(Error::Io(_))));
    }
}
