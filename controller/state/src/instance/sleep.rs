//! Sleeping instances. They stay `running`. Their host decides when they sleep and wake, and its
//! journal reaches the ledger in order and with its own times, also long afterwards.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_billing::{EndReason, Subject, UsageInterval};
use nube_types::sleep::{Entry, Policy, RESOURCE_PREFIX};
use nube_types::{InstanceId, Mib, NodeId, PlacementEpoch, ProjectId, TimestampMs};

use super::{DesiredState, Instance, InstanceState};
use crate::budget::{self, Action};
use crate::event::Note;
use crate::node::bounded;
use crate::operation::moves;
use crate::{Kind, Outcome, Refusal, State, hardware, instance, ledger, usage};

/// The state of a VM's devices, such as its video memory.
const DEVICES_MIB_MAX: u64 = 64;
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
    /// Its time is the cluster's, and that of the last sleep or wake.
    #[n(3)]
    pub last: Entry,
    /// The host's and the cluster's time of the last report, whose entries are applied one by one.
    #[n(4)]
    clocks: (u64, u64),
    /// When an entry last arrived late, so that more may follow.
    #[n(5)]
    late_at: Option<TimestampMs>,
}

impl Sleep {
    pub(super) fn with(policy: Policy) -> Box<Self> {
        Box::new(Self {
            policy,
            ..Self::default()
        })
    }

    /// Numbered by time, so that a restored cluster's requests are new to the host.
    pub(super) fn ask(&mut self, request: Request, now: TimestampMs) {
        let last = self.pending.unwrap_or(self.last.request);
        (self.request, self.pending) = (request, Some(now.0.max(last.saturating_add(1))));
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportSleep {
    #[n(0)]
    pub node: NodeId,
    /// By the host's clock.
    #[n(1)]
    pub sent_at_ms: u64,
    /// One each, because a log entry has at most one transition per subject.
    #[n(2)]
    pub entries: BTreeMap<InstanceId, (PlacementEpoch, Entry)>,
}

impl Instance {
    /// As far as its host has reported.
    pub fn is_asleep(&self) -> bool {
        self.sleep.as_ref().is_some_and(|it| it.last.is_asleep)
    }

    /// No traffic wakes it. This holds from the request on, and through brief wakes.
    pub(crate) fn is_hibernated(&self) -> bool {
        self.sleep
            .as_ref()
            .is_some_and(|it| it.request == Request::SleepUntilWoken)
    }

    pub fn is_billed_asleep(&self) -> bool {
        self.is_asleep() && self.is_up()
    }

    /// Also after a stop, because its journal may still report a wake from before that.
    pub(crate) fn has_sleep_runs(&self) -> bool {
        self.is_asleep()
            && matches!(
                self.state,
                InstanceState::Running | InstanceState::Stopping | InstanceState::Deleting
            )
    }

    /// Its journal from an outage is being applied, so its charges are not known yet.
    pub(crate) fn is_catching_up(&self, now: TimestampMs) -> bool {
        self.sleep
            .as_ref()
            .and_then(|it| it.late_at)
            .is_some_and(|at| now.since_ms(at) < LATE_MS)
    }

    fn is_up(&self) -> bool {
        (self.desired, self.state) == (DesiredState::Running, InstanceState::Running)
    }

    pub fn sleep_policy(&self) -> Option<Policy> {
        self.sleep.as_ref()?.policy.clone().unless_default()
    }

    /// What a sleeping VM does not use of its reservation.
    pub(crate) fn freed_memory(&self) -> Mib {
        let is_saved =
            self.is_billed_asleep() && self.sleep.as_ref().is_some_and(|it| it.last.saved_mib > 0);
        if is_saved { self.memory } else { Mib(0) }
    }
}

/// Why an instance does not go to sleep.
pub fn check_able(state: &State, instance: &Instance) -> Result<(), Refusal> {
    let refuse = |why| Err(Refusal::conflict(Kind::Instance, &instance.name, why));
    if instance.rescue().is_some() {
        return refuse("cannot sleep in rescue; end that first");
    }
    if !state
        .nodes
        .get(&instance.node)
        .is_some_and(hardware::has_current_agent)
    {
        return refuse("cannot sleep until the operator upgrades its host's agent");
    }
    // Any client causes wakes, and must not use up the room for launches.
    ledger::check_share(state, instance.project, 2)
}

/// Called when the ledger has room again, so that hosts get the policies that were withheld.
pub(crate) fn resend_policies(state: &mut State) {
    let all = state
        .instances
        .iter()
        .filter(|it| it.sleep.is_some() && it.is_up());
    for (node, id) in Vec::from_iter(all.map(|it| (it.node, it.id))) {
        crate::change_log::notify_node(state, node, Some(id));
    }
}

fn is_limited(state: &State, instance: &Instance) -> bool {
    budget::in_force(state, instance.project) == Some(Action::Stop)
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
    }
    if !instance.is_up() {
        return Err(Refusal::WrongState {
            name: instance.name,
            state: instance.state.word().to_owned(),
            advice: "only a running instance sleeps and wakes; start it first".to_owned(),
        });
    }
    if request != Request::Wake {
        moves::check_still(state, &instance)?;
        check_able(state, &instance)?;
        instance.sleep.get_or_insert_default();
    }
    if let Some(sleep) = &mut instance.sleep {
        sleep.ask(request, state.time);
    }
    instance::store(state, instance);
    Ok(Outcome::Instances(vec![id]))
}

/// Called after a cold move has started the instance again.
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

/// The last entry that is applied. `None` unless this host's journal counts.
pub fn acknowledged(state: &State, id: InstanceId, place: (NodeId, PlacementEpoch)) -> Option<u64> {
    state.nodes.get(&place.0).filter(|it| {
        !it.fenced && !it.trust.gone && crate::version::of(state) >= crate::version::SLEEP
    })?;
    let instance = state
        .instances
        .get(&id)
        .filter(|it| (it.node, it.epoch) == place && it.state != InstanceState::Deleted)?;
    // A restored state may be older than the instance's first sleep.
    Some(instance.sleep.as_ref().map_or(0, |it| it.last.sequence))
}

pub(crate) fn report(state: &mut State, command: &ReportSleep) -> Result<Outcome, Refusal> {
    for (id, (epoch, entry)) in &command.entries {
        let is_new =
            acknowledged(state, *id, (command.node, *epoch)).is_some_and(|it| it < entry.sequence);
        let Some(mut instance) = state.instances.get(id).filter(|_| is_new).cloned() else {
            continue;
        };
        let saved_max = instance.memory.0 + instance.memory.0 / 64 + DEVICES_MIB_MAX;
        let sleep = instance.sleep.get_or_insert_default();
        if sleep.clocks.0 != command.sent_at_ms {
            sleep.clocks = (command.sent_at_ms, state.time.0);
        }
        let at_ms = sleep
            .clocks
            .1
            .saturating_sub(sleep.clocks.0.saturating_sub(entry.at_ms));
        sleep.late_at = (state.time.since_ms(TimestampMs(at_ms)) > LATE_MS).then_some(state.time);
        let is_change = sleep.last.is_asleep != entry.is_asleep;
        let is_new_problem =
            !entry.problem.is_empty() && (is_change || entry.problem != sleep.last.problem);
        sleep.pending.take_if(|it| *it <= entry.request);
        if sleep.pending.is_none() && !entry.is_asleep && !entry.is_brief {
            sleep.request = Request::Wake;
        }
        sleep.last = Entry {
            at_ms: if is_change {
                at_ms.max(sleep.last.at_ms)
            } else {
                sleep.last.at_ms
            },
            saved_mib: entry.saved_mib.min(saved_max),
            cause: bounded(&entry.cause),
            problem: bounded(&entry.problem),
            ..*entry
        };
        let at = TimestampMs(sleep.last.at_ms);
        if is_change {
            match entry.is_asleep {
                true => usage::close(state, *id, at, EndReason::Slept),
                false => continue_run(state, &mut instance, at),
            }
            meter(state, &instance, at, EndReason::Woke);
        }
        let note = Note::of_instance("instance.state", state, instance.project, *id);
        instance::store(state, instance);
        state
            .notes
            .extend(is_new_problem.then(|| note.detail(bounded(&entry.problem))));
    }
    Ok(Outcome::Done)
}

/// A guest that wakes to shut down is billed as any other that does.
fn continue_run(state: &mut State, instance: &mut Instance, at: TimestampMs) {
    let overrun = state.overruns.get(&instance.id).filter(|it| at < it.until);
    let is_billed = instance.is_up() && !instance.is_paused() || overrun.is_some();
    let resource = overrun.map_or(&instance.instance_type, |it| &it.resource);
    let run = usage::next_at(state, instance, (instance.id.into(), resource), at);
    if let Some(run) = run.filter(|_| is_billed && !is_limited(state, instance)) {
        instance.runs = run.run;
        usage::add(state, run);
    }
}

/// Opens or closes the runs of the time asleep and of the saved memory.
fn meter(state: &mut State, instance: &Instance, at: TimestampMs, why: EndReason) {
    let saved_mib = instance.sleep.as_ref().map_or(0, |it| it.last.saved_mib);
    let asleep = format!("{RESOURCE_PREFIX}{}", instance.instance_type);
    // After a stop, only the journal opens runs, and only within the overrun, which will end them.
    let overrun = state.overruns.get(&instance.id).filter(|it| at < it.until);
    let may_open = instance.is_up() || why == EndReason::Woke && overrun.is_some();
    for (subject, resource, size) in [
        (Subject::Asleep(instance.id), asleep.as_str(), 1),
        (Subject::Memory(instance.id), nube_billing::DISK, saved_mib),
    ] {
        if !instance.has_sleep_runs() || why == EndReason::HostLost || size == 0 {
            usage::close(state, subject, at, why);
        } else if may_open
            && let Some(run) = usage::next_at(state, instance, (subject, resource), at)
        {
            usage::add(state, UsageInterval { size, ..run });
        }
    }
}

/// Charges what a start that has ended in its sleep lacks of the minimum time.
fn settle_minimum(state: &mut State, instance: &mut Instance) {
    let last = usage::newest(state, instance.id.into());
    let run =
        last.and_then(|it| usage::next_at(state, instance, (it.subject, &it.resource), state.time));
    let minimum = state
        .prices
        .version_at(state.time)
        .map_or(0, |it| it.minimum_seconds);
    let is_owed =
        |it: &UsageInterval| it.earlier_seconds.is_some() && it.short_of(minimum, state.time) > 0;
    if let Some(mut run) = run.filter(|it| is_owed(it) && !is_limited(state, instance)) {
        run.close(state.time, state.index, EndReason::Stopped);
        instance.runs = run.run;
        usage::add(state, run);
    }
}

/// Called before each change of an instance is stored.
pub(super) fn follow(state: &mut State, before: &Instance, after: &mut Instance) {
    let is_up = after.is_up();
    let Some(sleep) = &mut after.sleep else {
        return;
    };
    // A boot that its owner has not asked for does not end a sleep until woken.
    let keeps_request = crate::version::of(state) >= crate::version::V3
        && sleep.request == Request::SleepUntilWoken
        && after.desired == DesiredState::Running;
    let has_moved_live = is_up && before.node != after.node;
    if has_moved_live && sleep.pending.is_none() && (sleep.last.is_brief || sleep.last.is_asleep) {
        let again = if sleep.request == Request::Wake {
            Request::Sleep
        } else {
            sleep.request
        };
        sleep.ask(again, state.time);
    } else if !has_moved_live && (!is_up && !keeps_request || before.generation != after.generation)
    {
        (sleep.request, sleep.pending) = (Request::Wake, None);
    }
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
    let (at, why) = match state.nodes.get(&before.node) {
        Some(it) if (!it.reachable || it.trust.gone) && !after.is_billed_asleep() => {
            (it.last_seen, EndReason::HostLost)
        }
        _ if after.desired == DesiredState::Deleted => (state.time, EndReason::DeleteRequested),
        _ => (state.time, EndReason::Stopped),
    };
    meter(state, after, at, why);
}
