//! Builds the tests once, and runs them with one bug active to see whether they notice it.

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::mutant::{Checker, Mutant};
use crate::process;

/// The variable that `planted.diff` reads.
const SWITCH: &str = "NUBE_MUTANT";
/// With `nube-features`, the dependencies have the same features as with `--workspace`.
const CONSENSUS: [&str; 3] = [
    "--package=nube-features",
    "--package=nube-consensus",
    "--tests",
];

/// How a bug was noticed.
pub struct Catch {
    /// The seed that failed, if the simulator noticed it.
    pub seed: Option<u64>,
    /// How many seeds had been run by then.
    pub after: Option<u64>,
    /// The invariant that was reported as broken, and the message.
    pub by: String,
}

/// Builds the programs and tests that these bugs need.
pub fn build(tree: &Path, mutants: &[Mutant]) -> Result<()> {
    let mut targets = BTreeSet::new();
    for mutant in mutants {
        targets.extend(match mutant.checker {
            Checker::Simulator => vec!["--bin=sim"],
            Checker::Model => vec!["--test=lease"],
            Checker::Consensus => vec![],
            Checker::EndToEnd { .. } => vec![
                "--test=e2e",
                "--bin=cloudctl",
                "--bin=cloud-controller",
                "--bin=cloud-agent",
            ],
        });
    }
    process::run(
        cargo(tree, "build")
            .args(["--keep-going", "--workspace"])
            .args(targets),
    )?;
    if mutants
        .iter()
        .any(|mutant| mutant.checker == Checker::Consensus)
    {
        process::run(cargo(tree, "build").arg("--keep-going").args(CONSENSUS))?;
    }
    Ok(())
}

/// Runs the tests for a bug. Returns `None` if they do not notice it. What notices it must pass
/// without it; `controls` holds the commands that have done so.
pub fn hunt(
    tree: &Path,
    mutant: &Mutant,
    count: u64,
    controls: &mut BTreeSet<String>,
) -> Result<Option<Catch>> {
    let mut run = checker(tree, mutant, 1, count);
    let (success, said) = listen(run.env(SWITCH, mutant.number.to_string()))?;
    if success {
        return Ok(None);
    }
    let catch = read_catch(&mutant.checker, &said)
        .with_context(|| format!("the tests failed for another reason:\n{said}"))?;
    let mut control = checker(tree, mutant, catch.seed.unwrap_or(1), 1);
    let key = format!("{control:?}");
    if controls.contains(&key) {
        return Ok(Some(catch));
    }
    let (success, said) = listen(control.env_remove(SWITCH))?;
    ensure!(success, "the tests also fail without the bug:\n{said}");
    ensure!(said.lines().any(ran_something), "no test ran:\n{said}");
    controls.insert(key);
    Ok(Some(catch))
}

/// The command that should notice a bug. The simulator runs `count` seeds from `seed` on.
fn checker(tree: &Path, mutant: &Mutant, seed: u64, count: u64) -> Command {
    let mut command = match mutant.checker {
        Checker::Simulator => Command::new(tree.join("target/ci/sim")),
        _ => cargo(tree, "test"),
    };
    match &mutant.checker {
        Checker::Simulator => command
            .args([format!("--seed={seed}"), format!("--count={count}")])
            .arg("--shorten=false")
            .env("RUST_BACKTRACE", "0"),
        Checker::Model => command
            .args(["--workspace", "--test=lease", "--", "--include-ignored"])
            .arg("no_instance_runs_twice"),
        Checker::Consensus => command
            .args(CONSENSUS)
            .args(["--", "--include-ignored"])
            .arg(format!("{}_", mutant.invariant.to_lowercase())),
        Checker::EndToEnd { test, .. } => command
            .args(["--workspace", "--test=e2e", "--", "--include-ignored"])
            .arg(test),
    };
    command
}

fn cargo(tree: &Path, verb: &str) -> Command {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let mut command = Command::new(cargo);
    command
        .args([verb, "--locked", "--profile=ci"])
        .current_dir(tree)
        .env("CARGO_TARGET_DIR", tree.join("target"))
        .env("CARGO_INCREMENTAL", "0")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .env_remove("CARGO_MANIFEST_DIR");
    command
}

/// Finds the sign of the bug in the output of a failed run.
fn read_catch(checker: &Checker, said: &str) -> Option<Catch> {
    let by = match checker {
        Checker::Simulator => {
            let (seed, by) = said.lines().find_map(broken_seed)?;
            let seed = Some(seed);
            let after = said.lines().find_map(simulated);
            return Some(Catch { seed, after, by });
        }
        Checker::Model | Checker::Consensus => {
            let failed = |line: &&str| line.starts_with("test ") && line.contains("FAILED");
            let moved = |line: &&str| line.contains("has moved");
            let what = said.lines().find(moved).or(said.lines().find(failed))?;
            what.trim().to_owned()
        }
        Checker::EndToEnd { test, says } if said.contains(says.as_str()) => {
            format!("{test}: {says}")
        }
        Checker::EndToEnd { .. } => return None,
    };
    Some(Catch {
        seed: None,
        after: None,
        by,
    })
}

/// Reads a line such as `seed 7: A2 broken: a read saw …`.
fn broken_seed(line: &str) -> Option<(u64, String)> {
    let (seed, what) = line.strip_prefix("seed ")?.split_once(": ")?;
    let (invariant, text) = what.split_once(" broken: ")?;
    let text: String = text.chars().take(90).collect();
    Some((seed.parse().ok()?, format!("{invariant}: {text}")))
}

/// Reads the number of seeds from a line such as `7 seeds in 20 s: …`.
fn simulated(line: &str) -> Option<u64> {
    let (seeds, _) = line.split_once(" seeds in ")?;
    seeds.parse().ok()
}

/// Whether this is a summary of at least one seed or passed test.
fn ran_something(line: &str) -> bool {
    let passed = line.strip_prefix("test result: ok. ");
    passed.is_some_and(|counts| !counts.starts_with('0'))
        || simulated(line).is_some_and(|seeds| seeds > 0)
}

fn listen(command: &mut Command) -> Result<(bool, String)> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("start {command:?}"))?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok((output.status.success(), printed))
}

#[cfg(test)]
mod test {
    use super::{broken_seed, simulated};

    #[test]
    fn a_find_is_read_from_what_the_simulator_prints() {
        let (seed, by) = broken_seed("seed 7: A2 broken: a read saw 3").expect("a find");
        assert_eq!((seed, by.as_str()), (7, "A2: a read saw 3"));
        assert_eq!(simulated("9 seeds in 20 s: 0.10 simulated"), Some(9));
        for line in ["seed 7: fingerprint abc", "20 seeds", ""] {
            assert!(broken_seed(line).is_none() && simulated(line).is_none());
        }
    }
}
