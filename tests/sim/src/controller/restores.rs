//! The leader's loop for restores, using the real plans. Files have no contents here, so their check
//! only takes time, and damage is drawn at random.

use nube_controller::agents::copies::{self, Inventories};
use nube_controller::reconcile::restores;
use nube_state::cluster::{operation, version};
use nube_state::command::MarkFiles;
use nube_state::storage::restore;
use nube_state::{Command, Operation, Refusal, State, apply};
use nube_types::{OperationId, VolumeId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use crate::agent::Agent;
use crate::network::HOST;
use crate::world::World;

impl World {
    /// Replaces `nube_controller::reconcile::restores::run`.
    pub(crate) fn advance_restores(&mut self, at: usize, term: u64, mono_ms: u64) {
        let controller = &self.controllers[at];
        let state = &controller.state;
        let random = &mut self.random;
        let ungranted_ms = |node| controller.leases.ungranted_ms(node, term, mono_ms);
        let mut commands =
            restores::expired_leases(state, ungranted_ms, || OperationId(random.random()));
        for operation in operation::running(state).filter(|running| restores::is_waiting(running)) {
            // The real loop checks the files once, however long the restore then waits for a host.
            let is_checking = random.random_bool(0.3) && !self.calm;
            commands.extend(match is_checking {
                true => Some(Command::ReportRestoreProgress(operation.id, 1, 2)),
                false => begin_or_fail(state, operation),
            });
        }
        let may_damage = self.scenario.restores && version::current(state) >= version::V3;
        if may_damage && !self.calm && random.random_bool(0.1) {
            commands.extend(damage_or_repair(random, state));
        }
        commands.extend(self.inspections(at));
        for command in commands {
            self.propose_own(at, command);
        }
    }

    /// Returns what each host would say about its disks now.
    pub(crate) fn inventories(&self, at: usize) -> Inventories {
        let controller = &self.controllers[at];
        let is_member = |(_, agent): &(usize, &Agent)| {
            let host = controller.state.nodes.get(&agent.node);
            host.is_some_and(|host| !host.trust.gone)
        };
        let ask = |(number, agent): (usize, &Agent)| {
            let answers = agent.process.is_some()
                && agent.paused_until_ms < self.now_ms
                && controller.by_node.contains_key(&agent.node)
                && self.network.is_open(HOST + number as u64, controller.id);
            (agent.node, answers.then(|| agent.host.inventory()))
        };
        self.agents
            .iter()
            .enumerate()
            .filter(is_member)
            .map(ask)
            .collect()
    }

    /// Ends the inspections of the hosts that await one, and that answer now.
    fn inspections(&mut self, at: usize) -> Vec<Command> {
        let state = &self.controllers[at].state;
        let due = state
            .hosts()
            .filter(|host| host.reachable && host.awaits_inspection);
        let mut due = Vec::from_iter(due.map(|host| host.facts.id));
        if due.is_empty() {
            return Vec::new();
        }
        let inventories = self.inventories(at);
        due.retain(|node| inventories.get(node).is_some_and(Option::is_some));
        let mut new_id = || VolumeId(self.random.random());
        let inspect = |node| copies::inspection(state, node, &inventories, &mut new_id);
        due.into_iter().map(inspect).collect()
    }
}

fn begin_or_fail(state: &State, operation: &Operation) -> Option<Command> {
    let backups = restore::planned_backups(state, operation.id).unwrap_or_default();
    let checked = backups.iter().map(|backup| backup.id).collect();
    let command = restores::next(state, operation, checked, &|_| Vec::new())?;
    // The real loop fails a restore after a refusal, unless only its choice of a host was stale.
    Some(match apply::preview(state, &command) {
        Ok(()) | Err(Refusal::StalePlacement { .. }) => command,
        Err(refusal) => Command::FailOperation(operation.id, refusal.to_string()),
    })
}

/// Replaces the findings of `nube_controller::reconcile::scrub`.
fn damage_or_repair(random: &mut StdRng, state: &State) -> Option<Command> {
    let mut mark = MarkFiles::default();
    if random.random_bool(0.5) {
        let backup = state.backups.iter().choose(random)?;
        mark.damaged.extend(backup.blobs().choose(random).cloned());
    } else {
        let damaged = state.damaged_files.iter().choose(random)?;
        mark.cleared.push(damaged.file.clone());
    }
    Some(Command::MarkFiles(mark))
}
