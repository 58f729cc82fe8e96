//! Turns a metadata request into a response, without I/O or state. The caller has identified the
//! guest by its source address.
//!
//! These rules keep a guest program that fetches untrusted URLs from leaking secrets (SSRF):
//! reading needs a token, a token needs a `PUT` with a header, proxied requests are refused, and so
//! is a name in `Host` (DNS rebinding). An instance's owner can waive the token.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, Method, Request, Response, StatusCode, Version, header};
use nube_types::net::{METADATA, METADATA_V6, REGION};

use super::token::{TTL_SECONDS_MAX, Tokens};
use super::{About, tree};
use crate::guest::seed;

const TOKEN: &str = "x-aws-ec2-metadata-token";
const TOKEN_TTL: &str = "x-aws-ec2-metadata-token-ttl-seconds";
/// What proxies add.
const PROXIED: [&str; 5] = [
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-real-ip",
];
/// The versions that are listed. Every other date serves the same tree too: each client asks for
/// the one that it was written against.
const VERSIONS: [&str; 4] = ["2009-04-04", "2018-09-24", "2021-03-23", "latest"];
const PATH_BYTES_MAX: usize = 512;

type Answer = Result<Content, StatusCode>;

struct Content {
    kind: &'static str,
    body: Vec<u8>,
    ttl_seconds: Option<u32>,
}

fn text(body: impl Into<String>) -> Content {
    Content {
        kind: "text/plain; charset=utf-8",
        body: body.into().into_bytes(),
        ttl_seconds: None,
    }
}

pub fn answer(
    request: &Request<()>,
    about: &About<'_>,
    tokens: &Tokens,
    now_ms: u64,
) -> Response<Vec<u8>> {
    let mut response = match decide(request, about, tokens, now_ms) {
        Ok(found) => {
            let mut response = Response::new(found.body);
            let kind = header::HeaderValue::from_static(found.kind);
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
            if let Some(ttl) = found.ttl_seconds {
                response.headers_mut().insert(TOKEN_TTL, ttl.into());
            }
            response
        }
        Err(status) => {
            let reason = status.canonical_reason().unwrap_or("Refused");
            let mut response = Response::new(format!("{reason}\n").into_bytes());
            *response.status_mut() = status;
            response
        }
    };
    let no_store = header::HeaderValue::from_static("no-store");
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, no_store);
    response
}

fn decide(request: &Request<()>, about: &About<'_>, tokens: &Tokens, now_ms: u64) -> Answer {
    let headers = request.headers();
    if PROXIED.iter().any(|name| headers.contains_key(*name)) {
        return Err(StatusCode::FORBIDDEN);
    }
    check_host(request)?;
    if has_body(headers) {
        return Err(StatusCode::PAYLOAD_TOO_LARGE);
    }
    let path = request.uri().path();
    if path.len() > PATH_BYTES_MAX {
        return Err(StatusCode::URI_TOO_LONG);
    }
    // `//latest` and `/latest` are one: some clients join paths that way.
    let path = path.trim_start_matches('/');
    if path == "latest/api/token" {
        return match *request.method() {
            Method::PUT => issue(headers, about, tokens, now_ms),
            _ => Err(StatusCode::METHOD_NOT_ALLOWED),
        };
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(StatusCode::METHOD_NOT_ALLOWED);
    }
    // cloud-init's NoCloud cannot send tokens, so it is served only to images that need it.
    if let Some(name) = path.strip_prefix("nocloud/") {
        return match about.guest.without_token {
            true => nocloud(about, name),
            false => Err(StatusCode::NOT_FOUND),
        };
    }
    let guest = about.guest;
    let port = about.network.ports.get(&guest.instance);
    match single(headers, TOKEN)? {
        Some(token) if tokens.is_valid(token, guest.instance, guest.epoch, now_ms) => {
            read(about, path)
        }
        // Without the run's age, the private host key is withheld.
        None if port.is_some_and(|port| port.metadata_without_token) => read(
            &About {
                run_age_ms: None,
                ..*about
            },
            path,
        ),
        _ => Err(StatusCode::UNAUTHORIZED),
    }
}

/// Requires exactly one `Host` header, with this service's address.
fn check_host(request: &Request<()>) -> Result<(), StatusCode> {
    // A target with a host in it is meant for a proxy.
    if request.uri().authority().is_some() {
        return Err(StatusCode::BAD_REQUEST);
    }
    let Some(host) = single(request.headers(), header::HOST.as_str())? else {
        // HTTP/1.0 does not require the header.
        let is_old_version = matches!(request.version(), Version::HTTP_10 | Version::HTTP_09);
        return if is_old_version {
            Ok(())
        } else {
            Err(StatusCode::BAD_REQUEST)
        };
    };
    let host = std::str::from_utf8(host).map_err(|_| StatusCode::BAD_REQUEST)?;
    let bare = host.strip_suffix(":80").unwrap_or(host);
    let inner = bare.strip_prefix('[').and_then(|b| b.strip_suffix(']'));
    let address: Option<IpAddr> = match inner {
        Some(inner) => inner.parse().ok().map(IpAddr::V6),
        None => bare.parse().ok().map(IpAddr::V4),
    };
    let service_addresses = [IpAddr::V4(METADATA), IpAddr::V6(METADATA_V6)];
    if address.is_some_and(|address| service_addresses.contains(&address)) {
        return Ok(());
    }
    Err(StatusCode::FORBIDDEN)
}

/// Returns a header's value, and refuses a request that repeats the header.
fn single<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a [u8]>, StatusCode> {
    let mut values = headers.get_all(name).iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(StatusCode::BAD_REQUEST);
    }
    Ok(first.map(header::HeaderValue::as_bytes))
}

fn has_body(headers: &HeaderMap) -> bool {
    let length = headers.get(header::CONTENT_LENGTH);
    headers.contains_key(header::TRANSFER_ENCODING)
        || length.is_some_and(|length| length.as_bytes() != b"0")
}

fn issue(headers: &HeaderMap, about: &About<'_>, tokens: &Tokens, now_ms: u64) -> Answer {
    let ttl = single(headers, TOKEN_TTL)?
        .filter(|text| text.iter().all(u8::is_ascii_digit))
        .and_then(|text| std::str::from_utf8(text).ok()?.parse::<u32>().ok())
        .filter(|ttl| (1..=TTL_SECONDS_MAX).contains(ttl))
        .ok_or(StatusCode::BAD_REQUEST)?;
    let guest = about.guest;
    let mut response = text(tokens.issue(guest.instance, guest.epoch, now_ms, ttl));
    response.ttl_seconds = Some(ttl);
    Ok(response)
}

fn is_version(text: &str) -> bool {
    let is_date = text.len() == 10 && text.parse::<jiff::civil::Date>().is_ok();
    is_date || ["1.0", "latest"].contains(&text)
}

/// Returns the content at a path of EC2's tree, which begins with a version.
fn read(about: &About<'_>, path: &str) -> Answer {
    if path.is_empty() {
        return Ok(text(VERSIONS.join("\n")));
    }
    let (version, rest) = path.split_once('/').unwrap_or((path, ""));
    if !is_version(version) {
        return Err(StatusCode::NOT_FOUND);
    }
    let user_data = &about.guest.user_data;
    let rest = match rest {
        // Directories may be named without the trailing slash.
        "meta-data" => "meta-data/",
        "dynamic" => "dynamic/",
        rest => rest,
    };
    if let Some(path) = rest.strip_prefix("meta-data/") {
        let value = tree::get(about, path);
        return value.map(text).ok_or(StatusCode::NOT_FOUND);
    }
    match rest {
        "" if user_data.is_empty() => Ok(text("dynamic\nmeta-data")),
        "" => Ok(text("dynamic\nmeta-data\nuser-data")),
        "user-data" if !user_data.is_empty() => Ok(Content {
            kind: "application/octet-stream",
            body: user_data.clone(),
            ttl_seconds: None,
        }),
        "dynamic/" => Ok(text("instance-identity/")),
        "dynamic/instance-identity" | "dynamic/instance-identity/" => Ok(text("document")),
        "dynamic/instance-identity/document" => Ok(identity(about)),
        _ => Err(StatusCode::NOT_FOUND),
    }
}

/// A subset of EC2's instance identity document, unsigned.
fn identity(about: &About<'_>) -> Content {
    let guest = about.guest;
    let mut document = serde_json::json!({
        "version": "2017-09-30",
        "instanceId": guest.instance.to_string(),
        "imageId": tree::image_id(about),
        "privateIp": guest.port.address.to_string(),
        "architecture": std::env::consts::ARCH,
        // Afterburn refuses a document without one.
        "region": REGION,
    });
    if let Some(project) = about.network.project {
        document["accountId"] = project.account().into();
    }
    if let Some(zone) = about.zone {
        document["availabilityZone"] = zone.into();
    }
    Content {
        kind: "application/json",
        ..text(format!("{document:#}\n"))
    }
}

/// cloud-init's NoCloud over HTTP. The vendor data includes the host key while [`tree::host_key`]
/// serves it.
fn nocloud(about: &About<'_>, name: &str) -> Answer {
    let guest = about.guest;
    match name {
        "meta-data" => Ok(text(seed::cloud_meta_data(guest))),
        "network-config" => Ok(text(seed::cloud_network(&guest.port))),
        "vendor-data" => {
            let key = tree::host_key(about);
            Ok(text(seed::cloud_vendor_data(guest, key.as_deref())))
        }
        "user-data" => Ok(Content {
            kind: "application/octet-stream",
            body: guest.user_data.clone(),
            ttl_seconds: None,
        }),
        _ => Err(StatusCode::NOT_FOUND),
    }
}

pub fn addresses() -> [SocketAddr; 2] {
    [
        SocketAddr::new(METADATA.into(), 80),
        SocketAddr::new(METADATA_V6.into(), 80),
    ]
}

#[cfg(test)]
mod test;
