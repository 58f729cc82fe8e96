//! `cloud-agent`: runs on every compute host, keeps a session with each controller, and reconciles
//! the host with the leader's desired state.

use std::process::ExitCode;

fn main() -> ExitCode {
    nube_agent::program::main()
}
