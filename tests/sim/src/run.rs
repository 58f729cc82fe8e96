//! Runs one seed: first with faults, then (if they can be repaired) without, and checks the result.

use std::any::Any;
use std::panic::AssertUnwindSafe;

use nube_state::cluster::member;
use nube_state::cluster::operation::task::SILENCE_MS;
use nube_state::cluster::operation::{self, Work};
use nube_state::compute::instance::HostFailurePolicy;
use nube_state::{DesiredState, Instance, InstanceState, State};
use nube_types::NetworkId;
use nube_types::ability::Ability;
use nube_types::limits::TICK_MS;

use crate::agent::Agent;
use crate::agent::host::Guest;
use crate::checker::{Violation, fail, groups, hold, room};
use crate::marks::Marks;
use crate::scenario::{Mode, Scenario};
use crate::world::World;

/// After the faults have ended, everything must be as requested within this time (A10).
const CONVERGE_MS: u64 = 60_000;
/// After that, nothing may change on the hosts for this long.
const QUIET_MS: u64 = 15_000;
/// Scaling groups may need minutes for the pauses after failures, but never this long.
const CHANGING_MS: u64 = 15 * 60_000;
/// Leases are renewed every second, so a host that the leader reaches always has more than this
/// left.
const LEASE_LEFT_MS: u64 = 8_000;
/// Polling interval while waiting for convergence.
const STEP_MS: u64 = 500;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub seed: u64,
    /// The fingerprint: a hash of all events.
    pub trace: String,
    pub events: u64,
    pub simulated_ms: u64,
    pub entries: u64,
    pub writes: u64,
    pub reads: u64,
    /// Number of mutations without an answer.
    pub unknown: u64,
    /// Time from the end of the faults to convergence.
    pub converged_ms: Option<u64>,
    pub marks: Marks,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// Number of the invariant in docs/development/invariants.md, or `panic` if the product
    /// panicked.
    pub invariant: String,
    pub text: String,
    /// Simulated time of the failure.
    pub at_ms: u64,
    /// Numbers of the faults that had happened.
    pub happened: Vec<u64>,
    /// The last faults and notable events before the failure: time, name and subject.
    pub before: Vec<(u64, &'static str, u64)>,
}

/// Runs a scenario to its end or to the first violation.
pub fn run(scenario: Scenario, tell: bool) -> Result<Summary, Broken> {
    let mut world = World::new(scenario, tell);
    // After a panic only the clock and the notes of the simulation are used.
    let simulated = std::panic::catch_unwind(AssertUnwindSafe(|| simulate(&mut world)));
    simulated.map_err(|payload| {
        let (invariant, text) = reason(payload.as_ref());
        Broken {
            invariant,
            text,
            at_ms: world.now_ms,
            happened: std::mem::take(&mut world.happened),
            before: world.trace.newest().collect(),
        }
    })
}

fn reason(payload: &(dyn Any + Send)) -> (String, String) {
    if let Some(broken) = payload.downcast_ref::<Violation>() {
        return (broken.invariant.to_owned(), broken.text.clone());
    }
    let text = payload.downcast_ref::<String>().cloned();
    let text = text.or_else(|| Some((*payload.downcast_ref::<&str>()?).to_owned()));
    let text = text.unwrap_or_else(|| "no panic message".to_owned());
    ("panic".to_owned(), text)
}

fn simulate(world: &mut World) -> Summary {
    let trouble_ms = world.scenario.trouble_ms;
    if world.scenario.faults.cluster_restore && world.run_until_backup() {
        world.run_after_backup();
        check(world);
        world.restore_cluster();
        world.run_for(trouble_ms / 2);
    }
    world.run_for(trouble_ms.saturating_sub(world.now_ms));
    let must_converge = world.scenario.mode == Mode::Repairable && world.knows_its_hosts();
    let converged_ms = must_converge.then(|| converge(world));
    check(world);
    Summary {
        seed: world.scenario.seed,
        trace: world.trace.hash(),
        events: world.trace.events(),
        simulated_ms: world.now_ms,
        entries: world.check.reference.entries() as u64,
        writes: world.check.calls.acknowledged() as u64,
        reads: world.check.calls.reads() as u64,
        unknown: world.check.calls.unknown,
        converged_ms,
        marks: world.check.marks.clone(),
    }
}

/// Without faults the cluster must converge (A10).
fn converge(world: &mut World) -> u64 {
    world.heal();
    // Clients continue for a while, because the cluster must also serve requests again.
    world.run_for(5_000);
    world.busy = false;
    let took_ms = wait_until_settled(world);
    let newest = world.scenario.controllers as u64;
    if world.controllers.iter().any(|c| c.id > newest && !c.over) {
        world.check.marks.hit("a newcomer became a voter");
    }
    if world
        .agents
        .iter()
        .any(|agent| !agent.host.paused.is_empty())
    {
        world.check.marks.hit("a VM stayed paused to the end");
    }
    let mut effects = world.effects();
    world.note("settled", took_ms, effects.iter().sum());
    for i in world.check.reference.state().instances.iter() {
        world.trace.print_detail(|| {
            format!(
                "{} {:?} desired {:?}, {} of {}, {:?}",
                i.id, i.state, i.desired, i.applied_generation, i.generation, i.reason
            )
        });
    }
    loop {
        let changes = own_changes(world);
        world.run_for(QUIET_MS);
        if own_changes(world) == changes {
            break;
        }
        // The leader has changed the desired state, so the quiet period starts again.
        wait_until_settled(world);
        effects = world.effects();
    }
    if world.effects() != effects {
        fail(
            "C11",
            format!(
                "{} although the cluster had converged",
                world.newest_effects(&effects)
            ),
        );
    }
    if let Some(lack) = world.unsettled() {
        fail("C11", format!("{lack}, after the cluster had converged"));
    }
    took_ms
}

/// How often hard limits, scaling groups, operations and the queue for room have changed the desired
/// state. Fails a run in which they never stop doing so.
fn own_changes(world: &World) -> u64 {
    let is_in_time = world.now_ms < world.scenario.trouble_ms + CHANGING_MS;
    hold("A10", is_in_time, || {
        format!("the desired state still changes {CHANGING_MS} ms after the last fault")
    });
    let reference = &world.check.reference;
    reference.books.enforcements
        + reference.groups.changes
        + reference.storage.changes
        + reference.rooms.changes
}

/// Returns the time since the call, or since the leader last changed the desired state or paused.
fn wait_until_settled(world: &mut World) -> u64 {
    let mut begun_ms = world.now_ms;
    while let Some(lack) = world.unsettled() {
        let state = world.check.reference.state();
        let has_own_deadline = awaits_task(state) || room::delays_a_start(state);
        if world.now_ms - begun_ms > CONVERGE_MS && !has_own_deadline {
            fail(
                "A10",
                format!("{lack}, {CONVERGE_MS} ms after the last fault"),
            );
        }
        let changes = own_changes(world);
        world.run_for(STEP_MS);
        if own_changes(world) != changes || groups::is_backing_off(world.check.reference.state()) {
            begun_ms = world.now_ms;
        }
    }
    world.now_ms - begun_ms
}

/// A client's last call may start a task, whose own deadline then ends just after that of A10.
fn awaits_task(state: &State) -> bool {
    let is_recent = |at| state.time.since_ms(at) <= SILENCE_MS + 2 * TICK_MS;
    operation::running(state)
        .any(|operation| matches!(operation.work, Work::Task(task) if is_recent(task.reported_at)))
}

fn check(world: &mut World) {
    world.note_open_calls();
    let check = &mut world.check;
    check.calls.check(&check.reference);
    check.registers.check();
    check.watch.check(&check.reference);
    check.reference.check_invariants();
    check.reference.books.check(check.reference.state());
    check.marks.add(&check.reference.books.marks);
    let wrote = check.calls.acknowledged();
    hold(
        "A10",
        world.scenario.mode == Mode::Unlimited || wrote > 0,
        || "nothing was ever written".to_owned(),
    );
}

/// Whether an instance that should run is on a removed host. It is replaced on another host, or
/// waits for capacity.
fn is_left_behind(state: &State, instance: &Instance) -> bool {
    let host = state.nodes.get(&instance.node);
    let moves = instance.on_host_failure == HostFailurePolicy::Replace;
    let wanted = instance.desired == DesiredState::Running && moves;
    wanted && host.is_some_and(|host| host.trust.gone)
}

/// A failed start is final while the agent remembers it. An agent that lost its journal retries
/// once when it receives the desired state.
fn has_forgotten_failure(agent: &Agent, instance: &Instance) -> bool {
    let failed =
        (instance.desired, instance.state) == (DesiredState::Running, InstanceState::Failed);
    let shown = agent.process.as_ref().map(|process| {
        let seen = process.core.view().instances.get(&instance.id);
        seen.map(nube_proto::agent::v1::ObservedInstance::state)
    });
    failed && shown != Some(Some(nube_proto::v1::InstanceState::Failed))
}

fn has_room_elsewhere(state: &State, instance: &Instance) -> bool {
    let (vcpus, memory, own_disk) = instance.size_on_host();
    state.hosts().any(|host| {
        let used = state.node_use(host.facts.id);
        let disk =
            nube_types::Mib(own_disk.0 + nube_state::compute::instance::pinned::total(instance).0);
        let misfit = host.misfit(&used, vcpus, memory, disk);
        misfit.is_none()
            && (host.can(Ability::CarriesSegments) || !needs_segments(state, instance.network))
    })
}

/// A network with a segment or a lab is only on hosts that carry segments.
fn needs_segments(state: &State, network: NetworkId) -> bool {
    let mut segments = state.segments.iter();
    segments.any(|segment| segment.network == network)
        || state.labs.iter().any(|lab| lab.network == network)
}

/// What the leader has yet to do with the instance on its own, if anything.
fn awaits_leader(state: &State, instance: &Instance) -> Option<String> {
    if instance.expires_at.is_some() {
        return Some(format!("{} has not expired yet", instance.id));
    }
    let moves = is_left_behind(state, instance) && has_room_elsewhere(state, instance);
    moves.then(|| format!("{} is still on a removed host", instance.id))
}

/// Steps on a removed host do not count: its agent may still finish earlier work.
fn effects(agent: &Agent) -> u64 {
    match agent.is_removed() {
        true => 0,
        false => agent.host.effects,
    }
}

impl World {
    /// Describes what has not converged yet, if anything.
    fn unsettled(&self) -> Option<String> {
        let Some(leader) = self.leader() else {
            return Some("there is no leader".to_owned());
        };
        let status = self.controllers[leader].status()?;
        let commit = status.commit;
        for recorded in member::present(&self.controllers[leader].state) {
            let voter = |m: &nube_consensus::Member| m.id == recorded.id && m.voter;
            // If the answer to a join was lost, a member has an id but no process.
            if self.place_of(recorded.id).is_some() && !status.members.iter().any(voter) {
                return Some(format!("member {} has no vote yet", recorded.id));
            }
        }
        for controller in self.controllers.iter().filter(|c| !c.over) {
            let Some(status) = controller.status() else {
                return Some(format!("member {} is down", controller.id));
            };
            // The log grows by one tick each second.
            if status.applied + 20 < commit {
                return Some(format!("member {} is behind", controller.id));
            }
        }
        if self.open_calls() > 0 {
            return Some(format!("{} calls are not answered", self.open_calls()));
        }
        if self.ends_due > 0 {
            return Some(format!("{} guests are about to end", self.ends_due));
        }
        if let Some(lack) = self.agents.iter().find_map(|agent| self.lease_ends(agent)) {
            return Some(lack);
        }
        let state = self.check.reference.state();
        let silent = state.hosts().find(|node| !node.reachable);
        if let Some(node) = silent {
            return Some(format!("{} is not reachable", node.facts.name));
        }
        if let Some(lack) = state.instances.iter().find_map(|i| awaits_leader(state, i)) {
            return Some(lack);
        }
        let unsettled = |instance: &&Instance| {
            if is_left_behind(state, instance) {
                return false;
            }
            // During a reboot the instance counts as running.
            let owes = instance.applied_generation < instance.generation
                && matches!(
                    instance.state,
                    InstanceState::Running | InstanceState::Stopped
                );
            let is_changing = instance.state.is_transitional() && !room::is_queued(instance);
            is_changing || instance.host_owes_cleanup || owes
        };
        if let Some(instance) = state.instances.iter().find(unsettled) {
            let Instance { id, state, .. } = instance;
            let agent = self.agents.iter().find(|agent| agent.node == instance.node);
            let process = agent.and_then(|agent| agent.process.as_ref());
            let seen = process.and_then(|process| process.view.instances.get(id));
            return Some(format!(
                "{id} is still {}: {instance:?}; its host has {seen:?}",
                state.word()
            ));
        }
        let differs = (0..self.agents.len()).find_map(|agent| self.differs(state, agent));
        let differs = differs.or_else(|| self.unsettled_storage(state));
        let differs = differs.or_else(|| room::unsettled(state));
        differs.or_else(|| groups::unsettled(state))
    }

    /// Whether a host is about to lose its leased guests, because its lease is not being renewed.
    fn lease_ends(&self, agent: &Agent) -> Option<String> {
        let leased = |guest: &Guest| guest.spec.leased && guest.run.is_some();
        let here_ms = agent.boottime_ms(self.now_ms);
        let left_ms = agent.host.deadline_ms.saturating_sub(here_ms);
        let ends = agent.host.guests.values().any(leased) && left_ms < LEASE_LEFT_MS;
        ends.then(|| format!("the lease of {} ends in {left_ms} ms", agent.node))
    }

    /// Compares what is on a host with the state of the cluster (C5, C8, C9).
    fn differs(&self, state: &State, agent: usize) -> Option<String> {
        let sim_agent = &self.agents[agent];
        let runs = state.instances_on(sim_agent.node);
        let mut runs = runs.filter(|i| i.state == InstanceState::Running);
        if sim_agent.is_removed() {
            let lost = runs.next();
            return lost.map(|i| format!("{} is running on host {agent}, which is gone", i.id));
        }
        for (id, guest) in &sim_agent.host.guests {
            let instance = state.instances.get(id);
            let here = instance.filter(|i| i.node == sim_agent.node && i.keeps_place());
            let Some(instance) = here else {
                return Some(format!("{id} is gone, but not from host {agent}"));
            };
            let runs = guest.run.is_some();
            if has_forgotten_failure(sim_agent, instance) {
                return Some(format!("host {agent} tries {id} once more"));
            }
            if runs != (instance.state == InstanceState::Running) {
                let word = instance.state.word();
                return Some(format!("{id} is {word}; running on host {agent}: {runs}"));
            }
            if !sim_agent.host.sleepers.is_settled(state, instance) {
                return Some(format!("host {agent} differs on the sleep of {instance:?}"));
            }
            let paused = sim_agent.host.paused.contains(id);
            let executes = runs && !paused && !sim_agent.host.sleepers.is_asleep(*id);
            if paused != instance.is_paused() || instance.is_metered(state) != executes {
                return Some(format!(
                    "paused: {paused}, executes: {executes}; shown or billed wrongly: {instance:?}"
                ));
            }
        }
        let lost = runs.find(|i| !sim_agent.host.guests.contains_key(&i.id));
        lost.map(|i| format!("{} is running, but not on host {agent}", i.id))
    }

    /// The newest step of each host that has carried out more than `before`, and the state of its
    /// instance in the cluster.
    fn newest_effects(&self, before: &[u64]) -> String {
        let state = self.check.reference.state();
        let hosts = self.agents.iter().zip(before);
        let newest = hosts
            .filter_map(|(agent, before)| agent.host.last.filter(|_| effects(agent) > *before));
        let told = newest.map(|(id, verb)| match state.instances.get(&id) {
            Some(i) => format!(
                "{verb:?} of {id} ({:?}, desired {:?}, {} of {})",
                i.state, i.desired, i.applied_generation, i.generation
            ),
            None => format!("{verb:?} of {id} (forgotten)"),
        });
        told.collect::<Vec<_>>().join(", ")
    }

    /// For each host, the number of steps so far that changed something there (C11).
    fn effects(&self) -> Vec<u64> {
        self.agents.iter().map(effects).collect()
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::cut::Cut;

    /// CI runs many more, with an optimized build.
    #[test]
    #[ignore = "tests/run"]
    fn a_few_seeds_keep_every_invariant() {
        // A seed with many hosts would take minutes without optimization.
        let small = Cut {
            hosts: Some(4),
            trouble_ms: Some(20_000),
            ..Cut::default()
        };
        for seed in 1..=3 {
            match run(Scenario::draw(seed, &small), false) {
                Ok(summary) => assert!(summary.events > 0, "seed {seed}"),
                Err(broken) => panic!("seed {seed}: {} broken: {}", broken.invariant, broken.text),
            }
        }
    }
}
