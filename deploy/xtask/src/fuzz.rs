//! `cargo xtask fuzz`: runs the targets of `tests/fuzz` under libFuzzer for as long as
//! asked. It needs neither a nightly compiler nor cargo-fuzz, because the flags of
//! LLVM's coverage pass are stable. libFuzzer itself needs a C++ compiler.
//!
//! Inputs that cause an error are written to `tests/fuzz/cargo-fuzz/artifacts`, and
//! what the fuzzer has learned to `tests/fuzz/cargo-fuzz/corpus`. Neither is committed.
//! After the error is fixed, add the input to `tests/fuzz/corpus/<target>` under a
//! descriptive name.

use std::env::consts::ARCH;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::{process, workspace};

/// Makes the compiler report to libFuzzer which branches were taken and which values
/// were compared.
const FLAGS: [&str; 5] = [
    "-Cpasses=sancov-module",
    "-Cllvm-args=-sanitizer-coverage-level=4",
    "-Cllvm-args=-sanitizer-coverage-inline-8bit-counters",
    "-Cllvm-args=-sanitizer-coverage-pc-table",
    "-Cllvm-args=-sanitizer-coverage-trace-compares",
];
/// An input that takes longer than this counts as an error.
const INPUT_SECONDS_MAX: u32 = 10;
const INPUT_BYTES_MAX: u32 = 1 << 16;
/// An input that makes the target use more memory than this counts as an error.
const MEMORY_MIB_MAX: u32 = 2_048;

#[derive(clap::Args)]
pub struct Args {
    /// A directory name in tests/fuzz/corpus [default: each in turn]
    target: Option<String>,
    /// Minutes to run each target
    #[arg(long, default_value_t = 1)]
    minutes: u32,
    /// Only build the targets
    #[arg(long)]
    no_run: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let home = workspace::root()?.join("tests/fuzz");
    let available = targets(&home.join("corpus"))?;
    let chosen = match &args.target {
        None => available,
        Some(name) => {
            ensure!(
                available.contains(name),
                "`{name}` is none of {available:?}"
            );
            vec![name.clone()]
        }
    };
    let work = home.join("cargo-fuzz");
    build(&work)?;
    if args.no_run {
        return Ok(());
    }
    let mut found = Vec::new();
    for target in chosen {
        println!("fuzz {target}: {} min", args.minutes);
        if let Err(error) = fuzz(&home, &work, &target, args.minutes) {
            eprintln!("fuzz {target}: {error:#}");
            found.push(target);
        }
    }
    ensure!(
        found.is_empty(),
        "findings of {found:?} in tests/fuzz/cargo-fuzz/artifacts"
    );
    Ok(())
}

fn targets(corpus: &Path) -> Result<Vec<String>> {
    let read = fs::read_dir(corpus).with_context(|| format!("read `{}`", corpus.display()))?;
    let mut names = Vec::new();
    for entry in read {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

fn triple() -> String {
    format!("{ARCH}-unknown-linux-gnu")
}

fn build(work: &Path) -> Result<()> {
    // The lock file ensures the same library versions as in the product. cargo adds
    // those for libFuzzer.
    let lock = workspace::root()?.join("Cargo.lock");
    fs::copy(lock, work.join("Cargo.lock")).context("copy Cargo.lock")?;
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    // With an explicit target, cargo compiles build scripts and macros without
    // coverage.
    build.args(["build", "--release", "--target", &triple()]);
    build.current_dir(work).env("RUSTFLAGS", FLAGS.join(" "));
    process::run(&mut build)
}

fn fuzz(home: &Path, work: &Path, target: &str, minutes: u32) -> Result<()> {
    let learned = work.join("corpus").join(target);
    let artifacts = work.join("artifacts").join(target);
    fs::create_dir_all(&learned)?;
    fs::create_dir_all(&artifacts)?;
    let mut run = Command::new(work.join("target").join(triple()).join("release/any"));
    run.env("NUBE_FUZZ_TARGET", target);
    run.arg(format!("-max_total_time={}", u64::from(minutes) * 60));
    run.arg(format!("-timeout={INPUT_SECONDS_MAX}"));
    run.arg(format!("-max_len={INPUT_BYTES_MAX}"));
    run.arg(format!("-rss_limit_mb={MEMORY_MIB_MAX}"));
    run.arg(format!("-artifact_prefix={}/", artifacts.display()));
    run.arg("-print_final_stats=1").arg("-verbosity=0");
    run.arg(&learned).arg(home.join("corpus").join(target));
    process::run(&mut run)
}
