//! Limits a connection's lifetime: it must send an authorized request in time, can be evicted until
//! then, and closes when its certificate expires. This is enforced below TLS, so higher layers need
//! no checks.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use nube_tls::Life;
use nube_types::{Share, Shares};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

use crate::auth::identity::Identity;

/// Timers do not advance while the host is suspended, so the wall clock is polled for expiry.
const CLOCK_POLL: Duration = Duration::from_secs(60);

/// Enough for an agent to renew its expired certificate.
const LATE_RENEWAL_S: u64 = 15;

/// A handle on a connection. Every request carries one in `TlsConnectInfo<Connection>`.
#[derive(Clone)]
pub struct Connection(Arc<Shared>);

struct Shared {
    remote: SocketAddr,
    /// The address that the proxy on this host has reported for its client.
    client: OnceLock<SocketAddr>,
    unproven: Arc<UnprovenConnections>,
    ticket: u64,
    is_proven: AtomicBool,
    proven: CancellationToken,
    closed: CancellationToken,
    expires_s: OnceLock<u64>,
    identity: OnceLock<Option<Identity>>,
    holders: Shares<String>,
    /// Released when the connection closes.
    holder: OnceLock<Share<String>>,
    outsider: OnceLock<(OwnedSemaphorePermit, Share<IpAddr>)>,
}

impl Connection {
    pub fn remote(&self) -> SocketAddr {
        self.0.client.get().copied().unwrap_or(self.0.remote)
    }

    pub(super) fn set_client(&self, client: SocketAddr) {
        self.0.client.get_or_init(|| client);
    }

    /// `parse` runs once, because the client's certificate cannot change.
    pub fn identity(&self, parse: impl FnOnce() -> Option<Identity>) -> Option<Identity> {
        self.0.identity.get_or_init(parse).clone()
    }

    /// Marks the connection as proven by a request of `holder`. Returns false if `holder` is at its
    /// connection limit, and the connection then times out as unproven.
    pub fn prove(&self, holder: &str) -> bool {
        if self.0.is_proven.load(Ordering::Relaxed) {
            return true;
        }
        let Some(share) = self.0.holders.take(holder.to_owned()) else {
            return false;
        };
        // If two first requests race, the second slot is released.
        if self.0.holder.set(share).is_ok() {
            self.0.is_proven.store(true, Ordering::Relaxed);
            self.0.unproven.leave(self.0.ticket);
            self.0.proven.cancel();
        }
        true
    }

    /// Attaches the slots that a connection without a certificate keeps until it closes.
    pub(super) fn holds(&self, outsider: (OwnedSemaphorePermit, Share<IpAddr>)) {
        let _ = self.0.outsider.set(outsider);
    }

    /// Closes the connection and all its streams, for callers that were removed.
    pub fn close(&self) {
        self.0.closed.cancel();
    }

    /// Closes the connection when the future completes, unless it has ended before.
    pub fn close_when(&self, event: impl Future<Output = ()> + Send + 'static) {
        let closed = self.0.closed.clone();
        tokio::spawn(async move {
            closed.run_until_cancelled(event).await;
            closed.cancel();
        });
    }

    /// Sets the deadline to the expiry of this DER certificate, or to shortly from now if it is
    /// not valid now.
    pub(super) fn ends_with(&self, certificate: &[u8]) {
        if let Ok(life) = Life::from_certificate(certificate) {
            let now_s = crate::time::wall().seconds();
            let end_s = if !life.is_valid(now_s) {
                now_s + LATE_RENEWAL_S
            } else {
                life.expires_s
            };
            self.0.expires_s.get_or_init(|| end_s);
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.unproven.leave(self.ticket);
        self.closed.cancel();
    }
}

/// Unproven connections, oldest first.
pub(super) struct UnprovenConnections {
    room: usize,
    waiting: Mutex<Waiting>,
}

#[derive(Default)]
struct Waiting {
    next: u64,
    inside: BTreeMap<u64, CancellationToken>,
}

impl UnprovenConnections {
    pub(super) fn new(room: usize) -> Self {
        Self {
            room: room.max(1),
            waiting: Mutex::default(),
        }
    }

    /// Registers a connection, and returns its ticket and the token that closes it. Evicts the
    /// oldest connection when full. Legitimate callers leave within milliseconds.
    fn enter(&self) -> (u64, CancellationToken) {
        let closed = CancellationToken::new();
        let (ticket, oldest) = {
            let mut waiting = self.lock();
            let ticket = waiting.next;
            waiting.next += 1;
            let full = waiting.inside.len() >= self.room;
            let oldest = full.then(|| waiting.inside.pop_first()).flatten();
            waiting.inside.insert(ticket, closed.clone());
            (ticket, oldest)
        };
        if let Some((_, oldest)) = oldest {
            oldest.cancel();
        }
        (ticket, closed)
    }

    fn leave(&self, ticket: u64) {
        self.lock().inside.remove(&ticket);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Slot {
    pub remote: SocketAddr,
    pub unproven: Arc<UnprovenConnections>,
    pub holders: Shares<String>,
    pub proof: Duration,
    pub permit: OwnedSemaphorePermit,
}

type CloseReason = Pin<Box<dyn Future<Output = &'static str> + Send>>;

/// A TCP stream that fails once its connection must close.
pub struct Guarded {
    /// `None` only if `move_here` failed.
    tcp: Option<TcpStream>,
    connection: Connection,
    /// `None` once the connection is closed.
    close_reason: Option<CloseReason>,
    _permit: OwnedSemaphorePermit,
}

impl Guarded {
    pub(super) fn new(tcp: TcpStream, slot: Slot) -> Self {
        let (ticket, closed) = slot.unproven.enter();
        let connection = Connection(Arc::new(Shared {
            remote: slot.remote,
            client: OnceLock::new(),
            unproven: slot.unproven,
            ticket,
            is_proven: AtomicBool::new(false),
            proven: CancellationToken::new(),
            closed,
            expires_s: OnceLock::new(),
            identity: OnceLock::new(),
            holders: slot.holders,
            holder: OnceLock::new(),
            outsider: OnceLock::new(),
        }));
        Self {
            tcp: Some(tcp),
            close_reason: Some(Box::pin(close_reason(connection.clone(), slot.proof))),
            connection,
            _permit: slot.permit,
        }
    }

    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Registers the socket with the current runtime instead of the previous one.
    pub(super) fn move_here(&mut self) -> io::Result<()> {
        if let Some(tcp) = self.tcp.take() {
            self.tcp = Some(TcpStream::from_std(tcp.into_std()?)?);
        }
        Ok(())
    }

    /// The next byte, which stays unread; 0 at the end of the stream.
    pub(super) async fn peek(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        let mut into = ReadBuf::new(&mut byte);
        std::future::poll_fn(|context| self.open(context)?.poll_peek(context, &mut into)).await?;
        Ok(byte[0])
    }

    /// Returns the stream, or an error once the connection must close.
    fn open(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        let reason = match &mut self.close_reason {
            None => "closed",
            Some(close_reason) => match close_reason.as_mut().poll(context) {
                Poll::Pending => {
                    let tcp = self.tcp.as_mut();
                    return tcp
                        .map(Pin::new)
                        .ok_or_else(|| io::ErrorKind::NotConnected.into());
                }
                Poll::Ready(reason) => {
                    tracing::debug!(remote = %self.connection.remote(), "connection cut: {reason}");
                    self.close_reason = None;
                    reason
                }
            },
        };
        Err(io::Error::new(io::ErrorKind::TimedOut, reason))
    }
}

/// Completes with the reason when the connection must close.
async fn close_reason(connection: Connection, proof: Duration) -> &'static str {
    let shared = connection.0;
    tokio::select! {
        () = shared.proven.cancelled() => {}
        () = shared.closed.cancelled() => return "it was evicted for a newer one",
        () = tokio::time::sleep(proof) => return "no permitted request in time",
    }
    // The connection is proven. It now lasts until it is closed or its certificate expires.
    loop {
        let pause = match shared.expires_s.get() {
            None => CLOCK_POLL,
            Some(expires_s) => match expires_s.saturating_sub(crate::time::wall().seconds()) {
                0 => return "its certificate has expired",
                left_s => CLOCK_POLL.min(Duration::from_secs(left_s)),
            },
        };
        tokio::select! {
            () = shared.closed.cancelled() => return "its caller was removed",
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl Connected for Guarded {
    type ConnectInfo = Connection;

    fn connect_info(&self) -> Connection {
        self.connection.clone()
    }
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open(context)?.poll_read(context, into)
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.open(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.open(context)?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.as_ref().is_some_and(AsyncWrite::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.tcp {
            Some(tcp) => Pin::new(tcp).poll_shutdown(context),
            None => Poll::Ready(Ok(())),
        }
    }
}
