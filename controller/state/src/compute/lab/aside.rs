//! A reset sets aside the members that their lab no longer has: they are stopped, and keep their disks.
//! An undo of a class's reset puts each member back where it was.

use nube_types::{LabId, TimestampMs};

use super::Lab;
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::{self, power};
use crate::{DesiredState, Instance, Refusal, State, resource};

/// Sets aside the members that the definition lacks, and brings the others back.
pub(super) fn follow_definition(state: &mut State, id: LabId) -> Result<(), Refusal> {
    let (definition, _) = resource::get::<Lab>(state, &id)?.definition(state)?;
    let members = super::members(state, id).into_iter();
    let misplaced =
        members.filter(|(name, member)| definition.server(name).is_none() != member.is_aside());
    toggle_aside(
        state,
        id,
        Vec::from_iter(misplaced.map(|(_, member)| member.clone())),
    );
    Ok(())
}

/// Sets aside the members that have joined since this time, and brings back those that have left.
pub(super) fn undo(state: &mut State, id: LabId, since: TimestampMs) {
    // The first members have joined with the lab, and no reset has brought them.
    let created_at = state.labs.get(&id).map(|lab| lab.created_at);
    let members = super::members(state, id)
        .into_iter()
        .map(|(_, member)| member);
    let changed = members.filter(|member| {
        member
            .member()
            .is_some_and(|place| place.since >= since && Some(place.since) != created_at)
    });
    toggle_aside(state, id, Vec::from_iter(changed.cloned()));
}

/// Sets each of these members aside, or brings it back. It then runs if the rest of its lab does.
fn toggle_aside(state: &mut State, id: LabId, members: Vec<Instance>) {
    let is_running = |(_, member): &(&str, &Instance)| {
        !member.is_aside() && member.desired == DesiredState::Running
    };
    let lab_runs = super::members(state, id).iter().any(is_running);
    for mut member in members {
        if let Some(place) = member
            .wiring
            .as_mut()
            .and_then(|wiring| wiring.member.as_mut())
        {
            place.is_aside = !place.is_aside;
            place.since = state.time;
        }
        instance::store(state, member.clone());
        if member.is_aside() {
            power::stop(state, member, false, "its lab no longer has it".to_owned());
        } else if lab_runs
            && member.desired == DesiredState::Stopped
            && admission::check(state, &member, Action::Start).is_ok()
        {
            power::start_unless_limited(state, member);
        }
    }
}
