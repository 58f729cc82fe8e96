//! Entry point of `cloudctl`. The implementation is in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    ExitCode::from(nube_cli::run())
}
