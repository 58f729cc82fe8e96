//! Accepts connections for the server: TCP, TLS handshake and limits. Every connection that it
//! passes on has shown either a valid certificate of the cluster or none.
//!
//! ```text
//! accept ─► slot (bounded) ─► handshake (5 s) ─► server ─► proven (10 s) ─► until the certificate ends
//!                 └───────── lobby (bounded, the oldest makes room) ─┘
//! ```
//!
//! A connection is "proven" when it has sent a request that was allowed, and must achieve that
//! within a few seconds. Until then it is in the "lobby", which has few places: in a flood of
//! connections, new ones push out the oldest. Proven connections are counted per caller and,
//! without a certificate, also per address. Some places are only for connections with a
//! certificate, so that operators, agents and controllers get in, however many connections tenants
//! hold.

mod connection;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use nube_types::Shares;
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;

pub use connection::{Connection, Guarded};
use connection::{Lobby, Slot};

/// The limits of one controller.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Number of all connections. Each costs about 30 KiB and a file descriptor.
    pub connections: usize,
    /// How many of them may be unproven. Smaller: in a flood, honest callers are pushed out.
    /// Larger: a flood takes more memory.
    pub unproven: usize,
    /// How many connections without a certificate may come from one address. Smaller: many people
    /// behind one router keep each other out.
    pub per_address: usize,
    /// How many connections one principal or one certificate may hold.
    pub per_holder: usize,
    /// Time limit for the TLS handshake, which takes three round trips. If it takes longer,
    /// somebody is attacking, or the network is too slow to be used.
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

/// File descriptors that connections must leave free. The log, the store and image files need some,
/// and without a descriptor the log would stop.
const FILES_RESERVED: u64 = 1_024;
/// Connections that may wait for the server after their handshake.
const QUEUE: usize = 64;
/// Pause after a failed accept, because the kernel has run out of descriptors or memory.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);
/// With TCP keepalive the kernel notices a peer that has gone away. During the handshake there are
/// no HTTP/2 pings yet.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 3;

/// The connections that the server receives.
pub type Incoming = BoxStream<'static, io::Result<TlsStream<Guarded>>>;

impl Limits {
    /// Number of connections that may have no certificate: three quarters. The lobby fits into the
    /// other quarter.
    fn without_certificate(&self) -> usize {
        self.connections - self.connections / 4
    }

    /// Raises the limit for open files of this process as far as allowed, and lowers these limits
    /// if they still exceed it.
    #[must_use]
    pub fn fit_files(mut self) -> Self {
        let now = getrlimit(Resource::Nofile);
        let raised = Rlimit {
            current: now.maximum,
            maximum: now.maximum,
        };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!(
                "the limit of open files stays at {:?}: {error}",
                now.current
            );
        }
        if let Some(files) = getrlimit(Resource::Nofile).current {
            let room = files.saturating_sub(FILES_RESERVED).max(files / 2);
            self.connections = self
                .connections
                .min(usize::try_from(room).unwrap_or(usize::MAX));
            self.unproven = self.unproven.min(self.connections / 8);
            self.per_address = self.per_address.min(self.connections / 4);
            self.per_holder = self.per_holder.min(self.connections / 16);
        }
        self
    }
}

/// Starts the thread that accepts and shakes hands. It is one thread of its own:
/// a flood of handshakes takes a core at most, and delays no request, and no
/// heartbeat between controllers. Ends with the stream it returns.
pub fn serve(sockets: Vec<TcpListener>, tls: &TlsAcceptor, limits: Limits) -> io::Result<Incoming> {
    let (ready, incoming) = mpsc::channel(QUEUE);
    let endpoint = Arc::new(Endpoint {
        tls: tls.clone(),
        slots: Arc::new(Semaphore::new(limits.connections)),
        outsiders: Arc::new(Semaphore::new(limits.without_certificate())),
        addresses: Shares::new(usize::MAX, limits.per_address),
        holders: Shares::new(usize::MAX, limits.per_holder),
        lobby: Arc::new(Lobby::new(limits.unproven)),
        limits,
        ready,
    });
    let sockets = sockets.into_iter().map(TcpListener::into_std);
    let sockets = sockets.collect::<io::Result<Vec<_>>>()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let thread = std::thread::Builder::new().name("door".to_owned());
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

/// Moves a connection to the runtime of the server.
fn arrive(arrived: io::Result<TlsStream<Guarded>>) -> io::Result<TlsStream<Guarded>> {
    let mut stream = arrived?;
    stream.get_mut().0.move_here()?;
    Ok(stream)
}

/// What all sockets share.
struct Endpoint {
    tls: TlsAcceptor,
    slots: Arc<Semaphore>,
    /// Of `slots`, those that may go to callers without a certificate.
    outsiders: Arc<Semaphore>,
    addresses: Shares<IpAddr>,
    holders: Shares<String>,
    lobby: Arc<Lobby>,
    limits: Limits,
    ready: mpsc::Sender<io::Result<TlsStream<Guarded>>>,
}

async fn accept(socket: TcpListener, endpoint: Arc<Endpoint>) {
    let mut full = false;
    loop {
        let accepted = tokio::select! {
            accepted = socket.accept() => accepted,
            () = endpoint.ready.closed() => return,
        };
        let (tcp, remote) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // If the peer has closed the connection already, that is no problem. Any other
                // cause will not disappear at once, so it pauses.
                tracing::debug!("accepting a connection: {error}");
                if error.kind() != io::ErrorKind::ConnectionAborted {
                    tokio::time::sleep(EXHAUSTED_PAUSE).await;
                }
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&endpoint.slots).try_acquire_owned() else {
            if !full {
                let limit = endpoint.limits.connections;
                tracing::warn!("all {limit} connections are taken; new ones are refused");
            }
            full = true;
            continue;
        };
        full = false;
        if let Err(error) = tune(&tcp) {
            tracing::debug!("a connection broke at once: {error}");
            continue;
        }
        let slot = Slot {
            remote,
            lobby: Arc::clone(&endpoint.lobby),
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

/// Does the TLS handshake. Each connection has a task of its own, so a slow one delays nobody.
async fn handshake(io: Guarded, endpoint: Arc<Endpoint>) {
    let remote = io.connection().remote();
    let accepting = endpoint.tls.accept(io);
    let stream = match tokio::time::timeout(endpoint.limits.handshake, accepting).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return tracing::debug!(%remote, "TLS handshake failed: {error}"),
        Err(_) => return tracing::debug!(%remote, "TLS handshake took too long"),
    };
    let (guarded, session) = stream.get_ref();
    match session.peer_certificates().and_then(<[_]>::first) {
        // If the expiry date cannot be parsed, the connection gets no end. The verifier has checked
        // the certificate already.
        Some(leaf) => guarded.connection().ends_with(leaf),
        None => {
            let place = Arc::clone(&endpoint.outsiders).try_acquire_owned().ok();
            let share = endpoint.addresses.take(remote.ip());
            let Some(outsider) = place.zip(share) else {
                return tracing::debug!(%remote, "refused: its address or all strangers hold too many");
            };
            guarded.connection().holds(outsider);
        }
    }
    // Sending fails if the server has stopped. The connection then ends as well.
    let _ = endpoint.ready.send(Ok(stream)).await;
}

#[cfg(test)]
mod test;
