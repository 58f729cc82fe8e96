//! The connections between the two hosts of a move: TLS with the move's own key. The source opens
//! them one after the other, and the target takes them in the same order. The first one carries
//! JSON messages and the instance's history.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nube_os::firewall::MOVE_PORT;
use nube_tls::shared_key::SharedKey;
pub use nube_tls::shared_key::Stream;
use nube_types::OperationId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::{OnceCell, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::host::lock;

/// After this long without an acknowledgement, the link counts as cut. A guest's writes wait for
/// the target while its disks are mirrored, so it must be short.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The target learns of the move at about the same time as the source.
const MEET_MAX: Duration = Duration::from_secs(30);
const HANDSHAKES_MAX: usize = 32;
/// Enough for the conntrack entries of a guest.
const MESSAGE_BYTES_MAX: u32 = 16 << 20;
const BUFFER_BYTES: usize = 256 << 10;
/// QEMU counts memory in the socket's queue as sent, so the paused guest waits for it. Without this
/// limit the queue grows to megabytes. Data in flight does not count, so a long link stays full.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Bytes sent, and bytes in all.
#[derive(Debug, Default)]
pub struct Progress {
    done: AtomicU64,
    total: AtomicU64,
}

impl Progress {
    pub fn set(&self, done: u64, total: u64) {
        self.done.store(done, Ordering::Relaxed);
        self.total.store(total, Ordering::Relaxed);
    }

    pub fn add(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }

    pub fn get(&self) -> (u64, u64) {
        let done = self.done.load(Ordering::Relaxed);
        (done, self.total.load(Ordering::Relaxed).max(done))
    }
}

fn tune(tcp: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(tcp);
    let second = Duration::from_secs(1);
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(second).with_interval(second))?;
    socket.set_tcp_user_timeout(Some(SILENCE_MAX))?;
    socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    tcp.set_nodelay(true)
}

/// The target host, as the source of a move connects to it.
pub struct Target {
    name: String,
    address: SocketAddr,
    key: SharedKey,
}

impl Target {
    pub fn new(id: OperationId, address: Option<Ipv4Addr>, key: &[u8; 32]) -> io::Result<Self> {
        let address =
            address.ok_or_else(|| io::Error::other("the new host has no overlay address"))?;
        Ok(Self {
            name: id.to_string(),
            address: (address, MOVE_PORT).into(),
            key: SharedKey::new(key)?,
        })
    }

    pub async fn connect(&self) -> io::Result<Stream> {
        let connecting = async {
            let tcp = TcpStream::connect(self.address).await?;
            tune(&tcp)?;
            let mut stream = self.key.connect(&self.name, tcp).await?;
            // The target sends one byte when it takes the connection.
            stream.read_u8().await.map(|_| stream)
        };
        timeout(SILENCE_MAX, connecting).await?
    }

    /// The first connection, once the target expects it.
    pub async fn meet(&self) -> io::Result<Stream> {
        let deadline = Instant::now() + MEET_MAX;
        loop {
            match self.connect().await {
                Ok(stream) => return Ok(stream),
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(50)).await,
                Err(error) => {
                    let text =
                        format!("cannot reach the new host on TCP port {MOVE_PORT}: {error}");
                    return Err(io::Error::other(text));
                }
            }
        }
    }
}

type Expected = Arc<Mutex<BTreeMap<String, (SharedKey, mpsc::Sender<Stream>)>>>;

/// Opens the port when the first move arrives.
#[derive(Debug, Default)]
pub struct Listener {
    expected: Expected,
    accepting: OnceCell<AbortOnDropHandle<()>>,
}

/// The source host, as the target of a move accepts it. Dropping it refuses further connections.
pub struct Source {
    name: String,
    expected: Expected,
    streams: mpsc::Receiver<Stream>,
}

impl Listener {
    /// Accepts this move's connections from now on.
    pub async fn expect(&self, id: OperationId, key: &[u8; 32]) -> io::Result<Source> {
        let listen = async || {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, MOVE_PORT)).await?;
            let task = tokio::spawn(accept(listener, Arc::clone(&self.expected)));
            io::Result::Ok(AbortOnDropHandle::new(task))
        };
        self.accepting.get_or_try_init(listen).await?;
        let (sender, streams) = mpsc::channel(1);
        lock(&self.expected).insert(id.to_string(), (SharedKey::new(key)?, sender));
        Ok(Source {
            name: id.to_string(),
            expected: Arc::clone(&self.expected),
            streams,
        })
    }
}

async fn accept(listener: TcpListener, expected: Expected) {
    let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
    while let Ok(turn) = Arc::clone(&handshakes).acquire_owned().await {
        let tcp = match listener.accept().await {
            Ok((tcp, _)) => tcp,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection for a move");
                sleep(Duration::from_secs(1)).await;
                continue;
            }
        };
        let expected = Arc::clone(&expected);
        tokio::spawn(async move {
            let find = |name: &str| lock(&expected).get(name).cloned();
            let accepting = async {
                tune(&tcp)?;
                timeout(SILENCE_MAX, SharedKey::accept(tcp, find)).await?
            };
            match accepting.await {
                // The move may have ended meanwhile.
                Ok((stream, taker)) => drop(taker.try_send(stream)),
                Err(error) => tracing::debug!(%error, "refused a connection for a move"),
            }
            drop(turn);
        });
    }
}

impl Source {
    /// Waits for the source's next connection, and confirms it with one byte.
    pub async fn take(&mut self) -> io::Result<Stream> {
        let stream = timeout(MEET_MAX + SILENCE_MAX, self.streams.recv())
            .await
            .ok()
            .flatten();
        let mut stream = stream.ok_or_else(|| io::Error::other("the old host did not connect"))?;
        stream.write_u8(1).await?;
        stream.flush().await.map(|()| stream)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        lock(&self.expected).remove(&self.name);
    }
}

/// The error of a link that broke, whichever way the break shows.
pub fn broken(error: io::Error) -> io::Error {
    let text = format!("the connection between the hosts broke ({})", error.kind());
    io::Error::new(io::ErrorKind::ConnectionAborted, text)
}

/// Sends a message as its length and its JSON.
pub async fn send(stream: &mut Stream, message: &(impl Serialize + Sync)) -> io::Result<()> {
    send_bytes(stream, &serde_json::to_vec(message)?).await
}

pub async fn receive<T: DeserializeOwned>(stream: &mut Stream) -> io::Result<T> {
    Ok(serde_json::from_slice(&receive_bytes(stream).await?)?)
}

/// Sends the length of the bytes, and then the bytes.
pub async fn send_bytes(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes()[..], bytes].concat())
        .await
        .map_err(broken)?;
    stream.flush().await.map_err(broken)
}

/// Receives what one call of [`send_bytes`] has sent.
pub async fn receive_bytes(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await.map_err(broken)?;
    let mut bytes = vec![0; length.min(MESSAGE_BYTES_MAX) as usize];
    stream.read_exact(&mut bytes).await.map_err(broken)?;
    Ok(bytes)
}

/// Relays between a connection and one of QEMU's sockets until the handle is dropped. QEMU notices
/// a failure, because its socket closes.
pub fn relay(mut stream: Stream, mut socket: UnixStream) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async move {
        let copying = tokio::io::copy_bidirectional_with_sizes(
            &mut stream,
            &mut socket,
            BUFFER_BYTES,
            BUFFER_BYTES,
        );
        if let Err(error) = copying.await {
            tracing::debug!(%error, "a connection of a move ended");
        }
    }))
}

#[cfg(test)]
mod test {
    use super::*;

    #[tokio::test]
    async fn a_slow_target_leaves_little_in_the_queue_of_the_source() -> io::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        SockRef::from(&listener).set_recv_buffer_size(64 << 10)?;
        let source = TcpStream::connect(listener.local_addr()?).await?;
        let _target = listener.accept().await?;
        tune(&source)?;
        source.writable().await?;
        let mut queued_bytes = 0;
        while let Ok(count) = source.try_write(&[0; 4096]) {
            queued_bytes += count;
        }
        assert!((1..1 << 20).contains(&queued_bytes), "{queued_bytes}");
        Ok(())
    }
}
