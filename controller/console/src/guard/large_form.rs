//! Limits how many large forms are in memory. Anyone can send one, and the login page returns it
//! escaped, at up to five times its size.

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use nube_types::{Queue, Turn};

use crate::view::plain;

/// Logins and most forms are smaller, so a flood of large ones does not delay them.
const SMALL_BYTES_MAX: u64 = 4 << 10;
const TURN_WAIT: Duration = Duration::from_secs(15);
const TURNS_MAX: usize = 24;
/// Further turns, which only a client address without any may take.
const SPARE_TURNS: usize = 8;
/// Turns are shared out by the client address, which the listener adds. `cloudctl web` has none.
static TURNS: LazyLock<Queue<Option<IpAddr>>> =
    LazyLock::new(|| Queue::new(TURNS_MAX, SPARE_TURNS));

/// Keeps the turn until the connection has written the page or is closed.
struct Unsent {
    page: Bytes,
    _turn: Turn<Option<IpAddr>>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.page
    }
}

/// Makes a POST that is large, or of unknown length, wait for a turn. Other requests pass at once.
pub async fn limit(request: Request, next: Next) -> Response {
    let length = request.body().size_hint().upper();
    let is_small = length.is_some_and(|bytes| bytes <= SMALL_BYTES_MAX);
    if request.method() != Method::POST || is_small {
        return next.run(request).await;
    }
    let address = request.extensions().get().copied();
    let Ok(turn) = tokio::time::timeout(TURN_WAIT, TURNS.take(address)).await else {
        let text = "Too many large forms are arriving, so nothing was changed. Reload this page to send yours again.";
        return plain(StatusCode::SERVICE_UNAVAILABLE, "The console is busy", text);
    };
    let (parts, body) = next.run(request).await.into_parts();
    let Ok(page) = to_bytes(body, usize::MAX).await else {
        return StatusCode::INTERNAL_SERVER_ERROR.into_response();
    };
    let unsent = Bytes::from_owner(Unsent { page, _turn: turn });
    Response::from_parts(parts, Body::from(unsent))
}
