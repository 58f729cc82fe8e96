//! Replaces the agent's task that updates the SSH keys of running guests. Only its reports are
//! simulated.

use nube_agent::reconciler::instance::{Desire, DesiredInstance};
use nube_proto::agent::v1::agent_message::Message;
use nube_proto::agent::v1::{KeyReport, KeyResult};

use crate::world::World;

impl World {
    /// The report on the running guests whose keys were changed, if there are any.
    pub(crate) fn key_report(&mut self, agent: usize) -> Option<Message> {
        let listed = &self.agents[agent].process.as_ref()?.received.instances;
        let desired_list: Vec<DesiredInstance> = listed.values().cloned().collect();
        let mut instances = Vec::new();
        for desired in &desired_list {
            if let Desire::Running(spec) = &desired.desire
                && spec.login.version > 0
                && self.agents[agent]
                    .host
                    .running()
                    .any(|id| id == spec.instance)
            {
                let fails = self.chance(80) && self.scenario.faults.failing_verbs && !self.calm;
                instances.push(KeyResult {
                    instance_id: spec.instance.to_string(),
                    placement_epoch: spec.epoch.0,
                    version: spec.login.version,
                    problem: if fails { "the guest said no" } else { "" }.to_owned(),
                });
            }
        }
        (!instances.is_empty()).then_some(Message::Keys(KeyReport { instances }))
    }
}
