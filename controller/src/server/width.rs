//! Limits the number of values in a request before it is decoded. The limit on its size does not bound
//! the time and memory that decoding takes, because an empty element needs only two bytes.

use bytes::{Buf, Bytes, BytesMut};
use futures::StreamExt;
use http_body_util::{BodyStream, StreamBody};
use nube_present::json::POOL;
use nube_types::limits::{MESSAGE_BYTES_MAX, REQUEST_VALUES_MAX};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Kind, MessageDescriptor, MethodDescriptor};
use tonic::Status;
use tonic::body::Body;

use crate::wire::status;

/// Each gRPC message follows a byte of flags and four bytes with its length.
const HEADER_BYTES: usize = 5;

fn too_wide() -> Status {
    let rule = format!(
        "it has more than {REQUEST_VALUES_MAX} fields and list elements; send less in one call"
    );
    status::invalid("body", rule)
}

/// Refuses JSON with too many values. It does not check the syntax.
pub(super) fn check_json(text: &[u8]) -> Result<(), Status> {
    let mut values = 0;
    let mut is_in_string = false;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            b'"' => is_in_string = !is_in_string,
            b',' if !is_in_string => values += 1,
            _ => {}
        }
    }
    if values > REQUEST_VALUES_MAX {
        return Err(too_wide());
    }
    Ok(())
}

/// Returns whether a message has too many values. The result is `None` if it is malformed before
/// that, and so is refused by the decoder.
fn is_too_wide(descriptor: MessageDescriptor, message: &[u8]) -> Option<bool> {
    let mut values = 0;
    let mut unread = vec![(descriptor, message)];
    while let Some((descriptor, mut rest)) = unread.pop() {
        if rest.is_empty() {
            continue;
        }
        values += 1;
        if values > REQUEST_VALUES_MAX {
            return Some(true);
        }
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let kind = descriptor.get_field(number).map(|field| field.kind());
        if let (Some(Kind::Message(inner)), WireType::LengthDelimited) = (kind, wire_type) {
            let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            let (content, after) = rest.split_at_checked(length)?;
            unread.extend([(descriptor, after), (inner, content)]);
        } else {
            skip_field(wire_type, number, &mut rest, DecodeContext::default()).ok()?;
            unread.push((descriptor, rest));
        }
    }
    Some(false)
}

fn method(path: &str) -> Option<MethodDescriptor> {
    let (service, name) = path.strip_prefix('/')?.split_once('/')?;
    let service = POOL.get_service_by_name(service)?;
    service.methods().find(|method| method.name() == name)
}

/// Follows the messages of one request's body.
struct Messages {
    path: String,
    incomplete: BytesMut,
}

impl Messages {
    /// Takes the next bytes, and fails if they complete a message with too many values.
    fn check(&mut self, data: &[u8]) -> Result<(), Status> {
        self.incomplete.extend_from_slice(data);
        while let Some(mut length) = self.incomplete.get(1..HEADER_BYTES) {
            // The decoder refuses a longer message at its header.
            let length = (length.get_u32() as usize).min(MESSAGE_BYTES_MAX);
            if self.incomplete.len() < HEADER_BYTES + length {
                break;
            }
            let framed = self.incomplete.split_to(HEADER_BYTES + length);
            let input = (length > REQUEST_VALUES_MAX).then(|| method(&self.path));
            let input = input.flatten().map(|method| method.input());
            if input.and_then(|input| is_too_wide(input, &framed[HEADER_BYTES..])) == Some(true) {
                return Err(too_wide());
            }
        }
        Ok(())
    }
}

/// Makes a request's body fail before the last bytes of a message with too many values.
pub(super) fn limit<B>(request: http::Request<B>) -> http::Request<Body>
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    let mut messages = Messages {
        path: request.uri().path().to_owned(),
        incomplete: BytesMut::new(),
    };
    request.map(|body| {
        let frames = BodyStream::new(Body::new(body)).map(move |frame| {
            let frame = frame?;
            frame
                .data_ref()
                .map(|data| messages.check(data))
                .transpose()?;
            Ok::<_, Status>(frame)
        });
        Body::new(StreamBody::new(frames))
    })
}

#[cfg(test)]
mod test {
    use nube_proto::v1::CreateLoadBalancerRequest;
    use prost::Message;

    use super::*;

    fn check_listeners(count: usize) -> Result<(), Status> {
        let request = CreateLoadBalancerRequest {
            listeners: vec![Default::default(); count],
            ..Default::default()
        };
        let length = u32::try_from(request.encoded_len()).expect("it is short");
        let framed = [&[0], &length.to_be_bytes()[..], &request.encode_to_vec()].concat();
        let mut messages = Messages {
            path: "/nube.v1.LoadBalancerService/CreateLoadBalancer".to_owned(),
            incomplete: BytesMut::new(),
        };
        framed.chunks(999).try_for_each(|data| messages.check(data))
    }

    #[test]
    fn a_message_is_refused_from_the_first_value_beyond_the_limit() {
        check_listeners(REQUEST_VALUES_MAX).expect("within the limit");
        let refusal = check_listeners(REQUEST_VALUES_MAX + 1).expect_err("beyond it");
        assert!(refusal.message().contains("send less"));
    }

    #[test]
    fn commas_in_a_text_are_no_values() {
        let commas = ",".repeat(REQUEST_VALUES_MAX + 1);
        check_json(format!(r#"{{"text": "\"{commas}"}}"#).as_bytes()).expect("one value");
        let wide = check_json(format!(r#"["\\"{commas}]"#).as_bytes());
        assert!(wide.expect_err("too many").message().contains("send less"));
    }
}
