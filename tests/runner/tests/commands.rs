//! The checks that are commands of their own. As tests, they share the runner's schedule, its time
//! limits and `--continue`.

use std::env;
use std::process::Command;

use anyhow::Result;
use nube_harness::{bin, target_directory, workspace};
use nube_os::process;

fn run(command: &mut Command) -> Result<()> {
    process::run(command.current_dir(workspace()))
}

fn xtask(arguments: &[&str]) -> Result<()> {
    run(Command::new(bin("xtask")?).args(arguments))
}

fn bare_root(option: &str) -> Result<()> {
    run(Command::new(workspace().join("tests/bare-root")).arg(option))
}

/// This test uses the processor time in which the other tests wait.
#[test]
#[ignore = "CI"]
fn the_simulator_passes_its_archive_and_the_seeds_of_this_commit() -> Result<()> {
    let mut when_idle = Command::new("chrt");
    when_idle.args(["--idle", "0"]);
    run(when_idle.arg(bin("sim")?).arg("--gate"))
}

#[test]
#[ignore = "suite simulation"]
fn the_simulator_passes_thirty_minutes_of_new_seeds() -> Result<()> {
    xtask(&["sim", "--minutes", "30"])
}

#[test]
#[ignore = "suite simulation"]
fn every_mutant_is_detected() -> Result<()> {
    xtask(&["mutants"])
}

#[test]
#[ignore = "suite install"]
fn the_commands_of_the_readme_work_on_an_empty_system() -> Result<()> {
    bare_root("--cold")
}

#[test]
#[ignore = "suite install"]
fn cargo_test_needs_only_rust_and_a_c_compiler() -> Result<()> {
    bare_root("--cargo-test")
}

#[test]
#[ignore = "suite install"]
fn packages_are_installed_in_any_state_of_apt() -> Result<()> {
    bare_root("--installer")
}

#[test]
#[ignore = "suite install"]
fn the_dependencies_pass_cargo_deny() -> Result<()> {
    let installation = target_directory()?.join("cargo-deny");
    let mut install = Command::new("cargo");
    install.args(["install", "--quiet", "--locked", "cargo-deny@0.19.0"]);
    run(install.arg("--root").arg(&installation))?;
    let mut deny = Command::new(installation.join("bin/cargo-deny"));
    deny.args(["check", "bans", "licenses", "sources"]);
    match env::var_os("NUBE_ADVISORIES") {
        Some(_) => run(deny.arg("advisories")),
        None => {
            println!("not checked: advisories; NUBE_ADVISORIES=1 fetches their database");
            run(&mut deny)
        }
    }
}
