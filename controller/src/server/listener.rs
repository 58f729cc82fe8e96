//! Accepts TCP connections, performs the TLS handshake and enforces connection limits. Each
//! accepted connection has a valid certificate of the cluster, or none.
//!
//! ```text
//! accept ─► slot (bounded) ─► handshake (5 s) ─► server ─► proven (10 s) ─► certificate expiry
//!                 └─────── unproven (bounded, evicts the oldest) ────┘
//! ```
//!
//! A connection is *proven* once it has sent an authorized request, which it must do within a few
//! seconds. Until then it is *unproven*, and a flood of new connections evicts the oldest.
//! Proven connections are limited per caller and, without a certificate, per address. Some slots
//! are reserved for connections with a certificate, so tenants cannot lock out operators, agents
//! and controllers.

mod connection;
mod proxied;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use nube_types::Shares;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;

pub use connection::{Connection, Guarded};
use connection::{Slot, UnprovenConnections};

use crate::auth::tls::{ACME, HTTP1};

/// The limits of one controller.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Total connections. Each costs about 30 KiB and a file descriptor.
    pub connections: usize,
    /// Unproven connections. A smaller value lets a flood evict legitimate callers, and a larger
    /// one lets it use more memory.
    pub unproven: usize,
    /// Connections without a certificate from one address. It must allow for many users behind NAT.
    pub per_address: usize,
    /// How many connections one principal or one certificate may hold.
    pub per_holder: usize,
    /// Timeout of the TLS handshake, which takes three round trips. A longer one indicates an
    /// attack or an unusable network.
    pub handshake: Duration,
    /// Time limit from accepting a connection to its first allowed request.
    pub proof: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 16_384,
            unproven: 512,
            per_address: 4_096,
            per_holder: 1_024,
            handshake: Duration::from_secs(5),
            proof: Duration::from_secs(10),
        }
    }
}

/// File descriptors reserved for the log, the store and image blobs. The log stops without them.
const FILES_RESERVED: u64 = 1_024;
/// Connections that may wait for the server after their handshake.
const QUEUE: usize = 64;
/// Pause after a failed accept, because the kernel has run out of descriptors or memory.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);
/// TCP keepalive detects dead peers during the handshake, before HTTP/2 pings start.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 3;
/// How much of a plain HTTP request is read before its connection is closed.
const DRAIN_BYTES_MAX: u64 = 64 << 10;
const USE_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\n\
    connection: close\r\n\r\nThis port serves HTTPS. Start the address with https://\n";

const USE_GRPC: &[u8] = b"HTTP/1.1 415 Unsupported Media Type\r\ncontent-type: text/plain\r\n\
    connection: close\r\n\r\nThis port serves only gRPC. Send JSON to the HTTPS port of the web console.\n";

pub type Incoming = BoxStream<'static, io::Result<TlsStream<Guarded>>>;

impl Limits {
    /// Number of connections that may have no certificate: three quarters. Unproven connections fit
    /// into the other quarter.
    fn without_certificate(&self) -> usize {
        self.connections - self.connections / 4
    }

    /// Raises the limit for open files of this process as far as allowed, and lowers these limits
    /// if they still exceed it.
    pub fn fit_files(self) -> Self {
        let limit = getrlimit(Resource::Nofile);
        let raised = Rlimit {
            current: limit.maximum,
            maximum: limit.maximum,
        };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!(
                "the limit of open files stays at {:?}: {error}",
                limit.current
            );
        }
        if let Some(files) = getrlimit(Resource::Nofile).current {
            // Under a very low limit, the reserve shrinks to half of the files.
            let room = files.saturating_sub(FILES_RESERVED).max(files / 2);
            return self.at_most(usize::try_from(room).unwrap_or(usize::MAX));
        }
        self
    }

    /// Lowers the total, and the other limits in proportion.
    pub fn at_most(mut self, connections: usize) -> Self {
        self.connections = self.connections.min(connections);
        self.unproven = self.unproven.min(self.connections / 8);
        self.per_address = self.per_address.min(self.connections / 4);
        self.per_holder = self.per_holder.min(self.connections / 16);
        self
    }
}

/// Starts the thread that accepts connections and performs handshakes. A dedicated thread limits a
/// handshake flood to one core, so it cannot delay requests or Raft heartbeats. The thread exits
/// when the returned stream is dropped.
pub fn serve(sockets: Vec<TcpListener>, tls: &TlsAcceptor, limits: Limits) -> io::Result<Incoming> {
    let (ready, incoming) = mpsc::channel(QUEUE);
    let endpoint = Arc::new(Endpoint {
        tls: tls.clone(),
        slots: Arc::new(Semaphore::new(limits.connections)),
        outsiders: Arc::new(Semaphore::new(limits.without_certificate())),
        addresses: Shares::new(usize::MAX, limits.per_address),
        holders: Shares::new(usize::MAX, limits.per_holder),
        unproven: Arc::new(UnprovenConnections::new(limits.unproven)),
        limits,
        ready,
    });
    let sockets = sockets.into_iter().map(TcpListener::into_std);
    let sockets = sockets.collect::<io::Result<Vec<_>>>()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let thread = std::thread::Builder::new().name("listener".to_owned());
    thread.spawn(move || {
        let mut accepting = tokio::task::JoinSet::new();
        let context = runtime.enter();
        for socket in sockets {
            match TcpListener::from_std(socket) {
                Ok(socket) => {
                    accepting.spawn_on(accept(socket, Arc::clone(&endpoint)), runtime.handle())
                }
                Err(error) => return tracing::error!("a socket cannot be served: {error}"),
            };
        }
        drop((context, endpoint));
        // Connections that were handed over have left this runtime.
        runtime.block_on(async { while accepting.join_next().await.is_some() {} });
    })?;
    Ok(Box::pin(ReceiverStream::new(incoming).map(arrive)))
}

/// Splits off the connections whose certificate `is_apart` selects. They move to the runtime that
/// reads the second stream, and only arrive while the first is read.
pub fn split(
    incoming: Incoming,
    is_apart: impl Fn(&[rustls::pki_types::CertificateDer<'static>]) -> bool + Send + 'static,
) -> [Incoming; 2] {
    // The limit on connections bounds it.
    let (apart, selected) = mpsc::unbounded_channel();
    let is_selected = move |stream: &TlsStream<Guarded>| {
        let (_, session) = stream.get_ref();
        session.peer_certificates().is_some_and(&is_apart)
    };
    let others = incoming.filter_map(move |arrived| {
        std::future::ready(match arrived {
            Ok(stream) if is_selected(&stream) => {
                // Without a reader, the connection is closed.
                let _ = apart.send(Ok(stream));
                None
            }
            other => Some(other),
        })
    });
    let selected = tokio_stream::wrappers::UnboundedReceiverStream::new(selected);
    [Box::pin(others), Box::pin(selected.map(arrive))]
}

/// Moves a connection to the runtime of the server.
fn arrive(arrived: io::Result<TlsStream<Guarded>>) -> io::Result<TlsStream<Guarded>> {
    let mut stream = arrived?;
    let (guarded, _) = stream.get_mut();
    guarded.move_here()?;
    Ok(stream)
}

struct Endpoint {
    tls: TlsAcceptor,
    slots: Arc<Semaphore>,
    /// The share of `slots` available to callers without a certificate.
    outsiders: Arc<Semaphore>,
    addresses: Shares<IpAddr>,
    holders: Shares<String>,
    unproven: Arc<UnprovenConnections>,
    limits: Limits,
    ready: mpsc::Sender<io::Result<TlsStream<Guarded>>>,
}

async fn accept(socket: TcpListener, endpoint: Arc<Endpoint>) {
    let mut was_full = false;
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            () = endpoint.ready.closed() => return,
        };
        let (tcp, remote) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // An aborted connection is harmless. Other errors persist for a while, so back off.
                tracing::debug!("accepting a connection: {error}");
                if error.kind() != io::ErrorKind::ConnectionAborted {
                    tokio::time::sleep(EXHAUSTED_PAUSE).await;
                }
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&endpoint.slots).try_acquire_owned() else {
            if !was_full {
                let limit = endpoint.limits.connections;
                tracing::warn!("all {limit} connections are taken; new ones are refused");
            }
            was_full = true;
            continue;
        };
        was_full = false;
        if let Err(error) = tune(&tcp) {
            tracing::debug!("a connection broke at once: {error}");
            continue;
        }
        let slot = Slot {
            remote,
            unproven: Arc::clone(&endpoint.unproven),
            holders: endpoint.holders.clone(),
            proof: endpoint.limits.proof,
            permit,
        };
        tokio::spawn(handshake(Guarded::new(tcp, slot), Arc::clone(&endpoint)));
    }
}

fn tune(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    sockopt::set_socket_keepalive(tcp, true)?;
    sockopt::set_tcp_keepidle(tcp, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(tcp, KEEPALIVE_IDLE / KEEPALIVE_PROBES)?;
    sockopt::set_tcp_keepcnt(tcp, KEEPALIVE_PROBES)?;
    Ok(())
}

/// A browser sends plain HTTP when an address is typed without its scheme, and a program may send
/// HTTP/1.1 to the API's port. Both get a hint.
async fn start_tls(mut io: Guarded, tls: &TlsAcceptor) -> io::Result<TlsStream<Guarded>> {
    // Only the console's port answers ACME challenges.
    let is_console = tls
        .config()
        .alpn_protocols
        .iter()
        .any(|protocol| protocol == ACME);
    if is_console {
        proxied::take_header(&mut io).await?;
    }
    // An HTTP request starts with its method in capitals, which no TLS record does.
    if io.peek().await?.is_ascii_uppercase() {
        return refuse(io, if is_console { USE_HTTPS } else { USE_GRPC }).await;
    }
    let stream = tls.accept(io).await?;
    let (_, session) = stream.get_ref();
    match !is_console && session.alpn_protocol() == Some(HTTP1) {
        true => refuse(stream, USE_GRPC).await,
        false => Ok(stream),
    }
}

/// Sends a hint and closes the connection. The result is always an error.
async fn refuse<T>(mut io: impl AsyncRead + AsyncWrite + Unpin, hint: &[u8]) -> io::Result<T> {
    io.write_all(hint).await?;
    io.shutdown().await?;
    // Closing with unread data would reset the connection, and discard the hint.
    tokio::io::copy(&mut io.take(DRAIN_BYTES_MAX), &mut tokio::io::sink()).await?;
    Err(io::Error::other("the client speaks another protocol"))
}

/// Runs in its own task, so a slow handshake does not delay others.
async fn handshake(io: Guarded, endpoint: Arc<Endpoint>) {
    let remote = io.connection().remote();
    let accepting = start_tls(io, &endpoint.tls);
    let stream = match tokio::time::timeout(endpoint.limits.handshake, accepting).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return tracing::debug!(%remote, "TLS handshake failed: {error}"),
        Err(_) => return tracing::debug!(%remote, "TLS handshake took too long"),
    };
    let (guarded, session) = stream.get_ref();
    let remote = guarded.connection().remote();
    match session.peer_certificates().and_then(<[_]>::first) {
        // If the expiry cannot be parsed, the connection has no deadline. The verifier has already
        // accepted the certificate.
        Some(leaf) => guarded.connection().ends_with(leaf),
        None => {
            let permit = Arc::clone(&endpoint.outsiders).try_acquire_owned().ok();
            let share = endpoint
                .addresses
                .take(nube_types::net::subscriber(remote.ip()));
            let Some(outsider) = permit.zip(share) else {
                return tracing::debug!(%remote, "refused: too many anonymous connections");
            };
            guarded.connection().holds(outsider);
        }
    }
    // Sending fails if the server has stopped. The connection then ends as well.
    let _ = endpoint.ready.send(Ok(stream)).await;
}

#[cfg(test)]
mod test;
