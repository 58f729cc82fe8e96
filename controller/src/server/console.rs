//! Serves the web console, the JSON API and the EC2 endpoint, on ports and with connection limits of
//! their own. All call the API in process, through the same layers as calls from the network.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use http::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use nube_console::{Access, Services};
use nube_ec2::Keys;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::{Connected, TlsConnectInfo};
use tower::{Layer, Service, ServiceExt};

use super::listener::{self, Connection, Limits};
use super::observe::Observe;
use super::unread::DrainOnDrop;
use super::{RESETS_MAX, connect, ec2};
use crate::api;
use crate::context::SharedContext;
use crate::server::authorize::Authorize;

/// Lifetime of a connection without a login. It must load the login page over a slow link.
const PROOF: Duration = Duration::from_secs(30);
/// Time for the headers of an HTTP/1.1 request, including the wait since the previous one.
const HEADER: Duration = Duration::from_secs(15);
/// Browsers also send the cookies of other programs on the same host name.
const HEADER_BYTES_MAX: u16 = 32 << 10;
const STREAMS_PER_CONNECTION: u32 = 32;
/// Bounds the unread request bodies of a connection.
const WINDOW_BYTES: u32 = 128 << 10;
/// Connections without a login. Each of their streams can hold headers and a small form.
const UNPROVEN_MAX: usize = 128;
const PING: Duration = Duration::from_secs(20);
/// After this, a connection takes no new requests, and closes when its open ones have ended. This
/// removes idle HTTP/2 connections, which answer pings forever.
const AGE_MAX: Duration = Duration::from_secs(300);

/// Divides the file descriptors between the API and the console, in that order.
pub fn limits(has_console: bool) -> (Limits, Option<Limits>) {
    let api = Limits::default();
    if !has_console {
        return (api.fit_files(), None);
    }
    // The console gets a fifth of the total, which is a quarter on top of the API's connections.
    let connections = api.connections + api.connections / 4;
    let total = Limits { connections, ..api }.fit_files().connections;
    let console_connections = total / 5;
    let scaled = api.at_most(console_connections);
    let console = Limits {
        proof: PROOF,
        unproven: scaled.unproven.min(UNPROVEN_MAX),
        ..scaled
    };
    (api.at_most(total - console_connections), Some(console))
}

/// Serves the console until the returned handle is dropped. An address that cannot be bound is
/// skipped, because the cluster needs this controller more than its console. Returns `None` if none
/// is bound.
pub async fn start(
    context: &SharedContext,
    addresses: &[String],
    tls: &TlsAcceptor,
    limits: Limits,
) -> io::Result<Option<AbortOnDropHandle<()>>> {
    let mut sockets = Vec::new();
    for address in addresses {
        let bound = match address.parse() {
            Ok(numeric) => nube_telemetry::endpoint::listen(numeric).await,
            Err(_) => TcpListener::bind(address).await,
        };
        match bound {
            Ok(socket) => {
                tracing::info!("the console is served at https://{address}");
                sockets.push(socket);
            }
            Err(error) => tracing::error!("console_listen: cannot listen on {address}: {error}"),
        }
    }
    if sockets.is_empty() {
        return Ok(None);
    }
    let incoming = listener::serve(sockets, tls, limits)?;
    let context = Arc::clone(context);
    let routes = api::routes(&context).prepare();
    let services = move |peer: TlsConnectInfo<Connection>| {
        let source = peer.get_ref().remote().ip().to_string();
        let services = services(&context, &routes, peer);
        let keys = ec2::Connected {
            context: Arc::clone(&context),
            services: Arc::clone(&services.0),
            source,
        };
        (services, Arc::new(keys) as Arc<dyn Keys>)
    };
    Ok(Some(AbortOnDropHandle::new(tokio::spawn(serve(
        incoming, services,
    )))))
}

/// The API as one connection calls it. Its first authorized call proves the connection.
fn services(
    context: &SharedContext,
    routes: &Routes,
    peer: TlsConnectInfo<Connection>,
) -> Services {
    let stack = Observe.layer(
        Authorize {
            context: Arc::clone(context),
        }
        .layer(routes.clone()),
    );
    Services(Arc::new(move |mut request: Request<Body>| {
        request.extensions_mut().insert(peer.clone());
        // Routes are always ready.
        let answer = stack.clone().call(request);
        Box::pin(async move {
            let Ok(response) = answer.await;
            Ok(response.map(Body::new))
        })
    }))
}

/// Serves each connection in a task of its own. A request goes to the EC2 endpoint, the JSON API or
/// the console.
async fn serve(
    mut incoming: listener::Incoming,
    services: impl Fn(TlsConnectInfo<Connection>) -> (Services, Arc<dyn Keys>),
) {
    let router = nube_console::router(Access::Sessions);
    let http = Arc::new(http());
    while let Some(arrived) = incoming.next().await {
        let Ok(stream) = arrived else { continue };
        let peer = stream.connect_info();
        let address = nube_types::net::subscriber(peer.get_ref().remote().ip());
        let (services, keys) = services(peer);
        let router = router.clone();
        let http = Arc::clone(&http);
        let pages = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(services.clone());
            request.extensions_mut().insert(address);
            let router = router.clone();
            let keys = Arc::clone(&keys);
            let api = Arc::clone(&services.0);
            async move {
                let request = request.map(|body| nube_ec2::Body::new(DrainOnDrop::new(body)));
                if nube_ec2::is_for_endpoint(&request) {
                    Ok(nube_ec2::serve(&*keys, request).await)
                } else if connect::is_for_api(&request) {
                    Ok(connect::serve(api, request).await)
                } else {
                    router.oneshot(request).await
                }
            }
        });
        tokio::spawn(async move {
            let mut served = pin!(http.serve_connection_with_upgrades(TokioIo::new(stream), pages));
            let ended = match tokio::time::timeout(AGE_MAX, served.as_mut()).await {
                Ok(ended) => ended,
                Err(_) => {
                    served.as_mut().graceful_shutdown();
                    served.await
                }
            };
            if let Err(error) = ended {
                tracing::debug!("a console connection failed: {error}");
            }
        });
    }
}

/// HTTP/2 does not offer extended CONNECT, so browsers open WebSockets over HTTP/1.1.
fn http() -> Builder<TokioExecutor> {
    let mut http = Builder::new(TokioExecutor::new());
    http.http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER)
        .max_buf_size(HEADER_BYTES_MAX.into());
    http.http2()
        .timer(TokioTimer::new())
        .initial_connection_window_size(WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .max_header_list_size(HEADER_BYTES_MAX.into())
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .keep_alive_interval(PING)
        .keep_alive_timeout(PING);
    http
}

#[cfg(test)]
mod test;
