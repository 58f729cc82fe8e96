//! Writes the responses of the Connect protocol: messages, streams and errors.

use std::convert::Infallible;
use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Response, StatusCode};
use nube_ec2::Body;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status, Streaming};

use super::METADATA_PREFIX;
use super::format::{FLAG_END, Format, envelope};
use crate::wire::status;

const JSON: &str = "application/json";

/// The protocol's name and HTTP status for each of gRPC's error codes.
pub const CODES: [(Code, &str, u16); 16] = [
    (Code::Cancelled, "canceled", 499),
    (Code::Unknown, "unknown", 500),
    (Code::InvalidArgument, "invalid_argument", 400),
    (Code::DeadlineExceeded, "deadline_exceeded", 504),
    (Code::NotFound, "not_found", 404),
    (Code::AlreadyExists, "already_exists", 409),
    (Code::PermissionDenied, "permission_denied", 403),
    (Code::ResourceExhausted, "resource_exhausted", 429),
    (Code::FailedPrecondition, "failed_precondition", 400),
    (Code::Aborted, "aborted", 409),
    (Code::OutOfRange, "out_of_range", 400),
    (Code::Unimplemented, "unimplemented", 501),
    (Code::Internal, "internal", 500),
    (Code::Unavailable, "unavailable", 503),
    (Code::DataLoss, "data_loss", 500),
    (Code::Unauthenticated, "unauthenticated", 401),
];

/// The descriptors of the details of errors, such as `google.rpc.ErrorInfo`.
static DETAILS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let mut pool = DescriptorPool::global();
    let added = pool.decode_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET);
    added.expect("the descriptors are compiled in, and a test reads them");
    pool
});

pub fn too_late() -> Status {
    Status::deadline_exceeded("the time in connect-timeout-ms is over")
}

fn name_and_http_status(code: Code) -> (&'static str, StatusCode) {
    let row = CODES.into_iter().find(|(known, ..)| *known == code);
    let (_, name, number) = row.unwrap_or((code, "unknown", 500));
    (
        name,
        StatusCode::from_u16(number).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
    )
}

/// Converts one detail of an error. `value` has it in binary for programs, and `debug` as JSON.
fn detail(any: &prost_types::Any) -> Value {
    let name = any.type_url.rsplit('/').next().unwrap_or_default();
    let readable = DETAILS.get_message_by_name(name).and_then(|descriptor| {
        let message = DynamicMessage::decode(descriptor, any.value.as_slice()).ok()?;
        let options = SerializeOptions::new().use_proto_field_name(true);
        message
            .serialize_with_options(serde_json::value::Serializer, &options)
            .ok()
    });
    json!({ "type": name, "value": BASE64_STANDARD_NO_PAD.encode(&any.value), "debug": readable })
}

fn error(status: &Status) -> Value {
    // An error of a library may have no details.
    let details = tonic_types::pb::Status::decode(status.details())
        .unwrap_or_default()
        .details;
    let (code, _) = name_and_http_status(status.code());
    json!({ "code": code, "message": status.message(), "details": Vec::from_iter(details.iter().map(detail)) })
}

fn respond(content_type: &'static str, metadata: &MetadataMap, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    for (name, value) in metadata.as_ref() {
        if name.as_str().starts_with(METADATA_PREFIX) {
            headers.append(name, value.clone());
        }
    }
    for (name, value) in [
        (CONTENT_TYPE, content_type),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

pub fn document(json: Bytes) -> Response<Body> {
    respond(JSON, &MetadataMap::new(), json.into())
}

/// Returns an error as JSON, with this HTTP status.
pub fn refusal(http_status: StatusCode, status: &Status) -> Response<Body> {
    let mut response = respond(
        JSON,
        status.metadata(),
        format!("{}\n", error(status)).into(),
    );
    *response.status_mut() = http_status;
    response
}

/// Returns the error of a call that has sent no message.
pub fn failure(format: Format, status: &Status) -> Response<Body> {
    if format.is_stream {
        return respond(
            format.content_type(),
            status.metadata(),
            end_of_stream(Some(status)).into(),
        );
    }
    let (_, http_status) = name_and_http_status(status.code());
    refusal(http_status, status)
}

/// Returns the response of a method that answers with one message.
pub async fn unary(
    format: Format,
    output: MessageDescriptor,
    answer: tonic::Response<Streaming<Bytes>>,
) -> Response<Body> {
    let (metadata, mut messages, _) = answer.into_parts();
    let only_message = async {
        let message = messages.message().await?;
        // The status follows the message.
        messages.trailers().await?;
        let message =
            message.ok_or_else(|| status::fault("calling a method", &"it sent no message"))?;
        format.for_client(output, message)
    };
    match only_message.await {
        Ok(message) => respond(format.content_type(), &metadata, message.into()),
        Err(status) => failure(format, &status),
    }
}

/// Returns a stream's last envelope. It carries any error, because the HTTP status is always 200.
fn end_of_stream(failure: Option<&Status>) -> Bytes {
    let end = failure.map_or(json!({}), |status| json!({ "error": error(status) }));
    envelope(FLAG_END, format!("{end}\n").as_bytes())
}

/// Returns a response that passes on the handler's messages until they end or the deadline is over.
pub fn stream(
    format: Format,
    output: MessageDescriptor,
    answer: tonic::Response<Streaming<Bytes>>,
    deadline: Instant,
) -> Response<Body> {
    let (metadata, mut messages, _) = answer.into_parts();
    let envelopes = async_stream::stream! {
        let failure = loop {
            let next = tokio::time::timeout_at(deadline, messages.message()).await;
            let next = next.unwrap_or_else(|_| Err(too_late())).transpose();
            match next.map(|message| format.for_client(output.clone(), message?)) {
                Some(Ok(message)) => yield Ok::<_, Infallible>(envelope(0, &message)),
                Some(Err(status)) => break Some(status),
                None => break None,
            }
        };
        yield Ok(end_of_stream(failure.as_ref()));
    };
    respond(
        format.content_type(),
        &metadata,
        Body::from_stream(envelopes),
    )
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_error_has_the_reason_and_the_field_of_grpc() {
        let error = error(&status::invalid("name", "required"));
        assert_eq!(error["code"], "invalid_argument");
        assert_eq!(error["details"][0]["type"], "google.rpc.ErrorInfo");
        assert_eq!(error["details"][0]["debug"]["reason"], "INVALID_FIELD");
        assert_eq!(
            error["details"][1]["debug"]["field_violations"][0]["field"],
            "name"
        );
    }
}
