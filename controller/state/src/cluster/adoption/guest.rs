//! Decides whether the guest of an adopted instance runs, sleeps or stops.

use super::AdoptInstance;
use crate::billing::budget;
use crate::compute::instance::sleep::hold;
use crate::compute::instance::{self, DesiredState, Instance, InstanceStage, InstanceState, power};
use crate::storage::loss;
use crate::{Reason, Refusal, State, resource};

/// Keeps the guest running or stopped as it is, unless a spending limit stops it.
pub(super) fn follow_power(state: &mut State, mut instance: Instance, is_running: bool) {
    instance.desired = DesiredState::Stopped;
    instance.state = InstanceState::Stopped;
    instance.stage = InstanceStage::None;
    instance.force = false;
    instance.reason.clear();
    if !is_running || power::start(state, instance.clone()).is_err() {
        instance.state = InstanceState::Stopping;
        instance::store(state, instance);
    }
}

/// Takes back the stop of an instance that should run. Call it once the instance has its volumes,
/// because one that was missing on the former host has kept it from starting.
pub(super) fn avoid_stop(state: &mut State, command: &AdoptInstance) -> Result<(), Refusal> {
    let adopted = resource::get::<Instance>(state, &command.id)?.clone();
    if adopted.desired != DesiredState::Stopped {
        return Ok(());
    }
    let mut running = Instance {
        desired: DesiredState::Running,
        state: InstanceState::Running,
        stage: InstanceStage::Running,
        ..adopted.clone()
    };
    // Any sleep that the state knows of is that of the copy on the former host.
    if let Some(sleep) = &mut running.sleep {
        sleep.last.is_asleep = false;
    }
    if command.is_running && must_sleep(state, &running) && hold::is_possible(state, &running) {
        // A new placement or generation ends a request to sleep, so the hold comes afterwards.
        instance::store(state, running);
        let stored = resource::get::<Instance>(state, &command.id)?.clone();
        hold::begin(state, stored);
    } else {
        follow_power(state, adopted, true);
    }
    Ok(())
}

/// Returns whether the instance's project is halted, in a way that lets its guests keep their memory.
fn must_sleep(state: &State, instance: &Instance) -> bool {
    let project = instance.project;
    let keeps_memory = budget::sleeps_at_limit(state, project)
        || power::limit_reason(state, project) == Reason::OutsideHours;
    budget::is_halted(state, project) && keeps_memory && !loss::lacks_disk(state, instance)
}
