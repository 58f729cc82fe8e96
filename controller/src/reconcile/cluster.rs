//! The first entry of a new cluster, and its version.

use nube_state::command::InitCluster;
use nube_state::version::{self, RaiseClusterVersion};
use nube_state::{Command, State};

/// What is missing before anything else can be done. `draw`: a first entry with
/// fresh ids.
pub fn plan(state: &State, draw: impl FnOnce() -> InitCluster) -> Option<Command> {
    state
        .cluster
        .is_none()
        .then(|| Command::InitCluster(draw()))
}

/// Enables what every controller supports by now.
pub fn raise(state: &State, version: u32) -> Option<Command> {
    (version > version::of(state)).then_some(Command::RaiseClusterVersion(RaiseClusterVersion {
        version,
    }))
}
