//! Refuses requests from other origins, and adds the security headers to every response.

mod large_form;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

use crate::Access;
use crate::view::plain;

/// Builds a content security policy with extra sources for styles and for images.
macro_rules! policy {
    ($styles:literal, $images:literal) => {
        concat!(
            "default-src 'none'; script-src 'self'; style-src 'self'",
            $styles,
            "; img-src 'self'",
            $images,
            "; connect-src 'self'; form-action 'self'; base-uri 'none'; ",
            "frame-ancestors 'none'"
        )
    };
}

const POLICY: &str = policy!("", "");
/// noVNC decodes JPEG and sets the cursor through data URLs.
pub const SCREEN_POLICY: &str = policy!("", " data:");
/// xterm.js creates style elements.
pub const TERMINAL_POLICY: &str = policy!(" 'unsafe-inline'", "");

const HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", POLICY),
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, browsers send `Origin: null`.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-frame-options", "DENY"),
];

pub async fn check(State(access): State<Arc<Access>>, request: Request, next: Next) -> Response {
    let mut response = match refusal(&access, &request) {
        Some(text) => plain(StatusCode::FORBIDDEN, "Request refused", text),
        None => large_form::limit(request, next).await,
    };
    for (name, value) in HEADERS {
        let entry = response.headers_mut().entry(name);
        entry.or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Returns why the request is refused: its host name is not the console's, or it comes from
/// another origin and may change something. A WebSocket upgrade counts as a change.
fn refusal(access: &Access, request: &Request) -> Option<&'static str> {
    let header_text = |name| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    let host = request
        .uri()
        .authority()
        .map(|authority| authority.as_str());
    let Some(own_origin) = host
        .or(header_text(header::HOST))
        .and_then(|host| access.origin(host))
    else {
        return Some(
            "The console is not served under this host name. Open the URL that `cloudctl web` printed.",
        );
    };
    let only_reads = matches!(*request.method(), Method::GET | Method::HEAD)
        && !request.headers().contains_key(header::UPGRADE);
    let is_same_origin =
        header_text(header::ORIGIN).is_some_and(|origin| origin.eq_ignore_ascii_case(&own_origin));
    (!only_reads && !is_same_origin)
        .then_some("This request came from another site, so nothing was changed. Open the console and try there.")
}
