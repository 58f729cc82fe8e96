//! Generates Rust code from the proto files with protox, so the build does not need protoc. The
//! descriptor set is kept for gRPC reflection and proto3 JSON.

use std::collections::BTreeMap;
use std::path::PathBuf;

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_types::{FileDescriptorProto, FileDescriptorSet};
use protox::Compiler;
use protox::prost::Message;
use protox::prost_reflect::{ExtensionDescriptor, FieldDescriptor, MessageDescriptor};

/// The API's packages. New files in these directories are picked up automatically.
const PACKAGES: [&str; 3] = ["nube/v1", "nube/agent/v1", "nube/peer/v1"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=nube");
    let mut compiler = Compiler::new(["."])?;
    compiler.include_source_info(true).include_imports(true);
    let descriptors = compiler.open_files(files()?)?.file_descriptor_set();
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("mutations.rs"), mutations(&compiler)?)?;
    std::fs::write(out.join("added.rs"), added(&compiler)?)?;
    std::fs::write(out.join("rpc.rs"), rpcs(&compiler))?;
    std::fs::write(out.join("messages.rs"), messages(&descriptors))?;
    std::fs::write(out.join("callers.rs"), callers(&compiler)?)?;
    std::fs::write(out.join("watched.rs"), watched(&compiler)?)?;
    let descriptors_bin = compiler.encode_file_descriptor_set();
    std::fs::write(out.join("descriptors.bin"), descriptors_bin)?;
    let mut schema = descriptors.clone();
    for file in &mut schema.file {
        file.source_code_info = None;
    }
    std::fs::write(out.join("schema.bin"), schema.encode_to_vec())?;
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    // An image is large, and most messages to hosts are small.
    config.boxed(".nube.agent.v1.FilesTarget.image");
    config.boxed(".nube.agent.v1.InstanceSpec.media");
    config.boxed(".nube.agent.v1.InstanceSpec.saved_memory");
    config.boxed(".nube.agent.v1.StreamUp.message.backup");
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .compile_fds_with_config(descriptors, config)?;
    for package in PACKAGES {
        let file = out.join(package.replace('/', ".") + ".rs");
        std::fs::write(&file, share_unary(&std::fs::read_to_string(&file)?))?;
    }
    Ok(())
}

/// Routes unary methods through `src/unary.rs`. Each method creates a codec, and then uses it. If
/// tonic's output changes, that module becomes dead code, which clippy reports.
fn share_unary(code: &str) -> String {
    const CODEC: &str = "tonic_prost::ProstCodec::default()";
    let uses = [
        ("self.inner.unary(", "crate::unary::call(&mut self.inner, "),
        (
            "grpc.unary(method,",
            "grpc.unary(crate::unary::method(method),",
        ),
    ];
    let mut parts = code.split(CODEC);
    let mut shared = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        shared += &match uses.iter().find(|(typed, _)| part.contains(typed)) {
            Some((typed, raw)) => format!("crate::unary::Raw{}", part.replace(typed, raw)),
            None => format!("{CODEC}{part}"),
        };
    }
    shared
}

fn files() -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for package in PACKAGES {
        for entry in std::fs::read_dir(package)? {
            files.push(entry?.path());
        }
    }
    // Directory order differs between machines.
    files.sort();
    Ok(files)
}

/// Returns the path of the module that has the types of a file.
fn module(file: &FileDescriptorProto) -> String {
    let package = file.package().trim_start_matches("nube.");
    package.replace('.', "::")
}

/// Generates the table of each method's required caller, sorted by path.
fn callers(compiler: &Compiler) -> Result<String, String> {
    let pool = compiler.descriptor_pool();
    let option = pool.get_extension_by_name("nube.v1.caller");
    let option = option.ok_or("caller.proto has no option `caller`")?;
    let callers = pool.get_enum_by_name("nube.v1.Caller");
    let callers = callers.ok_or("caller.proto has no enum `Caller`")?;
    let mut rows = BTreeMap::new();
    for method in pool
        .services()
        .flat_map(|s| s.methods().collect::<Vec<_>>())
    {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let caller = method.options().get_extension(&option).as_enum_number();
        let caller = caller.filter(|number| *number > 0);
        let caller = caller.and_then(|number| callers.get_value(number));
        let caller = caller.ok_or_else(|| {
            format!("{path} does not say who may call it: give it an `option (caller)`")
        })?;
        rows.insert(path, variant(caller.name()));
    }
    let rows = rows.iter();
    let rows: String = rows
        .map(|(path, caller)| format!("(\"{path}\", v1::Caller::{caller}),\n"))
        .collect();
    Ok(format!(
        "/// Who may call each method, in order of their paths.
        pub const CALLERS: &[(&str, v1::Caller)] = &[{rows}];"
    ))
}

/// Generates the list of the kinds of objects that can be watched.
fn watched(compiler: &Compiler) -> Result<String, String> {
    let pool = compiler.descriptor_pool();
    let change = pool.get_message_by_name("nube.v1.Change");
    let objects = change.and_then(|change| change.oneofs().next());
    let objects = objects.ok_or("watch.proto has no `Change` with an object")?;
    let kinds: Vec<_> = objects.fields().map(|f| f.name().to_owned()).collect();
    Ok(format!(
        "/// The kinds of objects that can be watched, as `ssh_key`.
        pub const WATCHED: &[&str] = &{kinds:?};"
    ))
}

/// Converts `CALLER_CELL_ADMIN` to its Rust variant name, `CellAdmin`.
fn variant(name: &str) -> String {
    let words = name.split('_').skip(1);
    words
        .map(|word| word[..1].to_owned() + &word[1..].to_lowercase())
        .collect()
}

/// Generates a macro that passes all message types to another macro.
fn messages(descriptors: &FileDescriptorSet) -> String {
    let mut types = String::new();
    let is_nube_file = |file: &&FileDescriptorProto| file.package().starts_with("nube.");
    for file in descriptors.file.iter().filter(is_nube_file) {
        for message in &file.message_type {
            types += &format!("$crate::{}::{},\n", module(file), message.name());
        }
    }
    format!(
        "/// Calls a macro with every message type of the API.
        #[macro_export]
        macro_rules! messages {{ ($then:ident) => {{ $then! {{ {types} }} }} }}"
    )
}

/// Implements `Mutation` for each message that has a request id.
fn mutations(compiler: &Compiler) -> Result<String, String> {
    let pool = compiler.descriptor_pool();
    let option = pool.get_extension_by_name("nube.v1.labels_of");
    let option = option.ok_or("caller.proto has no option `labels_of`")?;
    let mut code = String::new();
    let messages = pool.all_messages();
    for message in messages.filter(|message| message.get_field_by_name("request_id").is_some()) {
        let mut labels = String::new();
        for field in message.fields() {
            let options = field.options();
            let kind = options.get_extension(&option);
            if let Some(kind) = kind.as_str().filter(|kind| !kind.is_empty()) {
                labels += &format!("({kind:?}, &mut self.{}),", field.name());
            }
        }
        code += &format!(
            "impl Mutation for {}::{} {{
                fn request_id(&mut self) -> &mut String {{ &mut self.request_id }}
                fn labels(&mut self) -> Vec<(&'static str, &mut Labels)> {{ vec![{labels}] }}
            }}\n",
            module(message.parent_file().file_descriptor_proto()),
            message.name()
        );
    }
    Ok(code)
}

/// Generates the code that searches a request for fields with the option `since`.
fn added(compiler: &Compiler) -> Result<String, String> {
    let pool = compiler.descriptor_pool();
    let option = pool.get_extension_by_name("nube.v1.since");
    let option = option.ok_or("caller.proto has no option `since`")?;
    let services = pool
        .services()
        .filter(|service| service.package_name() == "nube.v1");
    let mut arms = String::new();
    for method in services.flat_map(|service| service.methods().collect::<Vec<_>>()) {
        let name = method.name();
        let input = method.input();
        if let Some(search) = search_expression(&input, &option) {
            let decode = format!("v1::{}::decode(request).ok()", input.name());
            arms += &format!("{name:?} => {decode}.and_then(|message| {search}),\n");
        }
    }
    Ok(format!("match method {{ {arms} _ => None }}"))
}

/// Generates an expression that finds the newest field with the option `since` that is set in a
/// variable called `message`. Returns `None` if the message cannot contain such a field.
fn search_expression(message: &MessageDescriptor, option: &ExtensionDescriptor) -> Option<String> {
    let newer = |first: String, next: String| format!("newer({first}, {next})");
    let searches = message.fields().filter_map(|field| {
        let name = field.name();
        let since = field.options().get_extension(option).as_u32()?;
        if let Some(variant) = oneof_variant(&field) {
            return (since > 0).then(|| format!("{variant}.then_some(({name:?}, {since}))"));
        }
        let own =
            (since > 0).then(|| format!("is_set(&message.{name}).then_some(({name:?}, {since}))"));
        let inner = field
            .kind()
            .as_message()
            .and_then(|inner| search_expression(inner, option));
        let inner = inner.map(|search| {
            format!("message.{name}.iter().map(|message| {search}).fold(None, newer)")
        });
        own.into_iter().chain(inner).reduce(newer)
    });
    searches.reduce(newer)
}

/// Generates the test whether `message` has this field of a `oneof`, if the field is in one.
fn oneof_variant(field: &FieldDescriptor) -> Option<String> {
    let oneof = field
        .containing_oneof()
        .filter(|oneof| !oneof.is_synthetic())?;
    let module = field.parent_message().name().to_snake_case();
    let choice = oneof.name().to_upper_camel_case();
    let variant = field.name().to_upper_camel_case();
    let pattern = format!("Some(v1::{module}::{choice}::{variant}(_))");
    Some(format!("matches!(message.{}, {pattern})", oneof.name()))
}

/// Implements `Rpc` for each unary method of the public API, and `Paged` for those with pages.
fn rpcs(compiler: &Compiler) -> String {
    let pool = compiler.descriptor_pool();
    let mut code = String::new();
    let services = pool
        .services()
        .filter(|service| service.package_name() == "nube.v1");
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    for method in
        methods.filter(|method| !method.is_client_streaming() && !method.is_server_streaming())
    {
        let name = method.name();
        let input = method.input();
        let output = method.output();
        let request = input.name();
        let response = output.name();
        let (rpc_type, message) = if request == format!("{name}Request") {
            (format!("v1::{request}"), "self")
        } else {
            code += &format!("pub struct {name}(pub v1::{request});\n");
            (name.to_owned(), "&mut self.0")
        };
        code += &format!(
            "impl Rpc for {rpc_type} {{
                const PATH: &str = \"/{}/{name}\";
                type Request = v1::{request};
                type Response = v1::{response};
                fn message(&mut self) -> &mut Self::Request {{ {message} }}
            }}\n",
            method.parent_service().full_name()
        );
        let list = output.fields().find(|field| field.is_list());
        let has_paging_fields =
            ["page_size", "page_token"].map(|field| input.get_field_by_name(field).is_some());
        if let (Some(list), [true, true]) = (list, has_paging_fields) {
            let kind = list.kind();
            let list = list.name();
            let item = kind
                .as_message()
                .map(|message| message.name())
                .unwrap_or_default();
            code += &format!(
                "impl Paged for {rpc_type} {{
                    type Item = v1::{item};
                    fn set_page(&mut self, size: u32, token: String) {{
                        (self.page_size, self.page_token) = (size, token);
                    }}
                    fn asked(&self) -> (u32, &str) {{ (self.page_size, &self.page_token) }}
                    #[allow(clippy::needless_update)]
                    fn respond({list}: Vec<Self::Item>, next_page_token: String, revision: u64) -> Self::Response {{
                        v1::{response} {{ {list}, next_page_token, revision, ..Default::default() }}
                    }}
                    fn page(response: &mut Self::Response) -> (&mut Vec<Self::Item>, &mut String) {{
                        (&mut response.{list}, &mut response.next_page_token)
                    }}
                }}\n"
            );
        }
    }
    code
}
