//! Prints messages as proto3 JSON with the field names of the proto files, and as YAML
//! with the same content. Default values are printed too, so that a script that reads
//! `.reason` gets an empty text and not a missing field.

use std::sync::LazyLock;

use nube_proto::SCHEMA;
use prost::{Message, Name};
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde::Serialize;
use serde::ser::Error as _;
use serde_json::{Error, Result};

/// The descriptors of the API.
pub static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(SCHEMA).expect("the API is compiled in, and tests read it")
});

pub fn json<M: Message + Name>(message: &M) -> Result<String> {
    json_text(&Reflected(dynamic(message)?))
}

/// One message as JSON on a single line, for streams.
pub fn json_line<M: Message + Name>(message: &M) -> Result<String> {
    let text = serde_json::to_string(&Reflected(dynamic(message)?))?;
    Ok(escape_c1(&text))
}

pub fn yaml<M: Message + Name>(message: &M) -> Result<String> {
    yaml_text(&Reflected(dynamic(message)?))
}

/// One message as a JSON value that can be put into a larger answer.
pub fn value<M: Message + Name>(message: &M) -> Result<serde_json::Value> {
    serde_json::to_value(Reflected(dynamic(message)?))
}

pub fn json_text(value: &impl Serialize) -> Result<String> {
    let text = serde_json::to_string_pretty(value)?;
    Ok(escape_c1(&text))
}

pub fn yaml_text(value: &impl Serialize) -> Result<String> {
    let text = serde_yaml_ng::to_string(value).map_err(Error::custom)?;
    Ok(escape_c1(&text))
}

struct Reflected(DynamicMessage);

impl Serialize for Reflected {
    fn serialize<S: serde::Serializer>(
        &self,
        serializer: S,
    ) -> std::result::Result<S::Ok, S::Error> {
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .skip_default_fields(false);
        self.0.serialize_with_options(serializer, &options)
    }
}

fn dynamic<M: Message + Name>(message: &M) -> Result<DynamicMessage> {
    let name = M::full_name();
    let descriptor = POOL.get_message_by_name(&name);
    let descriptor =
        descriptor.ok_or_else(|| Error::custom(format!("`{name}` is not in the API")))?;
    let bytes = message.encode_to_vec();
    DynamicMessage::decode(descriptor, bytes.as_slice()).map_err(Error::custom)
}

/// Escapes DEL and the C1 control characters. serde_json prints them as they are, and
/// some terminals obey them. In JSON they can only occur inside strings, so this escape
/// is always valid.
fn escape_c1(text: &str) -> String {
    if !text.contains(is_c1) {
        return text.to_owned();
    }
    let escape = |c: char| match is_c1(c) {
        true => format!("\\u{:04x}", u32::from(c)),
        false => c.to_string(),
    };
    text.chars().map(escape).collect()
}

fn is_c1(c: char) -> bool {
    ('\u{7f}'..='\u{9f}').contains(&c)
}
