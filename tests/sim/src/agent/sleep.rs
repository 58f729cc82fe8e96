//! Replaces the agent's `driver::local::sleep` around the real journal. Chance stands for idleness
//! and traffic. [`rest`] simulates the sleep of a VM that releases its room.

mod rest;

use std::collections::{BTreeMap, BTreeSet};

use nube_agent::session::hub::{HubInput, TICK_MS};
use nube_agent::sleep::{Journal, SleepSettings, report};
use nube_proto::agent::v1::agent_message::Message;
use nube_proto::agent::v1::{AgentMessage, SleepReport};
use nube_state::compute::instance::sleep::hold;
use nube_state::{Instance, State};
use nube_types::InstanceId;

use self::rest::Cause;
use crate::world::World;

#[derive(Clone, Default)]
pub struct Sleepers {
    journals: BTreeMap<InstanceId, Journal>,
    shutting_down: BTreeSet<InstanceId>,
    /// Why each VM that lacks room should wake. The agent forgets this when it dies.
    wake_causes: BTreeMap<InstanceId, Cause>,
    /// The host's wall clock at the agent's last tick.
    now_ms: u64,
    has_unreported_change: bool,
}

impl Sleepers {
    pub fn is_asleep(&self, id: InstanceId) -> bool {
        self.journals
            .get(&id)
            .is_some_and(|journal| journal.last.is_asleep)
    }

    pub fn shuts_down(&self, id: InstanceId) -> bool {
        self.shutting_down.contains(&id)
    }

    pub fn is_acknowledged(&self, id: InstanceId) -> bool {
        let journal = self.journals.get(&id);
        journal.is_none_or(|journal| journal.message(id).entries.is_empty())
    }

    pub fn is_settled(&self, state: &State, instance: &Instance) -> bool {
        let has_offered_room = self.sleeps_without_room(instance.id);
        // During a collection, the state keeps the room that the host has offered.
        let is_room_settled = has_offered_room == instance.sleeps_without_room()
            || has_offered_room && hold::is_brief(state, instance);
        self.is_acknowledged(instance.id)
            && self.is_asleep(instance.id) == instance.is_asleep()
            && (instance.wait().is_some()
                || instance
                    .sleep
                    .as_ref()
                    .is_none_or(|sleep| sleep.pending.is_none()))
            && is_room_settled
    }

    pub(super) fn apply_settings(&mut self, orders_by_instance: Vec<(InstanceId, SleepSettings)>) {
        for (id, orders) in orders_by_instance {
            if orders.key.is_some() || self.journals.contains_key(&id) {
                let journal = self.journals.entry(id).or_default();
                journal.apply_settings(orders, self.now_ms);
            }
        }
    }

    pub(super) fn recover(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.wake_causes.clear();
        for journal in self.journals.values_mut() {
            journal.resume(now_ms);
        }
    }

    fn journal_awake(&mut self, id: InstanceId, is_for_work: bool) {
        self.wake_causes.remove(&id);
        if let Some(journal) = self
            .journals
            .get_mut(&id)
            .filter(|journal| journal.last.is_asleep)
        {
            let is_brief = is_for_work && journal.request() != Some(false);
            journal.answer(false, self.now_ms, |status| {
                status.is_asleep = false;
                status.is_brief = is_brief;
            });
            self.has_unreported_change = true;
        }
    }

    /// Returns whether the guest is awake now. One without room wakes after its grant.
    fn wake(&mut self, id: InstanceId, cause: Cause) -> bool {
        if self.sleeps_without_room(id) {
            self.wake_later(id, cause);
            return false;
        }
        self.journal_awake(id, cause == Cause::Work);
        true
    }

    pub(super) fn wake_for_work(&mut self, id: InstanceId) -> bool {
        self.wake(id, Cause::Work)
    }

    /// Returns whether the guest is awake, and so notices its power button.
    pub(super) fn begin_shutdown(&mut self, id: InstanceId) -> bool {
        self.shutting_down.insert(id);
        self.wake(id, Cause::Shutdown)
    }

    /// Call before a boot or an exit.
    pub(super) fn end(&mut self, id: InstanceId) {
        self.journal_awake(id, false);
        self.shutting_down.remove(&id);
        let idle = self
            .journals
            .get_mut(&id)
            .filter(|journal| journal.last.is_idle);
        if let Some(journal) = idle {
            journal.add(self.now_ms, |status| status.is_idle = false);
            self.has_unreported_change = true;
        }
    }

    pub(super) fn forget(&mut self, id: InstanceId) {
        self.journals.remove(&id);
        self.wake_causes.remove(&id);
    }
}

/// Returns whether the guest is awake, and is in a lab or has a device. The leader then decides what
/// follows from its idleness.
fn reports_idleness(journal: &Journal) -> bool {
    let is_resting = journal.last.is_asleep || journal.last.is_brief;
    journal.orders.reports_idleness && !is_resting && journal.request().is_none()
}

impl World {
    pub(super) fn sleep_tick(&mut self, agent: usize) {
        let sim_agent = &mut self.agents[agent];
        sim_agent.host.sleepers.now_ms = sim_agent.clock.wall(self.now_ms).0;
        let ids: Vec<_> = sim_agent.host.sleepers.journals.keys().copied().collect();
        for id in ids {
            if let Some(mark) = self.sleep_or_wake(agent, id) {
                self.mark(mark, agent as u64);
            }
        }
        let has_changed =
            std::mem::take(&mut self.agents[agent].host.sleepers.has_unreported_change);
        if (has_changed || self.now_ms % 1_000 < TICK_MS)
            && let Some(report) = self.sleep_report(agent)
        {
            self.hub(agent, HubInput::Tell(Box::new(Message::Sleep(report))));
        }
    }

    /// Returns the mark of a change. A calm host only answers requests and ends brief wakes.
    fn sleep_or_wake(&mut self, agent: usize, id: InstanceId) -> Option<&'static str> {
        let is_due = self.chance(60) && !self.calm;
        if self.agents[agent].host.sleepers.rests(id) {
            return self.rest(agent, id, is_due);
        }
        let is_calm = self.calm;
        let sim_agent = &mut self.agents[agent];
        let has_leader = sim_agent.process.as_ref()?.hub.leader().is_some();
        let guest = sim_agent.host.guests.get(&id)?;
        let sleepers = &mut sim_agent.host.sleepers;
        let is_able = guest.executes()
            && guest.moving.is_none()
            && !sim_agent.host.paused.contains(&id)
            && !sleepers.shutting_down.contains(&id);
        let journal = sleepers
            .journals
            .get_mut(&id)
            .filter(|journal| journal.orders.runs)?;
        let was_asleep = journal.last.is_asleep;
        let may_change = match was_asleep {
            true => journal.heeds_traffic(sleepers.now_ms),
            false => is_able && !journal.is_full() && journal.orders.policy.after_seconds.is_some(),
        };
        if reports_idleness(journal) {
            let is_idle = may_change && journal.last.is_idle != is_due;
            if is_idle == journal.last.is_idle {
                return None;
            }
            journal.add(sleepers.now_ms, |status| status.is_idle = is_idle);
            sleepers.has_unreported_change = true;
            return is_idle.then_some("a server of a lab became idle");
        }
        let is_work_over =
            is_calm && !was_asleep && journal.last.is_brief && is_able && !journal.is_full();
        let spontaneous = (is_work_over || (is_due && may_change)).then_some(!was_asleep);
        // A request to sleep waits for the end of the move that brings the guest.
        let sleeps = journal
            .request()
            .or(spontaneous)
            .filter(|_| !guest.is_incoming)?;
        journal.answer(sleeps, sleepers.now_ms, |status| {
            status.is_asleep = sleeps && (is_able || was_asleep);
            status.saved_mib = 64;
            if status.is_asleep != sleeps {
                status.problem.push_str("the guest is busy");
            }
        });
        sleepers.has_unreported_change = true;
        (journal.last.is_asleep != was_asleep).then_some(match (has_leader, sleeps) {
            (false, _) => "a guest slept or woke without a leader",
            (true, true) => "a guest fell asleep",
            (true, false) => "a guest woke",
        })
    }

    fn sleep_report(&self, agent: usize) -> Option<SleepReport> {
        let sim_agent = &self.agents[agent];
        let journals = sim_agent.host.sleepers.journals.iter();
        report(
            journals.map(|(id, journal)| journal.message(*id)),
            sim_agent.clock.wall(self.now_ms).0,
        )
    }

    pub(super) fn with_journals(&self, agent: usize, mut message: AgentMessage) -> AgentMessage {
        if let Some(Message::Report(report)) = &mut message.message {
            report.sleep = self.sleep_report(agent);
        }
        message
    }
}
