//! Checks that a state which a report gives an instance was true of that placement on its host, and
//! not earlier than the last one (C23). It ignores the numbers by which the product orders reports.

use std::collections::{BTreeMap, BTreeSet};

use nube_agent::reconciler::report::{Change, View};
use nube_proto::agent::v1::ObservedInstance;
use nube_proto::v1::InstanceState as Seen;
use nube_state::operation::moves;
use nube_state::{Command, Instance, InstanceState, State};
use nube_types::{InstanceId, NodeId};

use super::fail;

#[derive(Default)]
pub struct Reports {
    /// What each host has had, from what the state last showed. `None` while it had
    /// nothing of the instance.
    history: BTreeMap<(NodeId, InstanceId), Vec<Option<ObservedInstance>>>,
    pub liars: BTreeSet<NodeId>,
}

impl Reports {
    pub fn changed(&mut self, node: NodeId, change: &Change) {
        let (id, seen) = match change {
            Change::Instance(id, seen) => (id, Some(ObservedInstance::clone(seen))),
            Change::Gone(id) => (id, None),
            Change::Unknown(_) => return,
        };
        self.history.entry((node, *id)).or_default().push(seen);
    }

    /// A new agent has found this on its host.
    pub fn recovered(&mut self, node: NodeId, view: &View) {
        for id in view.instances.keys() {
            self.history.entry((node, *id)).or_default();
        }
        let all = (node, InstanceId(0))..=(node, InstanceId(u64::MAX));
        for ((_, id), history) in self.history.range_mut(all) {
            history.push(view.instances.get(id).cloned());
        }
    }

    /// The instances that a command may report on. A move changes their states by its own rules.
    pub fn before(&self, state: &State, command: &Command) -> Vec<(InstanceId, InstanceState)> {
        match command {
            Command::ReportInstances(report) if !self.liars.contains(&report.node) => {
                let all = state.instances_on(report.node);
                let still = all.filter(|it| moves::of_instance(state, it.id).is_none());
                still.map(|it| (it.id, it.state)).collect()
            }
            _ => Vec::new(),
        }
    }

    pub fn after(&mut self, state: &State, before: Vec<(InstanceId, InstanceState)>) {
        let changed = |(id, was)| state.instances.get(&id).filter(|it| it.state != was);
        for instance in before.into_iter().filter_map(changed) {
            let history = self
                .history
                .entry((instance.node, instance.id))
                .or_default();
            match history
                .iter()
                .position(|it| explains(it.as_ref(), instance))
            {
                Some(first) => drop(history.drain(..first)),
                None => fail(
                    "C23",
                    format!("{instance:?}, but its host has had {history:?}"),
                ),
            }
        }
    }
}

fn explains(seen: Option<&ObservedInstance>, instance: &Instance) -> bool {
    use InstanceState as Is;
    let Some(seen) = seen else {
        return instance.state == Is::Failed;
    };
    seen.placement_epoch == instance.epoch.0
        && match (instance.state, seen.state()) {
            (Is::Pending, Seen::Stopped) => seen.found_dead,
            (Is::Starting, Seen::Pending | Seen::Starting)
            | (Is::Running, Seen::Running)
            | (Is::Stopped, Seen::Stopped | Seen::Deleted)
            | (Is::Deleted, Seen::Deleted)
            | (Is::Failed, Seen::Failed) => true,
            _ => false,
        }
}
