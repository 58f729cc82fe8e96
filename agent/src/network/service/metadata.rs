//! HTTP server of the metadata service, which offers EC2's IMDSv2 and cloud-init's NoCloud.
//! `answer` builds the responses, using `token` and `tree`.

pub mod answer;
pub mod token;
pub mod tree;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use nube_types::Shares;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

pub use self::answer::addresses;
use super::{Context, Current, socket};
use crate::guest::GuestSpec;
use crate::host::clock::boot_time_ms;
use crate::network::spec::NetworkSpec;

/// Per address; a connection carries one request.
const CONNECTIONS_MAX: usize = 128;
const CONNECTIONS_PER_GUEST_MAX: usize = 8;
/// Time limit of a whole connection.
const CONNECTION: Duration = Duration::from_secs(10);
const HEADERS_MAX: usize = 32;
/// The least that hyper takes.
const HEADER_BYTES_MAX: usize = 8_192;

/// The data that one guest may read.
#[derive(Debug, Clone, Copy)]
pub struct About<'a> {
    pub guest: &'a GuestSpec,
    pub network: &'a NetworkSpec,
    pub zone: Option<&'a str>,
    /// Time since the run started; `None` if unknown.
    pub run_age_ms: Option<u64>,
}

/// Serves one address until its socket fails.
pub(crate) async fn serve(context: Context, address: SocketAddr) -> io::Result<()> {
    let listener = context.make(move || socket::tcp_one_hop(address)).await?;
    let listener = TcpListener::from_std(listener)?;
    let places = Shares::new(CONNECTIONS_MAX, CONNECTIONS_PER_GUEST_MAX);
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            // Usually out of file descriptors. Waiting clients are served later.
            Err(error) => {
                tracing::warn!(%error, "metadata: accept");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let current = context.now();
        let Some((instance, _)) = current.local(peer.ip()) else {
            continue;
        };
        let Some(place) = places.take(*instance) else {
            continue;
        };
        let task_context = context.clone();
        context.spawn(async move {
            let _place = place;
            let answering = |request: Request<()>| respond(&task_context, peer, &request);
            let _ = tokio::time::timeout(CONNECTION, converse(stream, answering)).await;
        });
    }
}

/// Uses the state at the time when the request is complete.
fn respond(context: &Context, peer: SocketAddr, request: &Request<()>) -> Response<Vec<u8>> {
    let current: Arc<Current> = context.now();
    let now_ms = boot_time_ms();
    let Some((_, local)) = current.local(peer.ip()) else {
        let mut gone = Response::new(Vec::new());
        *gone.status_mut() = http::StatusCode::FORBIDDEN;
        return gone;
    };
    crate::network::guests::Asked::note(&local.asked.metadata_ms);
    let about = About {
        guest: &local.guest,
        network: &current.site.spec,
        zone: context.shared.zone.as_deref(),
        run_age_ms: local.started_ms.map(|began| now_ms.saturating_sub(began)),
    };
    answer::answer(request, &about, &context.shared.tokens, now_ms)
}

/// One connection, one request.
pub(crate) async fn converse<S>(
    stream: S,
    answering: impl Fn(Request<()>) -> Response<Vec<u8>>,
) -> Result<(), hyper::Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let service = service_fn(|request: Request<Incoming>| {
        let response = answering(request.map(|_| ()));
        let response = response.map(|body| Full::new(Bytes::from(body)));
        async move { Ok::<_, Infallible>(response) }
    });
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(CONNECTION)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .keep_alive(false)
        // Small clients close their half after the request.
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service)
        .await
}
