//! Compares the meter with what hosts really do (D12): a guest that executes is billed, for up to
//! 30 seconds after a stop or delete, and a guest that sleeps or has ended is not.

use std::collections::{BTreeMap, BTreeSet};

use nube_agent::host::process::Run;
use nube_agent::session::hub::TICK_MS;
use nube_state::cluster::operation::moves;
use nube_state::cluster::version;
use nube_state::identity::child;
use nube_state::{DesiredState, Instance, InstanceState, State};
use nube_types::limits::STOP_GRACE_MS;
use nube_types::{InstanceId, ProjectId, TimestampMs};

use super::hold;
use crate::world::World;

/// For so many ticks in a row, an agent whose reports are acknowledged may differ from the meter.
const TICKS_MAX: u32 = 8;

#[derive(Default)]
pub struct Runs {
    /// The time of each agent's last tick, and its instances at that tick.
    hosts: BTreeMap<usize, (u64, BTreeMap<InstanceId, Watched>)>,
    liars: BTreeSet<usize>,
    /// Cluster time at the last entry.
    time: TimestampMs,
}

struct Watched {
    /// When the instance was last seen with the desired state `running`.
    wanted_at: TimestampMs,
    /// The instance's boot at that time.
    boot: Boot,
    wrong_ticks: u32,
}

#[derive(Clone)]
struct Boot {
    run: Option<Run>,
    generation: u64,
}

impl Boot {
    /// Returns whether this boot is still shutting down although a new start was requested. The
    /// start does not extend its grace period.
    fn is_being_replaced(&self, instance: &Instance, run: Option<&Run>) -> bool {
        instance.state == InstanceState::Stopping
            && run.is_some()
            && self.run.as_ref() == run
            && self.generation < instance.generation
    }
}

/// Lost hosts, moves, spending limits and suspensions have rules of their own.
fn follows_its_host(state: &State, instance: &Instance) -> bool {
    let node = state.nodes.get(&instance.node);
    version::current(state) >= version::ACCOUNTING
        && node.is_some_and(|node| node.reachable && !node.trust.gone)
        && !has_limit(state, instance.project)
        && moves::of_instance(state, instance.id).is_none()
}

/// Returns whether the project or its parent has a spending limit, an end or a suspension, or a
/// class that may hold its instances.
fn has_limit(state: &State, project: ProjectId) -> bool {
    let is_account_limited = state.accounts.get(&project).is_some_and(|account| {
        account.budget.is_some() || account.is_prepaid || account.suspension.is_some()
    });
    is_account_limited
        || nube_state::identity::class::of_child(state, project).is_some()
        || child::get(state, project).is_some_and(|child| {
            let limits = &child.limits;
            limits.spending.is_some() || limits.ends_at.is_some() || has_limit(state, child.parent)
        })
}

impl Runs {
    /// Call after each entry, because other rules may apply only between two ticks of an agent. A
    /// jump of cluster time ends every grace period at once.
    pub(crate) fn forget_exempt(&mut self, state: &State) {
        if state.time.since_ms(self.time) > STOP_GRACE_MS {
            self.hosts.clear();
        }
        self.time = state.time;
        for (_, watched) in self.hosts.values_mut() {
            watched.retain(|id, _| {
                let instance = state.instances.get(id);
                instance.is_some_and(|instance| follows_its_host(state, instance))
            });
        }
    }
}

const BILLED_IN_SHUTDOWN: &str = "a guest was billed while it shut down";

impl World {
    fn is_acknowledged(&self, agent: usize) -> bool {
        let hub = self.agents[agent]
            .process
            .as_ref()
            .map(|process| &process.hub);
        // An agent reports only what its journal has taken.
        let faults = &self.scenario.faults;
        hub.is_some_and(|hub| hub.leader().is_some() && !hub.awaits_acknowledgement())
            && (self.calm || !(faults.failing_verbs || faults.full_host_disks))
    }

    /// Call after each tick of an agent.
    pub(crate) fn check_runs(&mut self, agent: usize) {
        if !self.knows_its_hosts() {
            return;
        }
        let is_acknowledged = self.is_acknowledged(agent);
        let sim_agent = &self.agents[agent];
        let host = &sim_agent.host;
        let runs = &mut self.check.runs;
        runs.liars.extend(sim_agent.lies.then_some(agent));
        let (ticked_ms, mut before) = runs.hosts.remove(&agent).unwrap_or_default();
        if self.now_ms - ticked_ms > 2 * TICK_MS || runs.liars.contains(&agent) {
            before.clear();
        }
        let state = self.check.reference.state();
        let mut watched = BTreeMap::new();
        let instances = state.instances_on(sim_agent.node);
        for instance in instances.filter(|instance| follows_its_host(state, instance)) {
            let id = instance.id;
            let is_wanted = instance.desired == DesiredState::Running;
            let guest = host.guests.get(&id).filter(|guest| !guest.is_incoming);
            let is_alive = guest.is_some_and(|guest| guest.executes());
            let sleeps = host.sleepers.is_asleep(id);
            let executes = is_alive && !sleeps && !host.paused.contains(&id);
            let last = before.get(&id);
            let run = guest.and_then(|guest| guest.run.clone());
            // In a reboot into another type, the grace period begins at the power button. It ends
            // before the host's if cluster time is catching up.
            let is_retyped =
                instance.state == InstanceState::Pending && host.sleepers.shuts_down(id);
            let (wanted_at, boot) = match last {
                // A host may still carry out an earlier start, whose guest has the same grace period.
                Some(last) if !is_wanted => {
                    let generation = last.boot.generation;
                    (last.wanted_at, Boot { run, generation })
                }
                Some(last) if is_retyped || last.boot.is_being_replaced(instance, run.as_ref()) => {
                    (last.wanted_at, last.boot.clone())
                }
                // A shutdown that began under other rules stays free, even if a start follows.
                None if !is_wanted || is_alive && instance.state != InstanceState::Running => {
                    continue;
                }
                _ => {
                    let generation = instance.generation;
                    (state.time, Boot { run, generation })
                }
            };
            let is_metered = instance.is_metered(state);
            let is_wrong = match executes {
                true => !is_metered && state.time.since_ms(wanted_at) < STOP_GRACE_MS,
                // A guest that reboots stays `running`.
                false => is_metered && (sleeps || !is_wanted),
            };
            let wrong_ticks = match is_wrong && is_acknowledged && host.sleepers.is_acknowledged(id)
            {
                true => last.map_or(0, |last| last.wrong_ticks) + 1,
                false => 0,
            };
            hold("D12", wrong_ticks <= TICKS_MAX, || {
                format!("{id} executes: {executes}, is metered: {is_metered}; {instance:?}")
            });
            if executes && is_metered && !is_wanted {
                self.check.marks.hit(BILLED_IN_SHUTDOWN);
            }
            let watch = Watched {
                wanted_at,
                boot,
                wrong_ticks,
            };
            watched.insert(id, watch);
        }
        runs.hosts.insert(agent, (self.now_ms, watched));
    }
}
