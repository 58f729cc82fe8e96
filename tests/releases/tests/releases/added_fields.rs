//! The client sends no field to a controller of 0.2.0 that the controller would ignore.

use anyhow::Result;
use nube_client::added;
use nube_release_tests::fixture;
use nube_release_tests::interface::{Facts, protobuf};
use nube_release_tests::programs::workspace;
use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};

use crate::VERSION_1;

const MAY_BE_IGNORED: [&str; 9] = [
    // 0.2.0 also detaches a mounted volume.
    "force",
    // The response shows that they are missing.
    "labels",
    "root_disk_labels",
    "port_labels",
    "with_boot_state",
    "with_sleep_state",
    // 0.2.0 refuses the rest of this request.
    "dry_run_member_id",
    // 0.2.0 hands out neither an etag nor a public IPv6 address.
    "if_etag",
    "without_public_ipv6",
];

fn is_released(facts: &Facts, start: &str) -> bool {
    let start = format!("proto {start}");
    facts.iter().any(|fact| fact.starts_with(&start))
}

fn with(field: &FieldDescriptor, value: Value) -> DynamicMessage {
    let mut message = DynamicMessage::new(field.parent_message().clone());
    let value = match field.is_list() {
        true => Value::List(vec![value]),
        false => value,
    };
    message.set_field(field, value);
    message
}

/// A value other than the default. In a message, the enums get their last value.
fn sample(kind: Kind) -> Value {
    match kind {
        Kind::Bool => Value::Bool(true),
        Kind::Uint32 => Value::U32(1),
        Kind::Uint64 => Value::U64(1),
        Kind::String => Value::String("x".into()),
        Kind::Bytes => Value::Bytes("x".into()),
        Kind::Enum(it) => Value::EnumNumber(it.values().last().expect("a value").number()),
        Kind::Message(it) => {
            let mut message = DynamicMessage::new(it.clone());
            for field in it.fields().filter(|it| it.kind().as_enum().is_some()) {
                message.set_field(&field, sample(field.kind()));
            }
            Value::Message(message)
        }
        other => panic!("add a sample of {other:?}"),
    }
}

/// For each new field at any depth, its name and a message in which only that field is set.
fn requests(facts: &Facts, message: &MessageDescriptor) -> Vec<(String, DynamicMessage)> {
    let mut found = Vec::new();
    for field in message
        .fields()
        .filter(|it| !MAY_BE_IGNORED.contains(&it.name()))
    {
        if !is_released(facts, &format!("{} =", field.full_name())) {
            found.push((field.name().to_owned(), with(&field, sample(field.kind()))));
        } else if let Kind::Message(inner) = field.kind() {
            let nested = requests(facts, &inner).into_iter();
            found.extend(nested.map(|(name, it)| (name, with(&field, Value::Message(it)))));
        }
    }
    found
}

#[test]
fn the_client_knows_each_field_that_was_added_to_a_released_request() -> Result<()> {
    let facts = fixture::interface(VERSION_1)?;
    let pool = protobuf::compile(&workspace().join("proto"))?;
    let services = pool.services().filter(|it| it.package_name() == "nube.v1");
    let (mut known, mut unknown) = (0, Vec::new());
    for method in services.flat_map(|it| Vec::from_iter(it.methods())) {
        if !is_released(&facts, &format!("{}(nube.", method.full_name())) {
            continue;
        }
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        assert_eq!(added::field(&path, &[]), None, "{path}");
        for (name, request) in requests(&facts, &method.input()) {
            match added::field(&path, &request.encode_to_vec()) == Some((name.as_str(), 2)) {
                true => known += 1,
                false => unknown.push(format!("{path} {name}")),
            }
        }
    }
    assert!(
        unknown.is_empty(),
        "these need the option `since`: {unknown:#?}"
    );
    assert!(known > 30, "{known} fields");
    Ok(())
}
