//! A closure finds an order in which to delete whatever a random history has left.

use nube_state::command::CloseProject;
use nube_state::identity::project::contents;
use nube_state::{Command, State, invariant};
use nube_types::{OperationId, ProjectId, TimestampMs};
use proptest::prelude::*;

use super::{bill_is_clean, step_on};
use crate::fixture::{self, PROJECT};

pub fn deletes_whatever_a_project_holds(mut state: State) -> Result<(), TestCaseError> {
    let now = state.time;
    // Histories fill the default project, so another one takes that part.
    let successor = ProjectId(0xdefa);
    step_on(&mut state, now, fixture::raise_version(3));
    step_on(
        &mut state,
        now,
        fixture::project(successor, "successor", None),
    );
    state.cluster.as_mut().expect("initialised").default_project = successor;
    let close = CloseProject {
        operation: OperationId(0xc105e),
        project: PROJECT,
        confirmed: state.instances.iter().map(|instance| instance.id).collect(),
    };
    step_on(&mut state, now, Command::CloseProject(close));
    step_on(&mut state, now, fixture::tick());
    prop_assert_eq!(invariant::broken(&state), Vec::<String>::new());
    // The removal of the hosts stands for their reports.
    for node in Vec::from_iter(state.hosts().map(|node| node.facts.id)) {
        step_on(&mut state, now, fixture::remove_node(node, true));
    }
    for minute in 1..=3 {
        step_on(
            &mut state,
            TimestampMs(now.0 + minute * 60_000),
            fixture::tick(),
        );
    }
    prop_assert_eq!(contents::holdings(&state, PROJECT), []);
    prop_assert!(state.projects.get(&PROJECT).is_none());
    let mut open_runs = state.usage.iter().filter(|run| run.is_open());
    prop_assert_eq!(open_runs.find(|run| run.project == PROJECT), None);
    prop_assert_eq!(invariant::broken(&state), Vec::<String>::new());
    bill_is_clean(&state)
}
