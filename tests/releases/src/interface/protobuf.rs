//! Facts from the protobuf descriptors: methods, fields and enum values.

use std::path::Path;

use anyhow::Result;
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MethodDescriptor};

use super::Facts;
use crate::fixture;

/// Compiles the files below `ROOT/nube`, as the build of the programs does.
pub fn compile(root: &Path) -> Result<DescriptorPool> {
    let mut files = fixture::files(&root.join("nube"))?;
    files.retain(|file| file.extension().is_some_and(|ending| ending == "proto"));
    let mut compiler = protox::Compiler::new([root])?;
    compiler.open_files(files.iter().map(|file| Path::new("nube").join(file)))?;
    Ok(compiler.descriptor_pool())
}

pub fn facts(root: &Path) -> Result<Facts> {
    let pool = compile(root)?;
    let mut facts = Facts::new();
    for service in pool.services() {
        for method in service.methods() {
            facts.extend(method_facts(&pool, &method));
        }
    }
    for message in pool.all_messages() {
        facts.insert(format!("proto {} message", message.full_name()));
        facts.extend(message.fields().map(|field| field_fact(&field)));
    }
    for list in pool.all_enums() {
        for value in list.values() {
            let name = value.name();
            let number = value.number();
            facts.insert(format!("proto {}.{name} = {number}", list.full_name()));
        }
    }
    facts.retain(|fact| fact.starts_with("proto nube."));
    Ok(facts)
}

fn method_facts(pool: &DescriptorPool, method: &MethodDescriptor) -> Vec<String> {
    let stream = |is_stream| if is_stream { "stream " } else { "" };
    let mut facts = vec![format!(
        "proto {}({}{}) returns ({}{})",
        method.full_name(),
        stream(method.is_client_streaming()),
        method.input().full_name(),
        stream(method.is_server_streaming()),
        method.output().full_name(),
    )];
    if let Some(option) = pool.get_extension_by_name("nube.v1.caller")
        && let Some(caller) = method.options().get_extension(&option).as_enum_number()
    {
        facts.push(format!("proto {} caller {caller}", method.full_name()));
    }
    facts
}

fn field_fact(field: &FieldDescriptor) -> String {
    let label = match field.containing_oneof() {
        _ if field.field_descriptor_proto().proto3_optional() => "optional ".to_owned(),
        Some(oneof) => format!("oneof {} ", oneof.name()),
        None if field.is_list() || field.is_map() => "repeated ".to_owned(),
        None => String::new(),
    };
    let kind = match field.kind() {
        Kind::Message(message) => message.full_name().to_owned(),
        Kind::Enum(list) => list.full_name().to_owned(),
        scalar => format!("{scalar:?}"),
    };
    let name = field.full_name();
    let number = field.number();
    format!("proto {name} = {number} {label}{kind}")
}

#[cfg(test)]
mod test {
    use std::fs;

    use super::*;

    const FILE: &str = r#"syntax = "proto3"; package nube.v1;
        import "google/protobuf/descriptor.proto";
        extend google.protobuf.MethodOptions { Caller caller = 50000; }
        enum Caller { NOBODY = 0; VIEWER = 1; ADMIN = 2; }
        message Item { string name = 7; repeated uint32 ports = 8; }
        service Items { rpc Get(Item) returns (Item) { option (caller) = VIEWER; } }"#;

    fn of(text: &str) -> Result<Facts> {
        let root = tempfile::tempdir()?;
        fs::create_dir(root.path().join("nube"))?;
        fs::write(root.path().join("nube/item.proto"), text)?;
        facts(root.path())
    }

    #[test]
    fn every_incompatible_change_removes_a_fact() -> Result<()> {
        let old = of(FILE)?;
        for (from, to) in [
            ("name = 7", "name = 9"),
            ("name", "title"),
            ("string", "bytes"),
            ("string", "optional string"),
            ("repeated ", ""),
            ("ADMIN = 2", "ADMIN = 3"),
            ("Get(", "Get(stream "),
            ("returns (", "returns (stream "),
            ("Get", "Show"),
            ("Items", "Things"),
            ("= VIEWER", "= ADMIN"),
        ] {
            assert!(!old.is_subset(&of(&FILE.replace(from, to))?), "{from}");
        }
        assert!(old.is_subset(&of(&FILE.replace("8;", "8; bool new = 9;"))?));
        Ok(())
    }
}
