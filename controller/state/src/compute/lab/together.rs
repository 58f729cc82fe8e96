//! A lab sleeps and wakes as a whole. Its members' hosts report when they are idle, and never put them
//! to sleep for that by themselves.
//!
//! A sleep spreads only with a request, and a wake only from a member that has no request to carry
//! out. So a report that crosses a request cannot undo it.

use nube_types::{InstanceId, LabId, ProjectId};

use super::change::{ChangeLab, LabEdit};
use crate::billing::budget;
use crate::cluster::event::Note;
use crate::compute::instance;
use crate::compute::instance::admission::{self, Action};
use crate::compute::instance::sleep::{self, Request};
use crate::{Command, DesiredState, Instance, Outcome, Refusal, State};

fn lab_of(state: &State, id: InstanceId) -> Option<LabId> {
    Some(state.instances.get(&id)?.member()?.lab)
}

/// Returns the members that run or sleep.
fn up_members(state: &State, lab: LabId) -> Vec<Instance> {
    let members = super::members(state, lab)
        .into_iter()
        .map(|(_, member)| member);
    members.filter(|member| member.is_up()).cloned().collect()
}

/// Requests a sleep or a wake of the instance, and of the rest of its lab.
pub(crate) fn request(
    state: &mut State,
    project: ProjectId,
    id: InstanceId,
    request: Request,
) -> Result<Outcome, Refusal> {
    let Some(lab) = lab_of(state, id) else {
        return sleep::request(state, project, id, request);
    };
    state.atomically(|state| {
        let outcome = sleep::request(state, project, id, request)?;
        request_of_all(state, lab, request)?;
        Ok(outcome)
    })
}

pub(super) fn request_of_all(
    state: &mut State,
    lab: LabId,
    request: Request,
) -> Result<(), Refusal> {
    for member in up_members(state, lab) {
        sleep::request(state, member.project, member.id, request)?;
    }
    Ok(())
}

/// Puts a VM and the rest of its lab to sleep, until there is room for them again.
pub(crate) fn sleep_for_lesson(state: &mut State, instance: Instance) {
    let members = lab_of(state, instance.id).map_or(vec![instance], |lab| up_members(state, lab));
    for mut member in members {
        let can_sleep = admission::check(state, &member, Action::Sleep).is_ok()
            && sleep::check_able(state, &member).is_ok();
        if can_sleep && !member.is_asleep() && !member.is_held_asleep() {
            member
                .sleep
                .get_or_insert_default()
                .ask(Request::SleepUntilWoken, state.time);
            if let Some(room) = &mut member.room {
                room.resumes = room.is_vm;
            }
            let note = Note::of_instance("instance.state", state, member.project, member.id);
            state
                .notes
                .push(note.detail("it is put to sleep, because a lesson needs its memory"));
            instance::store(state, member);
        }
    }
}

/// Wakes the members that sleep or are about to, unless they are held.
pub(super) fn wake_all(state: &mut State, lab: LabId) {
    for mut member in up_members(state, lab) {
        let may_wake = !member.is_held_asleep() && !budget::is_halted(state, member.project);
        if let Some(sleep) = &mut member.sleep
            && may_wake
            && sleep.is_asleep_or_about_to()
        {
            sleep.ask(Request::Wake, state.time);
            instance::store(state, member);
        }
    }
}

/// Wakes the lab of an instance that has woken or is being started.
pub(crate) fn wake_with(state: &mut State, id: InstanceId) {
    if let Some(lab) = lab_of(state, id) {
        wake_all(state, lab);
    }
}

/// Lets the lab follow the journal entry that was just applied to one of its members. `was_resting`
/// says whether that one slept before, or was awake only for its host's work.
pub(crate) fn follow_report(state: &mut State, id: InstanceId, was_resting: bool) {
    let member = state
        .instances
        .get(&id)
        .filter(|instance| instance.member().is_some() && instance.is_up());
    let Some(sleep) = member.and_then(|member| member.sleep.as_ref()) else {
        return;
    };
    if let Some(lab) = lab_of(state, id).filter(|_| sleep.last.is_idle) {
        sleep_if_idle(state, lab);
    } else if sleep.pending.is_none()
        && (sleep.wants_room_for_use() || (was_resting && !sleep.is_asleep_or_about_to()))
    {
        wake_with(state, id);
    }
}

/// Returns the members that should fall asleep now. There are none while one is busy or cannot sleep.
fn due_for_sleep(state: &State, lab: LabId) -> Vec<&Instance> {
    let mut idle = Vec::new();
    for (_, member) in super::members(state, lab) {
        if member.desired != DesiredState::Running || member.state == crate::InstanceState::Failed {
            continue;
        }
        match member.sleep.as_ref().filter(|_| member.is_up()) {
            Some(sleep) if sleep.is_asleep_or_about_to() => {}
            Some(sleep)
                if sleep.last.is_idle
                    && sleep.pending.is_none()
                    && !member.is_catching_up(state.time) =>
            {
                idle.push(member)
            }
            _ => return Vec::new(),
        }
    }
    let can_sleep = |member: &&Instance| {
        admission::check(state, member, Action::Sleep).is_ok()
            && sleep::check_able(state, member).is_ok()
    };
    if idle.iter().all(can_sleep) {
        idle
    } else {
        Vec::new()
    }
}

pub(super) fn sleep_if_idle(state: &mut State, lab: LabId) {
    for mut member in Vec::from_iter(due_for_sleep(state, lab).into_iter().cloned()) {
        member
            .sleep
            .get_or_insert_default()
            .ask(Request::Sleep, state.time);
        instance::store(state, member);
    }
}

/// Finds the labs that have become idle without a report of idleness, as when their last busy member
/// has stopped.
pub(crate) fn plan(state: &State) -> impl Iterator<Item = Command> {
    let due = state
        .labs
        .iter()
        .filter(|lab| !due_for_sleep(state, lab.id).is_empty());
    due.map(|lab| {
        Command::ChangeLab(Box::new(ChangeLab {
            project: lab.project,
            id: lab.id,
            change: LabEdit::SleepIfIdle,
        }))
    })
}
