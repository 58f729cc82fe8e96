//! The command line of Nube. One way through it:
//!
//! ```text
//! args (what was typed) ─► commands/<noun> ─► client (one request id, retries) ─► controllers
//!                               └─► output (table | wide | json | yaml | csv) ─► terminal
//! ```
//!
//! No business rule lives here: prices, placements and refusals come from the
//! controllers; this crate asks, waits and shows.

mod args;
mod client;
mod commands;
mod complete;
mod config;
mod confirm;
mod descriptors;
mod files;
mod names;
mod output;
#[doc(hidden)]
pub mod probe;

#[cfg(test)]
mod golden;

use clap::{CommandFactory, FromArgMatches};

use crate::args::Cli;

/// Runs the command line of this process and returns its exit code.
#[must_use]
pub fn run() -> u8 {
    // Before there are threads: it takes rights away from this process.
    if let Some(code) = nube_image::sandbox::enter() {
        return code;
    }
    if let Some(code) = complete_line() {
        return code;
    }
    let matches = ignoring_case(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: cannot start: {error}");
            return nube_client::error::Exit::Failed.code();
        }
    };
    let code = match runtime.block_on(commands::run(cli)) {
        Ok(code) => code,
        Err(error) => {
            eprint!("{}", error.render());
            error.exit().code()
        }
    };
    // A thread that still waits for standard input (see `tunnel`) must not keep
    // a finished command alive.
    runtime.shutdown_background();
    code
}

/// Lets every option with a fixed set of values take them in any case, such as `TCP`.
fn ignoring_case(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|arg| {
        let ignore = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        arg.ignore_case(ignore)
    });
    command.mut_subcommands(ignoring_case)
}

/// Answers a shell that completes a line (COMPLETE is set); `None` otherwise.
fn complete_line() -> Option<u8> {
    let directory = std::env::current_dir().ok();
    let completer = clap_complete::CompleteEnv::with_factory(Cli::command);
    match completer.try_complete(std::env::args_os(), directory.as_deref()) {
        Ok(true) => Some(0),
        Ok(false) => None,
        Err(error) => {
            eprint!("{error}");
            Some(nube_client::error::Exit::Usage.code())
        }
    }
}
