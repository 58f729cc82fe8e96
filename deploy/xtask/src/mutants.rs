//! `cargo xtask mutants`: mutation tests. Plants known bugs to show that the tests find them.
//!
//! Each patch in `tests/sim/mutants` breaks one invariant, but only if `NUBE_MUTANT` holds its
//! number. All are applied to a copy of the newest commit, which is built once. If the tests miss
//! a bug, the command fails, because they could not find such a bug in the product either. The
//! first patch, the canary, is so obvious that every seed should fail. If even that one is not
//! noticed, the other results mean nothing.

mod hunt;
mod mutant;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use tempfile::NamedTempFile;

use crate::{process, workspace};
use hunt::Catch;
use mutant::{Checker, Mutant};

#[derive(clap::Args)]
pub struct Args {
    /// Only those whose name contains this (the canary always)
    #[arg(long)]
    only: Option<String>,
    /// Seeds to run against each bug
    #[arg(long, default_value_t = 500)]
    count: u64,
    /// Only list the bugs
    #[arg(long)]
    list: bool,
}

/// Tries every bug, beginning with the canary.
pub fn run(args: &Args) -> Result<()> {
    let root = workspace::root()?;
    let mut mutants = mutant::all(&root)?;
    if let Some(only) = &args.only {
        mutants.retain(|mutant| mutant.is_canary() || mutant.name.contains(only));
    }
    if args.list {
        for mutant in &mutants {
            println!("{:<32} {:<4} {}", mutant.name, mutant.invariant, mutant.bug);
        }
        return Ok(());
    }
    ensure!(
        mutants.first().is_some_and(Mutant::is_canary),
        "there is no canary"
    );
    // It tests the simulator, and takes minutes to build.
    if mutants[1..]
        .iter()
        .all(|mutant| matches!(mutant.checker, Checker::EndToEnd { .. }))
        && mutants.len() > 1
    {
        mutants.remove(0);
    }
    let tree = root.join("target/mutants/tree");
    check_out(&root, &tree)?;
    hunt::build(&tree, &mutants)?;
    println!(
        "{:<32} {:<4} {:>6} {:>6} {:>7}  found by",
        "bug", "inv.", "seed", "after", "seconds"
    );
    let mut controls = BTreeSet::new();
    let mut escaped = Vec::new();
    for mutant in &mutants {
        let begun = Instant::now();
        // An error with one bug must not hide what the others would show.
        let catch = match hunt::hunt(&tree, mutant, args.count, &mut controls) {
            Ok(catch) => catch,
            Err(error) => {
                eprintln!("{}: {error:#}", mutant.name);
                None
            }
        };
        println!(
            "{}",
            line(mutant, catch.as_ref(), begun.elapsed().as_secs())
        );
        if catch.is_none() && mutant.is_canary() {
            bail!("the canary was not detected: the checkers do not work");
        }
        if catch.is_none() {
            escaped.push(mutant.name.as_str());
        }
    }
    ensure!(escaped.is_empty(), "not found: {}", escaped.join(", "));
    println!("{} bugs, all found", mutants.len());
    Ok(())
}

/// Writes the newest commit with all patches to `tree`. A file that has the right content is not
/// touched, so that only changed crates are built again.
fn check_out(root: &Path, tree: &Path) -> Result<()> {
    fs::create_dir_all(tree.join("target"))?;
    // The end-to-end tests look for their images and clients there.
    for shared in ["target/images", "target/ec2-tools"] {
        let link = tree.join(shared);
        if !link.is_symlink() {
            std::os::unix::fs::symlink(root.join(shared), link)?;
        }
    }
    let with_index = |name: &str| {
        let mut command = git(root);
        command.env("GIT_INDEX_FILE", tree.with_extension(name));
        command
    };
    let patch = joined_patches(root)?;
    process::quietly(with_index("next").args(["read-tree", "HEAD"]))?;
    process::quietly(
        with_index("next")
            .args(["apply", "--cached"])
            .arg(patch.path()),
    )?;
    let patched = process::capture_text(with_index("next").arg("write-tree"))?;
    let update = ["read-tree", "--reset", "-u", patched.trim()];
    process::quietly(with_index("index").env("GIT_WORK_TREE", tree).args(update))
}

/// All patches in one file, so that `git apply --check` also tries each on top of the others.
fn joined_patches(root: &Path) -> Result<NamedTempFile> {
    let mut text = fs::read_to_string(root.join("tests/sim/mutants/planted.diff"))?;
    for mutant in mutant::all(root)? {
        text.push_str(&fs::read_to_string(&mutant.path)?);
    }
    let file = NamedTempFile::new()?;
    fs::write(file.path(), text)?;
    Ok(file)
}

fn git(directory: &Path) -> Command {
    let mut git = Command::new("git");
    git.current_dir(directory);
    git
}

fn line(mutant: &Mutant, catch: Option<&Catch>, seconds: u64) -> String {
    let name = &mutant.name;
    let invariant = &mutant.invariant;
    match catch {
        Some(Catch { seed, after, by }) => {
            let number = |number: &Option<u64>| number.map_or("-".to_owned(), |n| n.to_string());
            let seed = number(seed);
            let after = number(after);
            format!("{name:<32} {invariant:<4} {seed:>6} {after:>6} {seconds:>7}  {by}")
        }
        None => format!("{name:<32} {invariant:<4} NOT FOUND{seconds:>14}"),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    #[ignore = "tests/run"]
    fn all_patches_apply_together_and_each_uses_its_own_number() -> Result<()> {
        let root = workspace::root()?;
        let mutants = mutant::all(&root)?;
        assert!(mutants[0].is_canary());
        assert!(mutants.len() > 20, "{} bugs", mutants.len());
        assert!(mutants.is_sorted_by(|a, b| a.number < b.number));
        for mutant in &mutants {
            let text = fs::read_to_string(&mutant.path)?;
            let own = format!("planted({})", mutant.number);
            let uses = text.matches(own.as_str()).count();
            assert!(uses > 0, "{} lacks `{own}`", mutant.name);
            assert_eq!(text.matches("planted(").count(), uses, "{}", mutant.name);
        }
        let patch = joined_patches(&root)?;
        process::quietly(git(&root).args(["apply", "--check"]).arg(patch.path()))
    }
}
