//! The DNS server's UDP and TCP loops. `zone` answers `INSTANCE.NETWORK.internal` and reverse
//! lookups. `upstream` forwards other names to the host's resolvers if the network has an internet
//! gateway.

mod restriction;
pub mod upstream;
pub mod zone;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nube_types::InstanceId;
use nube_types::net::RESOLVER;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;

pub use self::upstream::Upstream;
pub use self::zone::{Verdict, Zone, answer};
use super::Current;
use super::{Context, socket};

/// Forwarded queries in flight per network. Further ones get SERVFAIL.
const IN_FLIGHT_MAX: usize = 64;
const CONNECTIONS_MAX: usize = 16;
/// Queries per TCP connection.
const QUESTIONS_MAX: usize = 64;
const CONNECTION: Duration = Duration::from_secs(10);
/// Real queries are shorter than this.
const QUESTION_BYTES_MAX: usize = 1_232;

fn address() -> SocketAddr {
    SocketAddr::new(RESOLVER.into(), 53)
}

/// Answers a query from the zone, and refuses to forward one for a guest that may not.
fn decide(query: &[u8], current: &Current, instance: InstanceId) -> Verdict {
    match answer(query, &current.names) {
        Verdict::Forward(question) if !restriction::may_forward(&current.site.spec, instance) => {
            Verdict::Answer(question.refused())
        }
        verdict => verdict,
    }
}

/// Serves UDP until the socket fails.
pub(crate) async fn serve_udp(context: Context) -> io::Result<()> {
    let socket = context.make(|| socket::udp(address())).await?;
    let socket = Arc::new(UdpSocket::from_std(socket)?);
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let mut buffer = [0; QUESTION_BYTES_MAX];
    loop {
        let (count, peer) = socket.recv_from(&mut buffer).await?;
        let current = context.now();
        let Some((instance, _)) = current.local(peer.ip()) else {
            continue;
        };
        let question = match decide(&buffer[..count], &current, *instance) {
            Verdict::Answer(bytes) => {
                send(&socket, &bytes, peer).await;
                continue;
            }
            Verdict::Silent => continue,
            Verdict::Forward(question) => question,
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            send(&socket, &question.failed(), peer).await;
            continue;
        };
        let network = current.site.spec.id;
        let task_context = context.clone();
        let socket = Arc::clone(&socket);
        context.spawn(async move {
            let _permit = permit;
            let bytes = task_context
                .shared
                .upstream
                .ask_udp(network, &question)
                .await;
            send(&socket, &bytes, peer).await;
        });
    }
}

async fn send(socket: &UdpSocket, bytes: &[u8], peer: SocketAddr) {
    // The guest retries if the reply is lost.
    if let Err(error) = socket.send_to(bytes, peer).await {
        tracing::debug!(%peer, %error, "dns answer");
    }
}

/// Serves TCP until the socket fails.
pub(crate) async fn serve_tcp(context: Context) -> io::Result<()> {
    let listener = context.make(|| socket::tcp(address())).await?;
    let listener = TcpListener::from_std(listener)?;
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "dns: accept");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Some(instance) = context
            .now()
            .local(peer.ip())
            .map(|(instance, _)| *instance)
        else {
            continue;
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            continue;
        };
        let task_context = context.clone();
        context.spawn(async move {
            let _permit = permit;
            // Only the guest causes these errors, by closing its connection or leaving it idle.
            let _ = tokio::time::timeout(
                CONNECTION,
                serve_connection(&task_context, stream, instance),
            )
            .await;
        });
    }
}

/// Answers the length-prefixed queries of one TCP connection.
async fn serve_connection(
    context: &Context,
    mut stream: TcpStream,
    instance: InstanceId,
) -> io::Result<()> {
    for _ in 0..QUESTIONS_MAX {
        let length = usize::from(stream.read_u16().await?);
        if length > QUESTION_BYTES_MAX {
            return Ok(());
        }
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).await?;
        let current = context.now();
        let network = current.site.spec.id;
        let verdict = decide(&bytes, &current, instance);
        let bytes = match verdict {
            Verdict::Answer(bytes) => bytes,
            Verdict::Silent => return Ok(()),
            Verdict::Forward(question) => {
                let upstream = &context.shared.upstream;
                upstream.ask_tcp(network, &question).await
            }
        };
        stream.write_all(&upstream::framed(&bytes)).await?;
    }
    Ok(())
}
