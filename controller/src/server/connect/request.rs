//! Reads the one message of a Connect request, within the size limit of a gRPC message.

use std::io::Read;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use http::Request;
use http::header::AUTHORIZATION;
use http_body::Body as _;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use nube_ec2::Body;
use nube_types::limits::MESSAGE_BYTES_MAX;
use prost_reflect::MethodDescriptor;
use tonic::{Code, Status};
use tonic_types::ErrorDetails;

use super::format::{ENVELOPE_BYTES, FLAG_COMPRESSED, Format};
use crate::auth::Rule;
use crate::turns::Turns;
use crate::wire::status;

/// The limit for the methods that need no key, such as a login. Anyone can make them hold a body.
const PUBLIC_BYTES_MAX: usize = 64 << 10;
/// The largest body arrives in this time at 1 Mbit/s.
const BODY_WAIT: Duration = Duration::from_secs(40);

/// A larger body is parsed away from the threads that serve others.
const INLINE_BYTES_MAX: usize = 8 << 10;

/// Each key, known by its hash, has one such body parsed at a time.
static TURNS: LazyLock<Turns<Option<[u8; 32]>>> = LazyLock::new(Turns::default);

/// After such a body, its key waits this many times as long as the parsing took. One key then gets
/// at most a quarter of a core.
const PAUSE_PER_PARSE_TIME: u32 = 3;

fn too_large(limit: usize) -> Status {
    let text = format!("body: this method takes at most {limit} bytes; send less in one call");
    status::with_reason(
        Code::ResourceExhausted,
        "MESSAGE_TOO_LARGE",
        text,
        ErrorDetails::new(),
    )
}

/// Returns the request's message as binary protobuf.
pub async fn read(
    method: &MethodDescriptor,
    format: Format,
    request: Request<Body>,
) -> Result<Bytes, Status> {
    let limit = match Rule::for_path(request.uri().path()) {
        Some((_, Rule::Anyone)) => PUBLIC_BYTES_MAX,
        _ => MESSAGE_BYTES_MAX,
    };
    let header = if format.is_stream {
        "connect-content-encoding"
    } else {
        "content-encoding"
    };
    let is_gzip = match request.headers().get(header).map(|value| value.as_bytes()) {
        None | Some(b"identity") => false,
        Some(b"gzip") => true,
        Some(_) => {
            return Err(Status::unimplemented(format!(
                "{header}: send gzip or identity"
            )));
        }
    };
    let credentials = request.headers().get(AUTHORIZATION);
    let caller = credentials.map(|value| blake3::hash(value.as_bytes()).into());
    let body = collect(request.into_body(), limit).await?;
    let (is_compressed, message) = match format.is_stream {
        true => open_envelope(body)?,
        false => (is_gzip, body),
    };
    if !is_compressed && message.len() <= INLINE_BYTES_MAX {
        return format.to_protobuf(method.input(), message);
    }
    let input = method.input();
    let turn = TURNS.take(caller).await;
    let parsing = tokio::task::spawn_blocking(move || {
        let begun = Instant::now();
        let parsed = match is_compressed && !message.is_empty() {
            true => decompress(&message, limit),
            false => Ok(message),
        }
        .and_then(|message| format.to_protobuf(input, message));
        // The turn outlasts the work, also if the caller has gone.
        let pause = begun.elapsed() * PAUSE_PER_PARSE_TIME;
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            drop(turn);
        });
        parsed
    });
    let parsed = parsing.await;
    parsed.map_err(|error| status::fault("parsing a request", &error))?
}

async fn collect(body: Body, limit: usize) -> Result<Bytes, Status> {
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large(limit));
    }
    match tokio::time::timeout(BODY_WAIT, Limited::new(body, limit).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large(limit)),
        Ok(Err(error)) => Err(status::invalid("body", format!("it broke off: {error}"))),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "body: it did not arrive within {BODY_WAIT:?}"
        ))),
    }
}

/// Returns whether the only message of a body is compressed, and that message.
fn open_envelope(mut body: Bytes) -> Result<(bool, Bytes), Status> {
    if body.len() >= ENVELOPE_BYTES {
        let flags = body.get_u8();
        let length = body.get_u32();
        if flags <= FLAG_COMPRESSED && length as usize == body.len() {
            return Ok((flags == FLAG_COMPRESSED, body));
        }
    }
    let rule = "not one envelope; send a zero byte, the message's length in four bytes with the \
                highest first, and the message";
    Err(status::invalid("body", rule))
}

fn decompress(message: &[u8], limit: usize) -> Result<Bytes, Status> {
    let mut plain = Vec::new();
    let mut decoder = flate2::read::GzDecoder::new(message).take(limit as u64 + 1);
    match decoder.read_to_end(&mut plain) {
        Ok(length) if length > limit => Err(too_large(limit)),
        Ok(_) => Ok(plain.into()),
        Err(error) => Err(status::invalid("body", format!("not gzip: {error}"))),
    }
}
