//! The reconciler's deterministic state machine. It takes events and the time, returns actions, and
//! does no I/O. Both the shell (`reconciler.rs`) and the simulator run it.
//!
//! ```text
//! Desired, Told, GuestEnded, VerbFinished, Recorded, Wake
//!    ─► instance ─► plan ─► WriteRecord ─► (Recorded) ─► Begin, Show
//! ```
//!
//! Outputs must be executed in order. After `WriteRecord` or `Forget`, an instance produces no
//! output until `Recorded` arrives, so the caller cannot start a step or report a state before its
//! record is written.

mod arrival;
mod departure;
mod exchange;
mod leases;
mod show;
mod slot;
mod slots;
mod terms;
#[cfg(test)]
mod test;

use std::collections::{BTreeMap, BTreeSet};

use nube_types::InstanceId;

use crate::driver::Recovered;
use crate::reconciler::instance::record::{Found, Record};
use crate::reconciler::instance::{Desire, DesiredInstance, Done, Verb};
use crate::reconciler::plan::{Action, LeasePermit, Plan, plan};
use crate::reconciler::report;
use crate::reconciler::report::{Change, View};
use crate::sandbox::watch::{GuestEnded, GuestExit};
use departure::Departures;
pub use exchange::{Input, Output};
use slot::{Next, Slot, Writing};
use slots::Slots;
use terms::Terms;

/// A record that could not be written is tried again this soon.
const RECORD_RETRY_MS: u64 = 1_000;

#[derive(Debug)]
pub struct Core {
    slots: Slots,
    /// Resources that the driver found and that belong to no instance.
    unexplained: Vec<String>,
    /// Whether the leader's list has come.
    listed: bool,
    terms: Terms,
    paused: BTreeSet<InstanceId>,
    incoming: BTreeMap<InstanceId, arrival::Incoming>,
    departures: Departures,
    next_token: u64,
    view: View,
    /// Time of the input being handled.
    now_ms: u64,
    outputs: Vec<Output>,
}

#[derive(Debug, PartialEq, Eq)]
enum Turn {
    /// Plan again at once.
    Again,
    /// Nothing more to do now.
    Rest,
    /// Wait for a record to be written.
    AwaitRecord,
}

impl Core {
    /// Builds the state after an agent start from the journal and what the driver found. The result
    /// is published at once, because the next start would find it again.
    pub fn recover(
        mut records: BTreeMap<InstanceId, Record>,
        found: Vec<Recovered>,
        unexplained: Vec<String>,
    ) -> Self {
        let mut slots = Slots::default();
        for found in found {
            let (spec, found) = Found::from_recovered(found);
            let id = spec.instance;
            slots.insert(
                id,
                Slot::recovered(id, records.remove(&id), found, Some(spec)),
            );
        }
        for (id, record) in records {
            slots.insert(id, Slot::recovered(id, Some(record), Found::Absent, None));
        }
        let shown = |(id, slot): (&InstanceId, &Slot)| (*id, report::observe(&slot.machine));
        let view = View {
            instances: slots.iter().map(shown).collect(),
            unknown: unexplained.clone(),
        };
        Self {
            slots,
            unexplained,
            listed: false,
            terms: Terms::default(),
            paused: BTreeSet::new(),
            incoming: BTreeMap::new(),
            departures: Departures::default(),
            next_token: 0,
            view,
            now_ms: 0,
            outputs: Vec::new(),
        }
    }

    /// Sets the deadline that a previous agent process gave the fencers during this host boot. It
    /// lets leased guests keep running, but not start.
    pub fn with_deadline(self, deadline_ms: u64) -> Self {
        Self {
            terms: Terms::with_deadline(deadline_ms),
            ..self
        }
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    /// Handles one input. `now_ms` must not decrease.
    pub fn handle(&mut self, now_ms: u64, input: Input) -> Vec<Output> {
        self.now_ms = now_ms;
        match input {
            Input::Started => {
                self.pin_images();
                self.settle_all(self.slots.keys().copied().collect());
            }
            Input::Desired {
                desired_list,
                unlisted,
                fence_epoch,
            } => self.desired(desired_list, unlisted, fence_epoch),
            Input::Lease(held) => {
                let before = self.terms.permit(now_ms, 0);
                self.terms.granted(held);
                self.prolong();
                self.follow_lease(before);
            }
            Input::Incoming(incoming) => self.expect(incoming),
            Input::Arrived { found, was_live } => self.arrived(found, was_live),
            Input::Departing(ids) => self.departures.list(ids),
            Input::Told(ids) => self.acknowledge_exits(ids),
            Input::Paused(paused) => {
                let changed = &paused ^ &self.paused;
                self.paused = paused;
                changed.into_iter().for_each(|id| self.show(id));
            }
            Input::Resuming(ids) => ids.into_iter().for_each(|id| self.show_resuming(id)),
            Input::GuestEnded(ended) => self.guest_ended(ended),
            Input::VerbFinished {
                instance,
                token,
                done,
            } => self.verb_finished(instance, token, done),
            Input::Recorded { instance, durable } => self.recorded(instance, durable),
            Input::Wake => self.wake(),
        }
        // Wake for the earliest timer of an instance, or when the lease ends if that affects any.
        let index = self.slots.index();
        let mut ends_ms = index
            .fenceable
            .iter()
            .map(|(extension_ms, _)| self.terms.ends_at_ms(*extension_ms));
        let deadline_ms = ends_ms.find(|at_ms| *at_ms > now_ms);
        let timer_ms = index.wakes.first().map(|(at_ms, _)| *at_ms);
        let wake_at_ms = timer_ms.into_iter().chain(deadline_ms).min();
        self.outputs.extend(wake_at_ms.map(Output::WakeAt));
        std::mem::take(&mut self.outputs)
    }

    /// Applies the leader's list, and plans again for each instance that it affects.
    fn desired(
        &mut self,
        desired_list: Vec<DesiredInstance>,
        unlisted: Option<Vec<InstanceId>>,
        fence_epoch: u64,
    ) {
        let permit = self.terms.permit(self.now_ms, 0);
        self.listed = true;
        self.terms.listed(fence_epoch);
        let mut affected: BTreeSet<_> = desired_list
            .iter()
            .map(|desired| desired.instance)
            .collect();
        // A complete list unlists every instance that it lacks.
        let others = || {
            self.slots
                .keys()
                .filter(|id| !affected.contains(id))
                .copied()
                .collect()
        };
        let unlisted = unlisted.unwrap_or_else(others);
        for desired in desired_list {
            let id = desired.instance;
            let slot = self.slots.get_or_new(id);
            if slot.machine.take(&desired) {
                if let Desire::Running(spec) = &desired.desire {
                    slot.leased |= spec.leased;
                    slot.lease_extension_ms = spec.lease_extension_ms;
                }
                slot.desired = Some(desired);
            } else {
                tracing::warn!(instance = %id, desired = ?desired.version, "refused a stale state");
            }
        }
        for id in unlisted {
            if let Some(slot) = self.slots.get_mut(&id) {
                slot.desired = None;
                affected.insert(id);
            }
        }
        affected.extend(self.departures.release());
        self.pin_images();
        self.prolong();
        self.settle_all(affected);
        self.follow_lease(permit);
        self.show_unknown();
    }

    fn acknowledge_exits(&mut self, ids: Vec<InstanceId>) {
        for id in ids {
            if let Some(slot) = self.slots.get_mut(&id) {
                slot.machine.acknowledge_exit();
                self.settle(id);
            }
        }
    }

    fn guest_ended(&mut self, ended: GuestEnded) {
        if let Some(incoming) = self.incoming.get_mut(&ended.instance) {
            incoming.ended = Some(ended.clone());
        }
        if let Some(slot) = self.slots.get_mut(&ended.instance) {
            let crashed = matches!(ended.exit, GuestExit::Crashed(_));
            if crashed && slot.leased && self.terms.is_over(self.now_ms, slot.lease_extension_ms) {
                slot.machine.ended_by_fencer(&ended.run);
            } else {
                slot.machine.ended(&ended.run, ended.exit);
            }
            self.settle(ended.instance);
        }
    }

    fn verb_finished(&mut self, id: InstanceId, token: u64, done: Done) {
        let now_ms = self.now_ms;
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        slot.fetch.take_if(|fetch| *fetch == token);
        slot.machine
            .finished(token, done, slot.desired.as_ref(), now_ms);
        self.settle(id);
    }

    fn settle_all(&mut self, ids: BTreeSet<InstanceId>) {
        ids.into_iter().for_each(|id| self.settle(id));
    }

    /// Takes steps until nothing is left to do now, then publishes the state.
    fn settle(&mut self, id: InstanceId) {
        loop {
            match self.take_step(id) {
                Turn::Again => {}
                Turn::AwaitRecord => return,
                Turn::Rest => return self.show(id),
            }
        }
    }

    /// Plans one step and notes it in memory. The record and the action follow.
    fn take_step(&mut self, id: InstanceId) -> Turn {
        let now_ms = self.now_ms;
        let listed = self.listed;
        let permit = self.slots.get(&id).map(|slot| self.permit(slot));
        let (Some(slot), Some(permit)) = (self.slots.get_mut(&id), permit) else {
            return Turn::Rest;
        };
        slot.wake_at_ms = None;
        if slot.writing.is_some() {
            slot.changed_since = true;
            return Turn::AwaitRecord;
        }
        let mut planned = plan(slot.desired.as_ref(), &slot.machine, permit, now_ms);
        if !listed && planned.action != Some(Action::Fence) {
            // Without a list nothing is planned, but an expired lease still fences.
            planned = Plan::default();
        }
        if planned.action == Some(Action::Do(Verb::Start)) && self.departures.holds(id) {
            planned = Plan::default();
        }
        let Some(action) = planned.action else {
            slot.wake_at_ms = planned.wake_at_ms;
            return self.write_record(id, Next::Rest);
        };
        if action == Action::Forget {
            slot.writing = Some(Writing {
                record: None,
                next: Next::Drop,
            });
            self.outputs.push(Output::Forget(id));
            return Turn::AwaitRecord;
        }
        let desired = match (&slot.desired, &action) {
            (_, Action::Fence) => slot.nobodys_desired(),
            (Some(desired), _) => desired.clone(),
            (None, _) => return Turn::Rest,
        };
        self.next_token += 1;
        let token = self.next_token;
        slot.machine.begin(&action, &desired, token, now_ms);
        let verb = match action {
            Action::Do(verb) => Some(verb),
            Action::Fence => Some(Verb::PowerCut),
            _ => None,
        };
        let next = verb.map_or(Next::Inspect, |verb| Next::Begin {
            verb,
            desired,
            token,
        });
        self.write_record(id, next)
    }

    /// Writes the instance's record, if it changed, before `next`.
    fn write_record(&mut self, id: InstanceId, next: Next) -> Turn {
        let Some(slot) = self.slots.get_mut(&id) else {
            return Turn::Rest;
        };
        let record = slot.machine.record();
        if record == slot.durable {
            return self.go_on(id, next, true);
        }
        self.outputs.push(match record.clone() {
            Some(record) => Output::WriteRecord(Box::new(record)),
            None => Output::Forget(id),
        });
        slot.writing = Some(Writing { record, next });
        Turn::AwaitRecord
    }

    fn recorded(&mut self, id: InstanceId, durable: bool) {
        let now_ms = self.now_ms;
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        let Some(Writing { record, next }) = slot.writing.take() else {
            return;
        };
        let changed = std::mem::take(&mut slot.changed_since);
        if durable {
            slot.durable = record;
        } else {
            slot.wake_by(now_ms.saturating_add(RECORD_RETRY_MS));
        }
        match self.go_on(id, next, durable) {
            Turn::Again => self.settle(id),
            Turn::Rest if changed => self.settle(id),
            Turn::Rest => self.show(id),
            Turn::AwaitRecord => {}
        }
    }

    /// Continues after a record write. If it failed, nothing new is created, but stops and removals
    /// proceed; otherwise a full disk could never be emptied.
    fn go_on(&mut self, id: InstanceId, next: Next, durable: bool) -> Turn {
        let now_ms = self.now_ms;
        let permit = self.slots.get(&id).map(|slot| self.permit(slot));
        let Some(slot) = self.slots.get_mut(&id) else {
            return Turn::Rest;
        };
        match next {
            Next::Rest => Turn::Rest,
            Next::Inspect if durable => Turn::Again,
            Next::Inspect => Turn::Rest,
            Next::Begin {
                verb,
                desired,
                token,
            } => {
                if !durable && matches!(verb, Verb::Prepare | Verb::Start) {
                    let reason = "the agent cannot write its journal (is the host's disk full?)";
                    let done = Done::Failed(reason.to_owned());
                    slot.machine.finished(token, done, Some(&desired), now_ms);
                    return Turn::Again;
                }
                if verb == Verb::Start && permit != Some(LeasePermit::Start) {
                    // The lease ended while the record was written.
                    slot.machine.put_off_start(token);
                    return Turn::Again;
                }
                self.begin(id, verb, desired, token);
                Turn::Rest
            }
            Next::Drop if durable => {
                // It may have been listed again meanwhile.
                let planned = plan(
                    slot.desired.as_ref(),
                    &slot.machine,
                    LeasePermit::Start,
                    now_ms,
                );
                if planned.action != Some(Action::Forget) {
                    return Turn::Again;
                }
                self.slots.remove(&id);
                if self.view.instances.contains_key(&id) {
                    self.change(Change::Gone(id));
                }
                Turn::Rest
            }
            Next::Drop => Turn::Rest,
        }
    }

    fn begin(&mut self, id: InstanceId, verb: Verb, desired: DesiredInstance, token: u64) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        if slot.fetch.take().is_some() {
            self.outputs.push(Output::AbortFetch(id));
        }
        slot.fetch = (verb == Verb::Fetch).then_some(token);
        slot.is_resuming = false;
        if let Desire::Running(spec) = &desired.desire {
            slot.image = Some(spec.image.clone());
            if verb == Verb::Start {
                slot.leased = spec.leased;
            }
        }
        self.outputs.push(Output::Begin {
            instance: id,
            token,
            verb,
            desired: Box::new(desired),
        });
    }
}
