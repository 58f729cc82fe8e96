//! `cargo xtask`: all tasks of developers, in one program.
//!
//! Each subcommand has a module of its own, which mostly starts other programs. Nothing
//! here becomes part of what users run, and nothing here knows rules of the cloud.

mod bench;
mod check;
mod deb;
mod fuzz;
mod image;
mod mutants;
mod release;
mod sim;
mod tests;
mod workspace;

use clap::{Parser, Subcommand};
use nube_os::process;
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "xtask", about = "Developer commands of the Nube workspace")]
struct Cli {
    /// Show where in this program an error arose; needs RUST_BACKTRACE=1 as well
    #[arg(long, global = true)]
    frames: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Check the formatting and run clippy with warnings as errors
    Check,
    /// Run the test suites (tests/run)
    Test(tests::Args),
    /// Run the compiled test programs of one kind
    Programs(tests::ProgramArgs),
    /// Measure: launches, writes, failover, placement, memory, scale
    Bench(bench::Args),
    /// Feed hostile bytes to everything that reads any, with libFuzzer
    Fuzz(fuzz::Args),
    /// Play the whole control plane under faults, from seeds
    Sim(sim::Args),
    /// Hunt known bugs with the simulator: are its judges awake?
    Mutants(mutants::Args),
    /// Build a guest image from Debian's packages
    Image(image::Args),
    /// Build the Debian package
    Deb(deb::Args),
    /// Record the compatibility fixtures of a release (tests/releases)
    ReleaseFixtures(release::Args),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let Err(error) = run(cli.command) else {
        return ExitCode::SUCCESS;
    };
    // Stack frames need --frames as well. RUST_BACKTRACE is set on many machines, and
    // somebody who only lacks a package is helped by the sentence, not by a list of
    // functions.
    eprintln!("error: {error:#}");
    if cli.frames {
        eprintln!("{}", error.backtrace());
    }
    ExitCode::FAILURE
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Check => check::run(),
        Command::Test(args) => tests::run(&args),
        Command::Programs(args) => tests::run_programs(&args),
        Command::Bench(args) => bench::run(&args),
        Command::Fuzz(args) => fuzz::run(&args),
        Command::Sim(args) => sim::run(&args),
        Command::Mutants(args) => mutants::run(&args),
        Command::Image(args) => image::run(&args),
        Command::Deb(args) => deb::run(&args),
        Command::ReleaseFixtures(args) => release::run(&args),
    }
}
