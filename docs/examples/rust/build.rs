//! Generates clients from Nube's `.proto` files with protox, so the build does not need protoc.

use std::path::{Path, PathBuf};

const FILES: [&str; 2] = ["nube/v1/instance.proto", "nube/v1/usage.proto"];
/// The repository's directory, and the Debian package's.
const DEFAULTS: [&str; 2] = ["../../../proto", "/usr/share/nube/proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-env-changed=NUBE_PROTO_DIR");
    let has_files = |dir: &&str| Path::new(dir).join(FILES[0]).exists();
    let dir = std::env::var_os("NUBE_PROTO_DIR")
        .map(PathBuf::from)
        .or_else(|| DEFAULTS.into_iter().find(has_files).map(PathBuf::from))
        .ok_or("set NUBE_PROTO_DIR to the directory that holds nube/v1/*.proto")?;
    println!("cargo:rerun-if-changed={}", dir.join("nube/v1").display());
    let descriptors = protox::compile(FILES, [dir.canonicalize()?])?;
    tonic_prost_build::configure()
        .build_server(false)
        .compile_fds(descriptors)?;
    Ok(())
}
