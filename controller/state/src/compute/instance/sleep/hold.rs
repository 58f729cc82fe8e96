//! Holds instances asleep at a hard limit, outside their class's hours, and while their class
//! collects. A held instance is not metered, whatever its host reports, so one that does not fall
//! asleep is stopped, or released if only a collection holds it.

use nube_billing::EndReason;
use nube_types::{InstanceId, ProjectId, TimestampMs};

use super::{Request, Sleep};
use crate::billing::usage;
use crate::cluster::operation::moves;
use crate::compute::instance::{self, Instance, power};
use crate::compute::room;
use crate::identity::class::collection;
use crate::{Command, Outcome, Refusal, State};

/// A held instance that is still awake after this time is stopped. A host may have to save a whole
/// class at once, which takes minutes on a slow disk. The brief wakes for changes of its keys, discs
/// and volumes are added up, or they would be free compute without an end.
pub const SAVE_MS: u64 = 15 * 60_000;

enum Step {
    Release,
    /// A stream that was opened just before the limit has woken it.
    SleepAgain,
    Stop,
}

impl Instance {
    /// Returns whether it is held. Its host may not have put it to sleep yet.
    pub fn is_held_asleep(&self) -> bool {
        self.sleep
            .as_ref()
            .is_some_and(|sleep| sleep.after_hold.is_some())
    }
}

/// Returns whether the instance can be held asleep instead of being stopped.
pub(crate) fn is_possible(state: &State, instance: &Instance) -> bool {
    let can_be_saved = || {
        !instance.is_paused()
            && moves::begun(state, instance.id).is_none()
            && super::check_able(state, instance).is_ok()
    };
    instance.is_up() && (instance.is_asleep() || instance.is_held_asleep() || can_be_saved())
}

/// Returns whether the instance is held only for a collection, and wakes afterwards. Such an instance
/// keeps its room.
pub fn is_brief(state: &State, instance: &Instance) -> bool {
    let after_hold = instance.sleep.as_ref().and_then(|sleep| sleep.after_hold);
    after_hold == Some(Request::Wake) && !super::is_limited(state, instance)
}

/// Ends the instance's billed run, asks it to sleep, and remembers what it does after the hold.
pub(crate) fn begin(state: &mut State, mut instance: Instance) {
    if instance.is_held_asleep() {
        // A limit frees the room that the instance has kept during a collection.
        room::review(state, instance.id);
        return;
    }
    usage::close(state, instance.id, state.time, EndReason::Slept);
    let sleep = instance.sleep.get_or_insert_default();
    let sleeps_when_idle = sleep.last.is_asleep && sleep.pending.is_none();
    sleep.after_hold = Some(match sleep.request {
        Request::Wake if sleeps_when_idle => Request::Sleep,
        request => request,
    });
    sleep.held_awake_ms = sleep.last.is_asleep.then_some(0);
    sleep.ask(Request::SleepUntilWoken, state.time);
    instance::store(state, instance);
}

/// Makes the project's held instances sleep on after their release, until something wakes them.
pub(crate) fn stay_asleep_afterwards(state: &mut State, project: ProjectId) {
    let held = state
        .instances_of(project, None)
        .filter(|instance| instance.is_held_asleep());
    for instance in Vec::from_iter(held.cloned()) {
        set_awake_afterwards(state, instance, false);
    }
}

/// Decides whether a held instance wakes at its release.
pub(crate) fn set_awake_afterwards(state: &mut State, mut instance: Instance, is_awake: bool) {
    let after_hold = &mut instance.sleep.get_or_insert_default().after_hold;
    if is_awake {
        *after_hold = Some(Request::Wake);
    } else if *after_hold == Some(Request::Wake) {
        *after_hold = Some(Request::Sleep);
    }
    instance::store(state, instance);
}

fn due_step(state: &State, instance: &Instance) -> Option<Step> {
    let sleep = instance
        .sleep
        .as_ref()
        .filter(|_| instance.is_held_asleep())?;
    if super::is_limited(state, instance) {
        // An instance that was lost with its host is not stopped, so that step would be due for ever.
        return enforcing_step(state, instance, sleep).filter(|_| !power::is_lost(state, instance));
    }
    if !collection::is_being_collected(state, instance) {
        return Some(Step::Release);
    }
    // A collection alone never stops an instance.
    match enforcing_step(state, instance, sleep) {
        Some(Step::Stop) => Some(Step::Release),
        step => step,
    }
}

/// Returns the step that keeps a held instance from running.
fn enforcing_step(state: &State, instance: &Instance, sleep: &Sleep) -> Option<Step> {
    if !instance.is_up() {
        return Some(Step::Stop);
    }
    let is_awake = !sleep.last.is_asleep;
    let has_failed = is_awake && sleep.pending.is_none() && !sleep.last.problem.is_empty();
    // A request's number is its time. A host that was out of reach gets the whole time again.
    let node = state
        .nodes
        .get(&instance.node)
        .filter(|node| node.reachable)?;
    let asked_at = TimestampMs(sleep.pending.unwrap_or(0).max(sleep.last.at_ms));
    let awake_ms = state.time.since_ms(asked_at.max(node.reachable_since));
    let is_overdue = is_awake
        && awake_ms + sleep.held_awake_ms.unwrap_or(0) > SAVE_MS
        && moves::of_instance(state, instance.id).is_none();
    if has_failed || is_overdue {
        return Some(Step::Stop);
    }
    (sleep.request != Request::SleepUntilWoken).then_some(Step::SleepAgain)
}

/// Returns the commands that the leader must propose.
pub(crate) fn plan(state: &State) -> impl Iterator<Item = Command> {
    let held = state
        .derived
        .held_asleep
        .iter()
        .filter_map(|id| state.instances.get(id));
    held.filter(|instance| due_step(state, instance).is_some())
        .map(|instance| Command::ReviewHold(instance.id))
}

/// Takes the step that is due, if there is one.
pub(crate) fn review(state: &mut State, id: InstanceId) -> Result<Outcome, Refusal> {
    let Some(instance) = state.instances.get(&id).cloned() else {
        return Ok(Outcome::Done);
    };
    match due_step(state, &instance) {
        None => {}
        Some(Step::Release) => release(state, instance),
        Some(Step::SleepAgain) => super::hibernate_again(state, id),
        Some(Step::Stop) => power::stop_for_limit(state, instance),
    }
    Ok(Outcome::Done)
}

fn release(state: &mut State, mut instance: Instance) {
    let sleep = instance.sleep.get_or_insert_default();
    let request = sleep.after_hold.take().unwrap_or_default();
    sleep.held_awake_ms = None;
    sleep.ask(request, state.time);
    if instance.is_up() && !instance.is_asleep() {
        super::continue_run(state, &mut instance, state.time);
    }
    instance::store(state, instance);
}
