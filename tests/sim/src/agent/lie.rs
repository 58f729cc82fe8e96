//! Agents that send false reports (D7, E3).

use nube_proto::agent::v1::{AgentMessage, ObservedInstance, agent_message};
use nube_proto::v1::InstanceState;
use nube_state::State;
use nube_state::cluster::operation::moves;
use nube_types::{InstanceId, NodeId};
use rand::Rng;

use crate::scenario::Mode;
use crate::world::World;

impl World {
    /// Falsifies a report about the agent's own instances or about others.
    pub(crate) fn maybe_lie(&mut self, agent: usize, mut message: AgentMessage) -> AgentMessage {
        if !self.agents[agent].lies || !self.random.random_bool(0.3) {
            return message;
        }
        // Controllers cannot verify what an agent reports about its own instances, so after such
        // lies the final state cannot be checked.
        let own = self.scenario.mode == Mode::Unlimited;
        let state = self.check.reference.state();
        let others: Vec<InstanceId> = match own {
            true => state.instances.iter().map(|i| i.id).collect(),
            false => elsewhere(state, self.agents[agent].node).collect(),
        };
        let Some(agent_message::Message::Report(report)) = &mut message.message else {
            return message;
        };
        self.check.marks.hit("fault: an agent lies");
        self.check
            .reference
            .reports
            .liars
            .insert(self.agents[agent].node);
        for seen in &mut report.instances {
            match self.random.random_range(if own { 0 } else { 4 }..6) {
                0 => seen.state = InstanceState::Running.into(),
                1 => seen.placement_epoch = self.random.random_range(0..5),
                2 => seen.applied_generation = self.random.random_range(0..1_000),
                3 => seen.found_dead = true,
                4 if !others.is_empty() => {
                    let other = others[self.random.random_range(0..others.len())];
                    seen.instance_id = other.to_string();
                }
                _ => {}
            }
            self.note_claim(agent, seen);
        }
        message
    }

    /// Lets the checker excuse the loss of a disk whose host claims a later placement than it has.
    /// To a controller, that lie looks like a true report to a state that was restored from an old
    /// copy.
    fn note_claim(&mut self, agent: usize, seen: &ObservedInstance) {
        let reference = &mut self.check.reference;
        let Ok(id) = seen.instance_id.parse() else {
            return;
        };
        let is_disowned = reference
            .state()
            .instances
            .get(&id)
            .is_some_and(|instance| {
                instance.node == self.agents[agent].node && instance.epoch.0 < seen.placement_epoch
            });
        if is_disowned {
            reference.data.replace_below(id, seen.placement_epoch);
        }
    }
}

/// The instances that are not placed on this node, have no eviction pending there, and are not
/// moving, possibly to it.
fn elsewhere(state: &State, node: NodeId) -> impl Iterator<Item = InstanceId> + '_ {
    let owed = move |id| state.evictions_on(node).any(|e| e.instance == id);
    let others = state.instances.iter().filter(move |i| i.node != node);
    let others = others.filter(|i| moves::of_instance(state, i.id).is_none());
    others.map(|i| i.id).filter(move |id| !owed(*id))
}

#[cfg(test)]
mod test {
    use nube_proto::agent::v1::Report;

    use super::*;
    use crate::cut::Cut;
    use crate::scenario::{Faults, Scenario};

    #[test]
    fn where_the_cluster_must_converge_no_agent_lies_about_its_own_instances() {
        let gentle = Cut {
            mode: Some(Mode::Repairable),
            without: Faults::names().into_iter().map(str::to_owned).collect(),
            hosts: Some(3),
            ..Cut::default()
        };
        let mut world = World::new(Scenario::draw(1, &gentle), false);
        world.run_for(10_000);
        let mut lies = 0;
        for agent in 0..world.agents.len() {
            world.agents[agent].lies = true;
            let node = world.agents[agent].node;
            for _ in 0..200 {
                let told = world.maybe_lie(agent, report_of("nothing"));
                let Some(agent_message::Message::Report(report)) = told.message else {
                    panic!("a report stays a report");
                };
                let about = report.instances[0].instance_id.parse::<InstanceId>();
                let state = world.check.reference.state();
                if let Some(instance) = about.ok().and_then(|id| state.instances.get(&id)) {
                    assert_ne!(instance.node, node, "{} is its own", instance.id);
                    lies += 1;
                }
            }
        }
        assert!(lies > 0, "some agent lied");
    }

    fn report_of(instance: &str) -> AgentMessage {
        let seen = ObservedInstance {
            instance_id: instance.to_owned(),
            ..ObservedInstance::default()
        };
        let report = Report {
            instances: vec![seen],
            ..Report::default()
        };
        AgentMessage {
            message: Some(agent_message::Message::Report(report)),
        }
    }
}
