//! Lists the guests' files for `src/sources.rs`, which embeds them: an installed
//! `cloudctl` builds images without a checkout.

use std::fmt::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const IMAGES: [&str; 7] = [
    "debian-12",
    "debian-12-container",
    "micro",
    "micro-container",
    "micro-ec2",
    "network-lab",
    "rescue",
];

fn main() -> Result<()> {
    let top = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?);
    let mut rows = String::new();
    for image in IMAGES {
        println!("cargo::rerun-if-changed={image}");
        list(&top, Path::new(image), &mut rows)?;
    }
    let out = PathBuf::from(env::var("OUT_DIR")?).join("sources.rs");
    Ok(fs::write(out, format!("&[\n{rows}]"))?)
}

fn list(top: &Path, relative: &Path, rows: &mut String) -> Result<()> {
    let path = top.join(relative);
    if path.is_dir() {
        let mut names = Vec::new();
        for entry in fs::read_dir(&path)? {
            names.push(entry?.file_name());
        }
        names.sort();
        for name in names.iter().filter(|name| *name != "README.md") {
            list(top, &relative.join(name), rows)?;
        }
        return Ok(());
    }
    let is_executable = path.metadata()?.permissions().mode() & 0o100 != 0;
    let mode = if is_executable { 0o755 } else { 0o644 };
    let content =
        format!("include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/\", {relative:?}))");
    Ok(writeln!(rows, "({relative:?}, {mode:#o}, {content}),")?)
}
