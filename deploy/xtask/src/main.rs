//! `cargo xtask`: developer commands.
//!
//! Each subcommand has its own module, which mostly runs other programs. Nothing here is shipped to
//! users.

mod bench;
mod deb;
mod fuzz;
mod image;
mod mutants;
mod release;
mod sim;
mod workspace;

use clap::{Parser, Subcommand};
use nube_os::process;
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "xtask", about = "Developer commands of the Nube workspace")]
struct Cli {
    /// Print a backtrace on error; also needs RUST_BACKTRACE=1
    #[arg(long, global = true)]
    frames: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the benchmarks: launches, writes, failover, placement, memory, scale
    Bench(bench::Args),
    /// Fuzz the parsers of untrusted input with libFuzzer
    Fuzz(fuzz::Args),
    /// Run seeded simulations of the control plane with fault injection
    Sim(sim::Args),
    /// Run the mutation tests: check that the simulator detects known bugs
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
    // RUST_BACKTRACE is set on many machines, and a backtrace would bury a simple error such as a
    // missing package. So it also takes --frames.
    eprintln!("error: {error:#}");
    if cli.frames {
        eprintln!("{}", error.backtrace());
    }
    ExitCode::FAILURE
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Bench(args) => bench::run(&args),
        Command::Fuzz(args) => fuzz::run(&args),
        Command::Sim(args) => sim::run(&args),
        Command::Mutants(args) => mutants::run(&args),
        Command::Image(args) => image::run(&args),
        Command::Deb(args) => deb::run(&args),
        Command::ReleaseFixtures(args) => release::run(&args),
    }
}
