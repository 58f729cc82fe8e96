//! Checks that what a host has put together from changes equals the complete view at the revision
//! that it has reached (C22).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nube_agent::network::mirror::Mirror;
use nube_agent::reconciler::convert;
use nube_agent::reconciler::instance::DesiredInstance;
use nube_agent::session::hub::HubOutput;
use nube_agent::storage;
use nube_controller::agents::{desired, networks};
use nube_proto::agent::v1::{DesiredNetwork, NetworkPart};
use nube_proto::networks::assemble;
use nube_state::State;
use nube_types::{InstanceId, NodeId};
use prost::Message;

use super::{fail, hold, labs};
use crate::world::World;

/// A message that is delayed for longer is not checked.
const STATES_MAX: usize = 200;

/// The states that leaders have recently sent messages from, by log index.
#[derive(Default)]
pub struct Sent(BTreeMap<u64, State>);

impl Sent {
    pub fn note(&mut self, state: &State) {
        self.0.entry(state.index).or_insert_with(|| state.clone());
        if self.0.len() > STATES_MAX {
            self.0.pop_first();
        }
    }
}

/// What a host has put together from its hub's outputs.
#[derive(Default)]
pub struct HostView {
    pub instances: BTreeMap<InstanceId, DesiredInstance>,
    storage: Arc<storage::Desired>,
    records: Mirror<Bytes>,
    host_keys: desired::HostKeys,
}

impl World {
    /// Call before each output of a hub is performed.
    pub(crate) fn check_view(&mut self, agent: usize, output: &HubOutput) {
        let sim_agent = &mut self.agents[agent];
        let node = sim_agent.node;
        let Some(process) = &mut sim_agent.process else {
            return;
        };
        let view = &mut process.received;
        let [instances, networks] = process
            .hub
            .revisions()
            .map(|revision| self.check.sent.0.get(&revision));
        match output {
            HubOutput::Mismatch(stream) => {
                fail("C22", format!("{node} has other {stream} than the leader"))
            }
            HubOutput::Storage(storage) => view.storage = Arc::clone(storage),
            HubOutput::Obey {
                desired_list,
                unlisted,
                fence_epoch,
            } => {
                view.instances.retain(|id, _| {
                    unlisted
                        .as_ref()
                        .is_some_and(|unlisted| !unlisted.contains(id))
                });
                view.instances.extend(
                    desired_list
                        .iter()
                        .map(|desired| (desired.instance, desired.clone())),
                );
                let Some(state) = instances else { return };
                let complete = desired::of_node(state, &self.secret, &mut view.host_keys, node);
                let listed = complete
                    .instances
                    .into_iter()
                    .flat_map(convert::desired_instance);
                let listed: BTreeMap<_, _> =
                    listed.map(|desired| (desired.instance, desired)).collect();
                let storage = storage::convert::desired(complete.volumes, complete.moves);
                same(node, state, &view.instances.len(), &listed.len());
                for (id, wanted) in &listed {
                    same(node, state, &view.instances.get(id), &Some(wanted));
                }
                same(
                    node,
                    state,
                    &(&*view.storage, *fence_epoch),
                    &(&storage, complete.fence_epoch),
                );
            }
            HubOutput::Networks(changes) => {
                view.records.apply(changes, |record| record.part.clone());
                if let Some(state) = networks {
                    check_networks(node, state, &view.records);
                }
                if changes.digest.is_some() {
                    self.check.marks.hit("a host compared its digest");
                }
            }
            _ => {}
        }
    }
}

fn check_networks(node: NodeId, state: &State, records: &Mirror<Bytes>) {
    let mut own = Vec::new();
    let mut hosts = BTreeMap::new();
    for parts in records.networks().values() {
        let mut parts: Vec<_> = parts
            .values()
            .flat_map(|encoded| NetworkPart::decode(&encoded[..]))
            .collect();
        let named = parts.iter_mut().flat_map(|part| part.hosts.drain(..));
        hosts.extend(named.map(|host| {
            (
                (
                    host.address.clone(),
                    host.key.clone(),
                    host.key_next.clone(),
                ),
                host,
            )
        }));
        own.extend(assemble(parts, node));
    }
    labs::check_cables(node, state, &own);
    let sorted = |mut networks: Vec<DesiredNetwork>| {
        for network in &mut networks {
            network.ports.sort_by(|a, b| a.address.cmp(&b.address));
            network.addresses.sort_by(|a, b| a.address.cmp(&b.address));
        }
        networks
    };
    let complete = networks::of_node(state, node);
    same(node, state, &sorted(own), &sorted(complete.networks));
    same(node, state, &hosts.into_values().collect(), &complete.hosts);
}

fn same<T: PartialEq + std::fmt::Debug>(node: NodeId, state: &State, own: &T, complete: &T) {
    hold("C22", own == complete, || {
        format!(
            "at revision {}, {node} has {own:?} instead of {complete:?}",
            state.index
        )
    });
}
