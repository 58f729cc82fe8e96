//! Facts about configuration keys. A program that rejects an unknown key lists those it knows.

use std::fs;

use anyhow::{Context, Result};
use nube_harness::run;

use super::Facts;
use crate::programs::Programs;

/// Program, its arguments, file, and the header of a table in it.
const TABLES: [(&str, &str, &str, &str); 7] = [
    (CONTROLLER, "run --config", "controller.toml", ""),
    (CONTROLLER, "run --config", "controller.toml", "[[members]]"),
    (
        CONTROLLER,
        "run --config",
        "controller.toml",
        "[image_bucket]",
    ),
    ("cloud-agent", "run --config", "agent.toml", ""),
    ("cloudctl", "list --config", "client.toml", ""),
    ("cloudctl", "context list", CONTEXTS, ""),
    ("cloudctl", "context list", CONTEXTS, "[contexts.NAME]"),
];
const CONTROLLER: &str = "cloud-controller";
const CONTEXTS: &str = ".config/nube/config.toml";

pub fn facts(programs: &Programs) -> Result<Facts> {
    let mut facts = Facts::new();
    for (program, arguments, file, table) in TABLES {
        let home = tempfile::tempdir()?;
        fs::create_dir_all(home.path().join(".config/nube"))?;
        fs::write(
            home.path().join(file),
            format!("{table}\nno_such_key = 1\n"),
        )?;
        let mut command = programs.command(program);
        command.args(arguments.split(' ')).current_dir(home.path());
        command.args(arguments.ends_with("--config").then_some(file));
        command
            .env("HOME", home.path())
            .env("NUBE_DIR", home.path());
        let error = run(&mut command)?.err;
        let (before, keys) = error
            .split_once("`, expected ")
            .with_context(|| format!("no list of keys for {file} {table}: {error}"))?;
        // Otherwise this version does not have the table.
        if before.ends_with("no_such_key") {
            let keys = keys.lines().next().unwrap_or_default();
            for key in keys.split('`').skip(1).step_by(2) {
                facts.insert(format!("config {file}{table} {key}"));
            }
        }
    }
    Ok(facts)
}
