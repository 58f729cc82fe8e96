//! The loss of all controllers, and their restore from an older backup. A seed always runs the same
//! way, so a second run that stops at the time of the backup stands in for the backup. That run then
//! takes over the hosts of the first.

use nube_state::command::StartBackup;
use nube_state::storage::backup::Origin;
use nube_state::storage::{loss, volume};
use nube_state::{Command, Instance, State};
use nube_types::OperationId;
use rand::Rng;

use crate::agent::removal::Fate;
use crate::checker::data;
use crate::world::{Event, World};

/// The hosts go on for this long after the backup.
const BACKUP_AGE_MS: u64 = 25_000;
/// The disks are backed up this long before the cluster.
const DISK_BACKUPS_MS: u64 = 8_000;
/// The restored cluster has a leader before the first host joins it.
const JOIN_AFTER_MS: u64 = 4_000;

/// Marks the state as restored if the next entry is later than the backup. Call before each entry.
pub fn note_restore(state: &mut State, backup_index: Option<u64>, next_index: u64) {
    if let Some(cluster) = &mut state.cluster
        && backup_index.is_some_and(|index| index < next_index)
    {
        cluster.restored_at = backup_index;
    }
}

impl World {
    /// Runs until the leader has applied all that it has proposed, and returns whether that happened.
    /// From a backup at such a time, the second run commits nothing that the first may lack.
    pub(crate) fn run_until_backup(&mut self) -> bool {
        self.run_for((self.scenario.trouble_ms / 2).saturating_sub(DISK_BACKUPS_MS));
        self.back_up_servers_with_volumes();
        self.run_for(DISK_BACKUPS_MS);
        for _ in 0..1_000 {
            let status = self.leader().and_then(|at| self.controllers[at].status());
            let index = self.check.reference.state().index;
            if status.is_some_and(|status| status.leader_ready && status.last_index == index) {
                return true;
            }
            self.run_for(10);
        }
        false
    }

    /// Gives a later recovery something to refill the volumes from.
    fn back_up_servers_with_volumes(&mut self) {
        let Some(leader) = self.leader() else {
            return;
        };
        let state = self.check.reference.state().clone();
        let has_volume =
            |instance: &&Instance| volume::of_instance(&state, instance.id).next().is_some();
        for instance in state.instances.iter().filter(has_volume) {
            let backup = StartBackup {
                operation: OperationId(self.random.random()),
                project: instance.project,
                origin: Origin::Instance(instance.id),
                name: None,
                all_disks: true,
                reads_all: false,
            };
            self.propose_own(leader, Command::StartBackup(backup));
        }
    }

    /// Goes on after the backup, often with the loss of a host, so that disks change their places.
    pub(crate) fn run_after_backup(&mut self) {
        if self.random.random_bool(0.7) {
            // The more volumes a recovery refills, the more copies the restored cluster meets.
            let state = self.check.reference.state();
            let restorable = |agent: &usize| {
                let volumes = volume::on_node(state, self.agents[*agent].node);
                let volumes = volumes.filter(|volume| volume.attachment.is_some());
                let backups = volumes
                    .filter_map(|volume| loss::last_backup(state, Origin::Volume(volume.id)));
                backups.count()
            };
            let agent = (0..self.agents.len()).max_by_key(restorable);
            self.lose_host(agent.unwrap_or_default());
        }
        self.run_for(BACKUP_AGE_MS);
    }

    /// Replaces the controllers and the clients with those of the backup.
    pub(crate) fn restore_cluster(&mut self) {
        let mut restored = World::new(self.scenario.clone(), false);
        restored.run_until_backup();
        restored.stay_off(self.now_ms);
        for agent in 0..self.agents.len() {
            self.agent_kill(agent);
        }
        let lost = std::mem::replace(self, restored);
        self.take_hosts(lost);
        self.check.reference.restored_at = Some(self.check.reference.state().index);
        self.mark("fault: the cluster is restored from a backup", 0);
        self.calm = false;
        for at in 0..self.controllers.len() {
            self.controllers[at].over = false;
            self.restart(at);
        }
        for agent in 0..self.agents.len() {
            self.join_again(agent);
        }
    }

    /// Lets time pass without a controller or an agent.
    fn stay_off(&mut self, until_ms: u64) {
        self.calm = true;
        for at in 0..self.controllers.len() {
            self.kill(at);
            self.controllers[at].over = true;
        }
        for agent in 0..self.agents.len() {
            self.agent_kill(agent);
            self.agents[agent].fate = Fate::Destroyed;
        }
        self.run_for(until_ms - self.now_ms);
        self.waiting.clear();
        self.repair();
    }

    fn take_hosts(&mut self, lost: World) {
        let mut lost_reference = lost.check.reference;
        let mut ledger = std::mem::take(&mut lost_reference.data);
        let files = lost.agents.iter().flat_map(|agent| agent.host.files());
        ledger
            .unknown
            .extend(files.map(|(disk, _)| disk).filter(|disk| {
                !data::is_dispensable(lost_reference.state(), *disk)
                    && data::is_dispensable(self.check.reference.state(), *disk)
            }));
        self.check.reference.data = ledger;
        self.check.marks = lost.check.marks;
        self.agents = lost.agents;
        self.ceph = lost.ceph;
        // The connections have ended with the agents, and a restored move opens a new one.
        self.transfers.clear();
        self.numbers = lost.numbers;
        self.troubles = lost.troubles;
        self.happened = lost.happened;
        self.trace = lost.trace;
    }

    /// Does what `cloudctl join --again` does. A host that was lost is found again, or recovered again.
    fn join_again(&mut self, agent: usize) {
        let sim_agent = &mut self.agents[agent];
        let host = &mut sim_agent.host;
        let records = std::mem::take(&mut host.journal).into_iter();
        host.journal = records
            .map(|(id, record)| (id, record.unnumbered()))
            .collect();
        host.leader_term = 0;
        sim_agent.paused_until_ms = 0;
        sim_agent.away_until_ms = 0;
        let recorded = self.check.reference.state().nodes.get(&sim_agent.node);
        if recorded.is_some_and(|host| !host.trust.gone) && self.random.random_bool(0.5) {
            sim_agent.fate = Fate::Stays;
        }
        // The host's reports follow a history that this checker has not seen, so it must not trust
        // them.
        self.check.reference.reports.liars.insert(sim_agent.node);
        if sim_agent.is_removed() {
            self.after(3 * JOIN_AFTER_MS, Event::RemoveHost { agent });
        }
        self.host_back(agent);
        self.after(1, Event::Fencer { agent });
        self.after(JOIN_AFTER_MS, Event::AgentStart { agent });
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::cut::Cut;
    use crate::scenario::Scenario;

    #[test]
    #[ignore = "tests/run"]
    fn a_run_that_is_shorter_than_its_disk_backups_waits_for_them() {
        let short = Cut {
            hosts: Some(2),
            trouble_ms: Some(1_000),
            ..Cut::default()
        };
        let mut world = World::new(Scenario::draw(1, &short), false);
        world.run_until_backup();
        assert!(world.now_ms >= DISK_BACKUPS_MS, "{}", world.now_ms);
    }
}
