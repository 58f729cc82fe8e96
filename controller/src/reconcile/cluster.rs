//! Plans a new cluster's first entry, raises the cluster version and confirms cluster time.

use nube_state::cluster::clock;
use nube_state::cluster::version::{self, RaiseClusterVersion};
use nube_state::command::InitCluster;
use nube_state::{Command, State};
use nube_types::TimestampMs;

/// Cluster time within this distance of a synchronized clock is right.
const CLOCK_ERROR_MS_MAX: u64 = 60_000;

/// The first entry, if it is missing. `draw` generates it with new ids.
pub fn plan(state: &State, draw: impl FnOnce() -> InitCluster) -> Option<Command> {
    state
        .cluster
        .is_none()
        .then(|| Command::InitCluster(draw()))
}

/// Raises the cluster version to the one that all controllers support.
pub fn raise(state: &State, version: u32) -> Option<Command> {
    (version > version::current(state)).then_some(Command::RaiseClusterVersion(
        RaiseClusterVersion { version },
    ))
}

/// Confirms a gap in cluster time, if a synchronized clock shows the same time.
pub fn confirm_clock(state: &State, synchronized: Option<TimestampMs>) -> Option<Command> {
    clock::unconfirmed_since(state)?;
    (synchronized?.0.abs_diff(state.time.0) <= CLOCK_ERROR_MS_MAX)
        .then_some(Command::ConfirmClock())
}

#[cfg(test)]
mod test {
    use nube_state::billing::books::{self, Books};

    use super::*;

    #[test]
    fn only_a_synchronized_clock_that_agrees_confirms_a_gap() {
        const DAY_MS: u64 = 86_400_000;
        let (now, corrected) = (TimestampMs(50 * DAY_MS), TimestampMs(10 * DAY_MS));
        let mut state = State::default();
        state.time = now;
        assert_eq!(confirm_clock(&state, Some(now)), None);
        state.books.put(Books {
            unconfirmed_since: Some(corrected),
            ..books::current(&state).clone()
        });
        assert_eq!(confirm_clock(&state, None), None);
        assert_eq!(confirm_clock(&state, Some(corrected)), None);
        assert_eq!(
            confirm_clock(&state, Some(now)),
            Some(Command::ConfirmClock())
        );
    }
}
