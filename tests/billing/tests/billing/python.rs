//! Runs Python programs in the environments that `tests/billing/tools` installs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::{Finished, run};

pub struct Python(PathBuf);

impl Python {
    pub fn find(environment: &str, installer: &str) -> Result<Self> {
        // This program is in `TARGET/PROFILE/deps`.
        let own = std::env::current_exe()?;
        let target = own.ancestors().nth(3).context("no target directory")?;
        let dir = target.join("billing-tools").join(environment);
        let is_installed = dir.join("installed.txt").exists();
        ensure!(
            is_installed,
            "{} is missing: run `{installer}`",
            dir.display()
        );
        Ok(Self(dir.join("bin/python")))
    }

    /// `program` is relative to the repository.
    pub fn run(&self, program: &str, files: &[String]) -> Result<Finished> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        run(Command::new(&self.0).arg(root.join(program)).args(files))
    }
}
