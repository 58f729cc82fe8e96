//! `cargo xtask release-fixtures`: runs the recorder in `tests/releases`.

use std::process::Command;

use anyhow::Result;

use crate::{process, workspace};

#[derive(clap::Args)]
pub struct Args {
    /// The released commit, abbreviated; it names the directory of the fixtures
    commit: String,
}

pub fn run(args: &Args) -> Result<()> {
    let mut cargo = Command::new("cargo");
    cargo.args(["run", "--quiet", "--package", "nube-release-tests", "--"]);
    process::run(cargo.arg(&args.commit).current_dir(workspace::root()?))
}
