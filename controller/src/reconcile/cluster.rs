//! Plans a new cluster's first entry, and raises the cluster version.

use nube_state::command::InitCluster;
use nube_state::version::{self, RaiseClusterVersion};
use nube_state::{Command, State};

/// The first entry, if it is missing. `draw` generates it with new ids.
pub fn plan(state: &State, draw: impl FnOnce() -> InitCluster) -> Option<Command> {
    state
        .cluster
        .is_none()
        .then(|| Command::InitCluster(draw()))
}

/// Raises the cluster version to the one that all controllers support.
pub fn raise(state: &State, version: u32) -> Option<Command> {
    (version > version::of(state)).then_some(Command::RaiseClusterVersion(RaiseClusterVersion {
        version,
    }))
}
