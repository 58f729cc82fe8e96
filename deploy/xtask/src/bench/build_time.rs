//! Measures the quick start's build and then that of the tests, from an empty target directory.

use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result};

use super::report::{Measurement, Spread};
use crate::deb::PROGRAMS;
use crate::process;

pub fn measure(root: &Path) -> Result<Vec<Measurement>> {
    // The system's temporary directory may be in memory, and the build takes gigabytes.
    let target = tempfile::tempdir_in(root.join("target")).context("create a target directory")?;
    let cargo = |arguments: &[&str]| {
        let mut command = Command::new(env::var_os("CARGO").unwrap_or(OsString::from("cargo")));
        command.current_dir(root).args(arguments);
        command.args(["--locked", "--quiet"]);
        command.env("CARGO_TARGET_DIR", target.path());
        command.env("CARGO_INCREMENTAL", "0");
        command
    };
    process::run(&mut cargo(&["fetch"]))?;
    let mut programs = cargo(&["build", "--workspace", "--bin=xtask"]);
    programs.args(PROGRAMS.map(|name| format!("--bin={name}")));
    let tests = cargo(&["build", "--workspace", "--all-targets"]);
    Ok(vec![
        time("build of the quick start", programs)?,
        time("build of all tests after it", tests)?,
    ])
}

fn time(name: &str, mut build: Command) -> Result<Measurement> {
    let started = Instant::now();
    process::run(&mut build)?;
    Ok(Measurement {
        name: name.to_owned(),
        unit: "s".to_owned(),
        ours: Spread::single(started.elapsed().as_secs_f64()),
        peer: None,
        ratio: None,
        aim: None,
        met: None,
        note: String::new(),
    })
}
