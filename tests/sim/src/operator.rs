//! An operator who does what `status` and `cluster differences` advise. Bad advice thus destroys data,
//! which C26 notices.

use nube_controller::agents::copies::{self, Inventories};
use nube_controller::api::cluster::adoption::compare::{self, Difference};
use nube_controller::api::cluster::adoption::instance;
use nube_proto::agent::v1::Inventory;
use nube_proto::v1::DifferenceKind;
use nube_state::cluster::operation::{self, Operation};
use nube_state::command::{AdoptVolume, DiscardDisk, RecoverNode};
use nube_state::storage::backup::Origin;
use nube_state::storage::loss;
use nube_state::storage::volume::Content;
use nube_state::{Command, State};
use nube_types::{OperationId, PlacementEpoch};
use rand::Rng;
use rand::seq::IteratorRandom;

use crate::world::World;

impl World {
    /// Takes the operator's next steps, through the leader.
    pub(crate) fn follow_advice(&mut self, at: usize) {
        if !self.scenario.data {
            return;
        }
        let inventories = self.inventories(at);
        let mut commands = self.recoveries(at, &inventories);
        if !self.recovers_first(at) {
            commands.extend(self.settle_difference(at, &inventories));
        }
        for command in commands {
            self.propose_own(at, command);
        }
    }

    /// Returns whether the operator of a restored cluster is still recovering a dead host. That
    /// comes before any difference, because `status` reports it as more urgent.
    fn recovers_first(&self, at: usize) -> bool {
        let state = &self.controllers[at].state;
        let mut dead = self.agents.iter().filter(|agent| agent.is_removed());
        let is_listed = dead.any(|agent| state.hosts().any(|host| host.facts.id == agent.node));
        let mut restores = operation::running(state).filter_map(Operation::as_restore);
        let is_recovering = restores.any(|job| job.is_recovery && job.to.is_none());
        self.check.reference.restored_at.is_some() && !self.calm && (is_listed || is_recovering)
    }

    /// Recovers each host whose directory is lost for good, or that lacks a disk.
    fn recoveries(&mut self, at: usize, inventories: &Inventories) -> Vec<Command> {
        let state = &self.controllers[at].state;
        let mut commands = Vec::new();
        for agent in self.agents.iter().filter(|agent| !agent.is_removed()) {
            let node = agent.node;
            let (Some(host), Some(Some(inventory))) =
                (state.nodes.get(&node), inventories.get(&node))
            else {
                continue;
            };
            let unmounted = agent.unmounted.as_ref();
            let accepts_loss =
                unmounted.is_some_and(|own| own.is_lost && own.due_ms <= self.now_ms);
            let lacks_disk = host.reachable && loss::missing_on(state, node).next().is_some();
            let lacking = match host.data_fault() {
                Some(_) if accepts_loss => copies::lacking(state, node, inventory),
                None if lacks_disk && !self.calm && self.random.random_bool(0.2) => Vec::new(),
                _ => continue,
            };
            commands.push(Command::RecoverNode(RecoverNode {
                node,
                first_operation: OperationId(self.random.random()),
                may_rebuild: self.random.random_bool(0.5),
                lacking: Some(lacking),
            }));
        }
        commands
    }

    /// Settles any one of the differences that the previous round has listed too.
    fn settle_difference(&mut self, at: usize, inventories: &Inventories) -> Option<Command> {
        let state = &self.controllers[at].state;
        let current = compare::differences(state, inventories);
        let lasting = &current & &self.differences;
        self.differences = current;
        let has_advice = |difference: &&Difference| {
            !matches!(
                difference.kind,
                DifferenceKind::SilentHost | DifferenceKind::Missing
            )
        };
        let difference = *lasting.iter().filter(has_advice).choose(&mut self.random)?;
        let inventory = inventories.get(&difference.node)?.as_ref()?;
        let command = self.advised_command(state, difference, inventory)?;
        self.differences.remove(&difference);
        let name = match difference.kind {
            DifferenceKind::Unknown => {
                self.check.reference.data.unknown.remove(&difference.disk?);
                "an unknown disk was discarded"
            }
            DifferenceKind::SpareCopy => "a spare copy was discarded",
            DifferenceKind::SecondCopy => "a second copy was kept",
            _ => "a newer copy was adopted",
        };
        self.mark(name, difference.node.0);
        Some(command)
    }

    fn advised_command(
        &self,
        state: &State,
        Difference { kind, node, disk }: Difference,
        inventory: &Inventory,
    ) -> Option<Command> {
        let disk = disk?;
        let mut instances = inventory.instances.iter();
        let held = instances.find(|held| held.instance_id == disk.to_string());
        let size = || copies::find(inventory, disk).map(|copy| copy.size);
        Some(match (kind, disk) {
            (DifferenceKind::Unknown | DifferenceKind::SpareCopy, _) => {
                let epoch = PlacementEpoch(held.map_or(0, |held| held.placement_epoch));
                Command::DiscardDisk(DiscardDisk { node, disk, epoch })
            }
            (DifferenceKind::SecondCopy, _) => Command::KeepCopy(node, disk, size()?, None),
            (_, Origin::Instance(id)) => {
                let adopt =
                    instance::command(state, &self.secret, (node, id, inventory), held?, "");
                Command::AdoptInstance(adopt.ok()?.into())
            }
            (_, Origin::Volume(id)) => Command::AdoptVolume(Box::new(AdoptVolume {
                node,
                id,
                size: size()?,
                content: Content::Block,
                new: None,
            })),
        })
    }
}
