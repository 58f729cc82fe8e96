//! Ends the running time of a project's instances, at a hard limit or the end of a lesson.

use nube_billing::EndReason;
use nube_types::ProjectId;

use super::{is_stale, sleeps_at_limit};
use crate::billing::usage;
use crate::compute::instance::sleep::hold;
use crate::compute::instance::{self, DesiredState, Instance};
use crate::identity::child;
use crate::site::mail::{self, Topic};
use crate::{Reason, State};

/// Stops the instances of a project and its children, or holds them asleep.
pub(crate) fn halt_all(state: &mut State, project: ProjectId) {
    for member in Vec::from_iter(child::family(state, project)) {
        let is_affected = state.instances_of(member, None).any(|instance| {
            instance.desired == DesiredState::Running && !instance.is_held_asleep()
        });
        if is_affected && member != project {
            mail::notify(state, member, Topic::ParentLimit);
        }
        halt(state, member, sleeps_at_limit(state, member), None);
    }
}

/// Holds a student's instances asleep at the end of a lesson, and stops those that cannot sleep.
pub(crate) fn halt_outside_hours(state: &mut State, project: ProjectId) {
    halt(state, project, true, Some(Reason::OutsideHours));
    hold::stay_asleep_afterwards(state, project);
}

/// Holds the project's running instances asleep if `sleeps` is set and they can, and stops the
/// others. Without a `reason`, a stopped instance gets the reason of the project's limit.
fn halt(state: &mut State, project: ProjectId, sleeps: bool, reason: Option<Reason<'_>>) {
    let instances = state.instances_of(project, None);
    let running = instances.filter(|instance| instance.desired == DesiredState::Running);
    for instance in running.cloned().collect::<Vec<Instance>>() {
        close_unproven(state, &instance);
        match reason {
            _ if sleeps && hold::is_possible(state, &instance) => hold::begin(state, instance),
            Some(reason) => instance::power::stop_unless_lost(state, instance, reason),
            None => instance::power::stop_for_limit(state, instance),
        }
    }
    crate::billing::overrun::cut(state, project);
}

/// Ends the run of an instance whose host is silent. The tenant has not asked for the halt that
/// follows, so it must not bill time that no host has proven.
pub(crate) fn close_unproven(state: &mut State, instance: &Instance) {
    let proven = instance::observe::last_proof(state, instance);
    if is_stale(state, proven) {
        usage::close(state, instance.id, proven, EndReason::HostLost);
    }
}
