//! Sleeping instances. They stay `running`. Their host decides when they sleep and wake, and its
//! journal reaches the ledger in order and with its own times, also long afterwards.

pub mod hold;
mod rounding;
mod runs;

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::ability::Ability;
use nube_types::sleep::{Entry, Policy};
use nube_types::{InstanceId, Mib, NodeId, PlacementEpoch, ProjectId, TimestampMs};

use self::runs::{continue_run, meter, settle_minimum};
use super::{DesiredState, Instance, InstanceState};
use crate::billing::budget;
use crate::billing::{ledger, usage};
use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::cluster::operation::moves;
use crate::compute::instance;
use crate::compute::instance::admission;
use crate::compute::lab::together;
use crate::{Kind, Outcome, Refusal, State};

/// The most that the state of a VM's devices, such as its video memory, adds to its saved memory.
const DEVICES_MIB_MAX: u64 = 64;
/// Saved memory may also exceed the guest's memory by one part in this many.
const SAVED_OVERHEAD_DIVISOR: u64 = 64;
/// Sleeps may fill one of this many equal shares of a project's room in the ledger.
const LEDGER_SHARES: u64 = 2;
/// A journal entry that is older than this when it is applied counts as late.
const LATE_MS: u64 = 5_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Request {
    #[default]
    #[n(0)]
    Wake,
    #[n(1)]
    Sleep,
    #[n(2)]
    SleepUntilWoken,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Sleep {
    #[n(0)]
    pub policy: Policy,
    #[n(1)]
    pub request: Request,
    /// The request's number, while the host has not dealt with it.
    #[n(2)]
    pub pending: Option<u64>,
    /// The last applied entry. Its time is that of the last sleep or wake, by the cluster's clock.
    #[n(3)]
    pub last: Entry,
    /// The host's and the cluster's time of the last report, whose entries are applied one by one.
    #[n(4)]
    clocks: (u64, u64),
    /// When an entry last arrived late, so that more may follow.
    #[n(5)]
    late_at: Option<TimestampMs>,
    /// The request that follows the release, while a limit, class hours or a collection holds the
    /// instance asleep.
    #[n(6)]
    after_hold: Option<Request>,
    /// The sum of its finished wakes during that hold. It is `None` until it has slept in the hold.
    #[n(7)]
    held_awake_ms: Option<u64>,
    /// The time awake minus the billed time, over the wakes that have ended. See [`rounding`].
    #[n(8)]
    unbilled_ms: Option<i64>,
}

impl Sleep {
    pub(super) fn with(policy: Policy) -> Box<Self> {
        Box::new(Self {
            policy,
            ..Self::default()
        })
    }

    /// Records a request. Its number is a time, so a restored cluster's requests are new to hosts.
    pub(crate) fn ask(&mut self, request: Request, now: TimestampMs) {
        let last = self.pending.unwrap_or(self.last.request);
        self.request = request;
        self.pending = Some(now.0.max(last.saturating_add(1)));
    }

    /// Returns whether the instance sleeps, or will after its pending request or its brief wake.
    pub(crate) fn is_asleep_or_about_to(&self) -> bool {
        match self.pending {
            Some(_) => self.request != Request::Wake,
            None => self.last.is_asleep || self.last.is_brief,
        }
    }

    /// Returns whether its host has asked for room, because traffic or its owner wakes it.
    pub(crate) fn wants_room_for_use(&self) -> bool {
        self.last.is_asleep && self.last.wants_room && !self.last.wants_room_for_work
    }

    /// Converts a time of the host's journal to the cluster's clock. All entries of one report are
    /// converted with the same pair of clock readings.
    fn cluster_time_ms(&mut self, entry_at_ms: u64, sent_at_ms: u64, now: TimestampMs) -> u64 {
        let (last_sent_at_ms, _) = self.clocks;
        if last_sent_at_ms != sent_at_ms {
            self.clocks = (sent_at_ms, now.0);
        }
        let (host_ms, cluster_ms) = self.clocks;
        let age_ms = host_ms.saturating_sub(entry_at_ms);
        cluster_ms.saturating_sub(age_ms)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportSleep {
    #[n(0)]
    pub node: NodeId,
    /// The time is by the host's clock.
    #[n(1)]
    pub sent_at_ms: u64,
    /// Each instance has one entry, because a log entry has at most one transition per subject.
    #[n(2)]
    pub entries: BTreeMap<InstanceId, (PlacementEpoch, Entry)>,
}

impl Instance {
    /// Returns whether the instance sleeps, as far as its host has reported.
    pub fn is_asleep(&self) -> bool {
        self.sleep
            .as_ref()
            .is_some_and(|sleep| sleep.last.is_asleep)
    }

    /// Returns whether no traffic wakes it. This holds from the request on, through brief wakes.
    pub(crate) fn is_hibernated(&self) -> bool {
        self.sleep
            .as_ref()
            .is_some_and(|sleep| sleep.request == Request::SleepUntilWoken)
    }

    pub fn is_billed_asleep(&self) -> bool {
        self.is_asleep() && self.is_up()
    }

    /// Returns whether the runs of its sleep stay open. They do so after a stop too, because its
    /// journal may still report a wake from before the stop.
    pub(crate) fn has_sleep_runs(&self) -> bool {
        self.is_asleep()
            && matches!(
                self.state,
                InstanceState::Running | InstanceState::Stopping | InstanceState::Deleting
            )
    }

    /// Returns whether its journal from an outage is being applied, so its charges are not known.
    pub(crate) fn is_catching_up(&self, now: TimestampMs) -> bool {
        self.sleep
            .as_ref()
            .and_then(|sleep| sleep.late_at)
            .is_some_and(|at| now.since_ms(at) < LATE_MS)
    }

    pub(crate) fn is_up(&self) -> bool {
        (self.desired, self.state) == (DesiredState::Running, InstanceState::Running)
    }

    pub fn sleep_policy(&self) -> Option<Policy> {
        self.sleep.as_ref()?.policy.clone().unless_default()
    }

    pub(crate) fn has_saved_memory(&self) -> bool {
        self.is_billed_asleep()
            && self
                .sleep
                .as_ref()
                .is_some_and(|sleep| sleep.last.saved_mib > 0)
    }

    /// Returns the memory that a sleeping VM does not use of the reservation that it keeps.
    pub(crate) fn freed_memory(&self) -> Mib {
        if self.has_saved_memory() && self.room.is_none() {
            self.memory
        } else {
            Mib(0)
        }
    }
}

/// Refuses if the instance cannot go to sleep, whether on request or when it is idle.
pub fn check_able(state: &State, instance: &Instance) -> Result<(), Refusal> {
    let refuse = |why| Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    if instance.device_need().is_some() {
        return refuse("has a device of its host, so it cannot sleep; stop it instead");
    }
    if instance.rescue().is_some() {
        return refuse("cannot sleep in rescue; end that first");
    }
    if !state.host_can(instance.node, Ability::Sleeps) {
        return refuse("cannot sleep until the operator upgrades its host's agent");
    }
    // Any client causes wakes, and must not use up the room for launches.
    ledger::check_share(state, instance.project, LEDGER_SHARES)
}

/// Sends hosts the policies that were withheld while the ledger had no room.
pub(crate) fn resend_policies(state: &mut State) {
    let sleepers = state
        .instances
        .iter()
        .filter(|instance| instance.sleep.is_some() && instance.is_up());
    for (node, id) in Vec::from_iter(sleepers.map(|instance| (instance.node, instance.id))) {
        crate::change_log::notify_node(state, node, Some(id));
    }
}

fn is_limited(state: &State, instance: &Instance) -> bool {
    budget::is_halted(state, instance.project)
}

pub(crate) fn request(
    state: &mut State,
    project: ProjectId,
    id: InstanceId,
    request: Request,
) -> Result<Outcome, Refusal> {
    let mut instance = instance::living(state, project, id)?.clone();
    if is_limited(state, &instance) {
        budget::check_limit(state, project)?;
        if request == Request::Wake {
            crate::compute::timetable::check_open(state, &instance)?;
        }
    }
    if !instance.is_up() {
        return Err(Refusal::WrongState {
            name: instance.name,
            state: instance.state.word().to_owned(),
            advice: "only a running instance sleeps and wakes; start it first".to_owned(),
        });
    }
    if request != Request::Wake {
        admission::check(state, &instance, admission::Action::Sleep)?;
        check_able(state, &instance)?;
        instance.sleep.get_or_insert_default();
    }
    if let Some(sleep) = &mut instance.sleep {
        match &mut sleep.after_hold {
            // The limit was just lifted, and the release follows.
            Some(after_hold) => *after_hold = request,
            None => sleep.ask(request, state.time),
        }
    }
    instance::store(state, instance);
    Ok(Outcome::Instances(vec![id]))
}

/// Asks an instance to sleep until woken, after a cold move has started it again.
pub(crate) fn hibernate_again(state: &mut State, id: InstanceId) {
    let started = state
        .instances
        .get(&id)
        .filter(|instance| instance.desired == DesiredState::Running);
    if let Some(mut instance) = started.cloned() {
        instance
            .sleep
            .get_or_insert_default()
            .ask(Request::SleepUntilWoken, state.time);
        instance::store(state, instance);
    }
}

pub(crate) fn note(state: &State, project: ProjectId, id: InstanceId, request: Request) -> Note {
    let action = if request == Request::Wake {
        "instance.wake"
    } else {
        "instance.sleep"
    };
    Note::of_instance(action, state, project, id)
}

/// Returns the sequence number of the last applied entry, or `None` if the journal of this host
/// and epoch does not count.
pub fn acknowledged(state: &State, id: InstanceId, place: (NodeId, PlacementEpoch)) -> Option<u64> {
    let (node_id, _) = place;
    state.nodes.get(&node_id).filter(|node| {
        !node.fenced
            && !node.trust.gone
            && crate::cluster::version::current(state) >= crate::cluster::version::SLEEP
    })?;
    let instance = state.instances.get(&id).filter(|instance| {
        (instance.node, instance.epoch) == place && instance.state != InstanceState::Deleted
    })?;
    // A restored state may be older than the instance's first sleep.
    Some(
        instance
            .sleep
            .as_ref()
            .map_or(0, |sleep| sleep.last.sequence),
    )
}

/// Applies the journal entries that are new, and meters each sleep or wake at the entry's own time.
pub(crate) fn report(state: &mut State, command: &ReportSleep) -> Result<Outcome, Refusal> {
    for (id, (epoch, entry)) in &command.entries {
        let is_new = acknowledged(state, *id, (command.node, *epoch))
            .is_some_and(|applied| applied < entry.sequence);
        let Some(mut instance) = state.instances.get(id).filter(|_| is_new).cloned() else {
            continue;
        };
        let Mib(memory_mib) = instance.memory;
        let saved_max = memory_mib + memory_mib / SAVED_OVERHEAD_DIVISOR + DEVICES_MIB_MAX;
        let sleep = instance.sleep.get_or_insert_default();
        let at_ms = sleep.cluster_time_ms(entry.at_ms, command.sent_at_ms, state.time);
        sleep.late_at = (state.time.since_ms(TimestampMs(at_ms)) > LATE_MS).then_some(state.time);
        let has_toggled = sleep.last.is_asleep != entry.is_asleep;
        let was_resting = sleep.last.is_asleep || sleep.last.is_brief;
        let is_new_problem =
            !entry.problem.is_empty() && (has_toggled || entry.problem != sleep.last.problem);
        // The request is no longer pending once the host has dealt with it, and a lasting wake ends
        // it.
        sleep.pending.take_if(|pending| *pending <= entry.request);
        if sleep.pending.is_none() && !entry.is_asleep && !entry.is_brief {
            sleep.request = Request::Wake;
        }
        if has_toggled && entry.is_asleep && sleep.after_hold.is_some() {
            let awake_ms = at_ms.saturating_sub(sleep.last.at_ms);
            let sum_ms = sleep.held_awake_ms.map(|sum_ms| sum_ms + awake_ms);
            sleep.held_awake_ms = sum_ms.or(Some(0));
        }
        let previous_at_ms = sleep.last.at_ms;
        sleep.last = Entry {
            at_ms: if has_toggled {
                at_ms.max(sleep.last.at_ms)
            } else {
                sleep.last.at_ms
            },
            saved_mib: entry.saved_mib.min(saved_max),
            cause: bounded(&entry.cause),
            problem: bounded(&entry.problem),
            ..*entry
        };
        if has_toggled {
            let at = rounding::billed_time(state, *id, sleep, previous_at_ms);
            match entry.is_asleep {
                true => usage::close(state, *id, at, EndReason::Slept),
                false => continue_run(state, &mut instance, at),
            }
            meter(state, &instance, at, EndReason::Woke);
        }
        let note = Note::of_instance("instance.state", state, instance.project, *id);
        instance::store(state, instance);
        if is_new_problem {
            state.notes.push(note.detail(bounded(&entry.problem)));
        }
        together::follow_report(state, *id, was_resting);
    }
    Ok(Outcome::Done)
}

/// A VM that has moved with its saved memory stays asleep. If traffic was waiting for it, it gets a
/// request to wake, because its new host has not seen that traffic.
fn arrive_asleep(state: &State, instance: &mut Instance) {
    let sleep = instance.sleep.get_or_insert_default();
    if sleep.pending.is_none() && sleep.wants_room_for_use() {
        sleep.ask(Request::Wake, state.time);
    }
}

fn arrives_asleep(state: &State, before: &Instance, after: &Instance) -> bool {
    let begun_move = moves::begun(state, after.id).and_then(|operation| operation.as_move());
    before.node != after.node && begun_move.is_some_and(|work| work.is_asleep) && after.is_up()
}

/// Returns whether the change gives the instance a placement that does not continue its sleep.
pub(crate) fn ends_with_placement(state: &State, before: &Instance, after: &Instance) -> bool {
    before.epoch != after.epoch && !arrives_asleep(state, before, after)
}

/// Updates the sleep and its runs before each change of an instance is stored.
pub(super) fn follow(state: &mut State, before: &Instance, after: &mut Instance) {
    let is_up = after.is_up();
    if arrives_asleep(state, before, after) {
        return arrive_asleep(state, after);
    }
    let Some(sleep) = &mut after.sleep else {
        return;
    };
    if after.desired != DesiredState::Running {
        sleep.after_hold = None;
    }
    // A boot that its owner has not asked for does not end a sleep until woken.
    let keeps_request = crate::cluster::version::current(state) >= crate::cluster::version::V3
        && sleep.request == Request::SleepUntilWoken
        && after.desired == DesiredState::Running;
    let has_moved_live = is_up && before.node != after.node;
    let is_request_obsolete = (!is_up && !keeps_request) || before.generation != after.generation;
    if has_moved_live && sleep.pending.is_none() && (sleep.last.is_brief || sleep.last.is_asleep) {
        // The guest arrives awake, so its new host is asked to put it to sleep again.
        let repeated_request = if sleep.request == Request::Wake {
            Request::Sleep
        } else {
            sleep.request
        };
        sleep.ask(repeated_request, state.time);
    } else if !has_moved_live && is_request_obsolete {
        sleep.request = Request::Wake;
        sleep.pending = None;
    }
    sleep.last.is_idle &= is_up && before.epoch == after.epoch;
    // No journal will report the end of this sleep.
    if before.epoch != after.epoch || after.state == InstanceState::Deleted {
        sleep.last.is_brief = false;
        if std::mem::take(&mut sleep.last.is_asleep) && is_up {
            continue_run(state, after, state.time);
        }
    }
    if before.is_asleep() && !after.is_asleep() {
        settle_minimum(state, after);
    }
    // Runs on a lost host end at its last heartbeat.
    let (at, why) = match state.nodes.get(&before.node) {
        Some(node) if (!node.reachable || node.trust.gone) && !after.is_billed_asleep() => {
            (node.last_seen, EndReason::HostLost)
        }
        _ if after.desired == DesiredState::Deleted => (state.time, EndReason::DeleteRequested),
        _ => (state.time, EndReason::Stopped),
    };
    meter(state, after, at, why);
}
