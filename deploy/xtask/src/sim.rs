//! `cargo xtask sim`: builds the simulator, with optimisation where that matters, and
//! runs it. `tests/sim/src/main.rs` explains its options.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::{process, workspace};

#[derive(clap::Args)]
#[command(disable_help_flag = true)]
pub struct Args {
    /// Passed to the simulator; see `cargo xtask sim --help`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let root = workspace::root()?;
    let cargo = env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let mut cargo = Command::new(cargo);
    let target = env::var_os("CARGO_TARGET_DIR").map_or(root.join("target"), PathBuf::from);
    // All of the workspace is selected, so that the libraries get the same features as
    // in the build of the tests and need not be compiled again. Only the simulator
    // itself is built.
    cargo.current_dir(&root);
    cargo.args([
        "build",
        "--quiet",
        "--locked",
        "--workspace",
        "--bin",
        "sim",
    ]);
    // For runs of several minutes, the time to compile with a separate profile is soon
    // regained.
    let built = if args.arguments.iter().any(|a| a.starts_with("--minutes")) {
        cargo.args(["--profile", "sim"]);
        "sim/sim"
    } else {
        cargo.args(["--profile", "ci"]);
        "ci/sim"
    };
    process::run(&mut cargo)?;
    let mut sim = Command::new(target.join(built));
    process::run(sim.current_dir(&root).args(&args.arguments))
}
