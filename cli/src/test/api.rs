//! Generates the API reference from the comments in the `.proto` files.

use prost_reflect::{DescriptorPool, FieldDescriptor, FileDescriptor, Kind, MethodDescriptor};

const HEAD: &str = "# gRPC API reference

Generated from `proto/nube/v1`. [The API design](../design/api.md) covers authentication, \
request ids and errors.
";

pub fn page() -> String {
    let mut page = HEAD.to_owned();
    let pool = DescriptorPool::decode(nube_proto::DESCRIPTORS).expect("descriptors");
    let mut files: Vec<_> = pool
        .files()
        .filter(|file| file.package_name() == "nube.v1")
        .collect();
    files.sort_by(|a, b| a.name().cmp(b.name()));
    for file in &files {
        page += &format!("\n## {}\n", file.name());
        for service in file.services() {
            let rows = service.methods().map(|method| method_row(file, &method));
            let head = "Method | Request | Response | Caller | Description";
            page += &section(service.name(), &comment(file, service.path()), head, rows);
        }
        for message in file.messages() {
            let rows = message.fields().map(|field| {
                let text = comment(file, field.path());
                format!("`{}` | {} | {text}", field.name(), type_of(&field))
            });
            let text = comment(file, message.path());
            page += &section(message.name(), &text, "Field | Type | Description", rows);
        }
        for list in file.enums() {
            let rows = list
                .values()
                .map(|value| format!("`{}` | {}", value.name(), comment(file, value.path())));
            page += &section(
                list.name(),
                &comment(file, list.path()),
                "Value | Description",
                rows,
            );
        }
    }
    page
}

fn section(name: &str, text: &str, head: &str, rows: impl Iterator<Item = String>) -> String {
    let mut section = format!("\n### {name}\n");
    if !text.is_empty() {
        section += &format!("\n{text}\n");
    }
    let rows: String = rows.map(|row| format!("| {row} |\n")).collect();
    if !rows.is_empty() {
        let rule = "|---".repeat(head.split('|').count());
        section += &format!("\n| {head} |\n{rule}|\n{rows}");
    }
    section
}

fn method_row(file: &FileDescriptor, method: &MethodDescriptor) -> String {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let caller = nube_proto::CALLERS.iter().find(|(known, _)| *known == path);
    let caller = caller.expect("every method names its caller").1;
    let stream = |is_stream| if is_stream { "stream of " } else { "" };
    format!(
        "`{}` | {}{} | {}{} | [`{}`](#caller) | {}",
        method.name(),
        stream(method.is_client_streaming()),
        link(method.input().name()),
        stream(method.is_server_streaming()),
        link(method.output().name()),
        caller.as_str_name().trim_start_matches("CALLER_"),
        comment(file, method.path()),
    )
}

fn type_of(field: &FieldDescriptor) -> String {
    let name = match field.kind() {
        Kind::Message(entry) if field.is_map() => {
            let key = entry.map_entry_key_field();
            let value = entry.map_entry_value_field();
            return format!("map of {} to {}", type_of(&key), type_of(&value));
        }
        Kind::Message(message) => link(message.name()),
        Kind::Enum(list) => link(list.name()),
        scalar => format!("{scalar:?}"),
    };
    match field.containing_oneof().filter(|one| !one.is_synthetic()) {
        Some(one) => format!("{name}, one of `{}`", one.name()),
        None if field.is_list() => format!("repeated {name}"),
        None => name,
    }
}

fn link(name: &str) -> String {
    format!("[{name}](#{})", name.to_lowercase())
}

/// The comment above a definition, on one line.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let source = file.file_descriptor_proto().source_code_info.iter();
    let found = source
        .flat_map(|source| &source.location)
        .find(|location| location.path == path);
    let words = found
        .map_or("", |location| location.leading_comments())
        .split_whitespace();
    words.collect::<Vec<_>>().join(" ").replace('|', "\\|")
}
