//! The baseline for a month's sums: DuckDB from its makers' PyPI package, run by `duckdb_sums.py`
//! on the same rows.

use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use nube_billing::UtcMonth;
use nube_billing::price::MINIMUM_SECONDS_DEFAULT;
use nube_harness::run;
use nube_state::State;
use serde::Deserialize;

pub const VERSION: &str = "2.0.1";
const SCRIPT: &str = include_str!("../../duckdb_sums.py");

/// Project, resource and billed quantity.
pub type Sums = BTreeSet<(u64, String, u64)>;

#[derive(Deserialize)]
pub struct Answer {
    pub times_ms: Vec<f64>,
    pub sums: Sums,
}

/// Returns the Python of a virtual environment in the target directory that has DuckDB.
pub fn install() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let target = own.ancestors().nth(2).context("the target directory")?;
    let home = target.join(format!("duckdb-{VERSION}"));
    let python = home.join("bin/python");
    let imported = run(Command::new(&python).args(["-c", "import duckdb"]));
    if !imported.is_ok_and(|finished| finished.code == Some(0)) {
        let mut create = Command::new("python3");
        run(create.args(["-m", "venv", "--clear"]).arg(&home))?.ok()?;
        let mut pip = Command::new(&python);
        pip.args(["-m", "pip", "install", "--only-binary", ":all:"]);
        run(pip.arg(format!("duckdb=={VERSION}")))?.ok()?;
    }
    Ok(python)
}

pub fn sums(python: &Path, state: &State, month: UtcMonth, rounds: u64) -> anyhow::Result<Answer> {
    let file = tempfile::Builder::new().suffix(".csv").tempfile()?;
    let mut csv = BufWriter::new(file.as_file());
    for row in state.usage.iter() {
        let project = row.project.0;
        let resource = &row.resource;
        let size = row.size;
        let start = row.start.0;
        let end = row.end.unwrap_or(state.time).0;
        writeln!(csv, "{project},{resource},{start},{end},{size}")?;
    }
    csv.flush()?;
    let first = month.start().seconds();
    let end = month.end().seconds();
    let numbers = [first, end, u64::from(MINIMUM_SECONDS_DEFAULT), rounds];
    let mut command = Command::new(python);
    command.args(["-c", SCRIPT]).arg(file.path());
    let text = run(command.args(numbers.map(|number| number.to_string())))?.ok()?;
    serde_json::from_str(&text).context("DuckDB's answer")
}
