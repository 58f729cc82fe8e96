//! `cargo xtask deb`: builds the Debian package for users.
//!
//! ```text
//! cargo build ─► stage (files with their modes) ─► control ─► dpkg-deb ─► inspect
//! ```
//! [`tree`] lists the content of the package, and `deploy/debian` has its texts. The
//! build needs no privileges, because dpkg-deb makes root the owner of every file.

mod control;
mod inspect;
mod tree;

use crate::{process, workspace};
use anyhow::{Context, Result, ensure};
use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The programs in the package.
pub const PROGRAMS: [&str; 3] = ["cloudctl", "cloud-controller", "cloud-agent"];

#[derive(clap::Args)]
pub struct Args {
    /// Cargo profile of the programs
    #[arg(long, default_value = "release")]
    profile: String,
    /// Directory of the package [default: target/debian]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Where the content of the package comes from.
struct Sources {
    root: PathBuf,
    programs: PathBuf,
    /// Whether to compress well, which takes longer. Only release packages do.
    small: bool,
}

/// Builds the programs, packs them, and inspects the package.
pub fn run(args: &Args) -> Result<()> {
    let root = workspace::root()?;
    let target = env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), PathBuf::from);
    build(&root, &args.profile)?;
    let directory = match args.profile.as_str() {
        "dev" | "test" => "debug",
        other => other,
    };
    let sources = Sources {
        programs: target.join(directory),
        small: args.profile == "release",
        root,
    };
    let out = args.out.clone().unwrap_or(target.join("debian"));
    fs::create_dir_all(&out).with_context(|| format!("make `{}`", out.display()))?;
    let package = pack(&sources, &out)?;
    let report = inspect::inspect(&package)?;
    print!("{report}");
    println!("{}", package.display());
    Ok(())
}

fn build(root: &Path, profile: &str) -> Result<()> {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let mut command = Command::new(cargo);
    command.args(["build", "--locked", "--profile", profile]);
    if profile != "release" {
        // Gives the libraries the features that they have in the tests, so nothing is rebuilt.
        command.arg("--workspace");
        command.args(PROGRAMS.iter().flat_map(|name| ["--bin", name]));
    } else {
        let packages = ["nube-cli", "nube-controller", "nube-agent"];
        command.args(packages.iter().flat_map(|name| ["--package", name]));
    }
    process::run(command.current_dir(root))
}

/// Copies all files into a staging directory, and lets dpkg-deb pack it.
fn pack(sources: &Sources, out: &Path) -> Result<PathBuf> {
    let stage = tempfile::tempdir_in(out).context("make a staging directory")?;
    let version = env!("CARGO_PKG_VERSION");
    let architecture = process::capture_text(Command::new("dpkg").arg("--print-architecture"))?;
    let architecture = architecture.trim();
    let epoch = committed_at(&sources.root)?;
    tree::stage(sources, stage.path(), &tree::changelog(version, &epoch)?)?;
    control::write(sources, stage.path(), version, architecture)?;
    let package = out.join(format!("nube_{version}_{architecture}.deb"));
    let mut command = Command::new("dpkg-deb");
    command.args(["--root-owner-group", "--build"]);
    match sources.small {
        true => command.args(["-Zxz"]),
        false => command.args(["-Zgzip", "-z1"]),
    };
    // All files get this time, so that equal sources give equal packages.
    command.env("SOURCE_DATE_EPOCH", &epoch);
    process::capture(command.arg(stage.path()).arg(&package))?;
    ensure!(
        package.is_file(),
        "dpkg-deb made no `{}`",
        package.display()
    );
    Ok(package)
}

/// The time of the newest commit in seconds since 1970, unless `SOURCE_DATE_EPOCH` is
/// set.
fn committed_at(root: &Path) -> Result<String> {
    if let Ok(epoch) = env::var("SOURCE_DATE_EPOCH") {
        return Ok(epoch);
    }
    let mut git = Command::new("git");
    git.args(["log", "-1", "--format=%ct"]).current_dir(root);
    Ok(process::capture_text(&mut git)?.trim().to_owned())
}

#[cfg(test)]
mod test;
