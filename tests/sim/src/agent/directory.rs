//! Faults of a host's data directory, and the I/O around the agent's proof of its data.

use std::collections::BTreeMap;

use nube_agent::reconciler::instance::record::Record;
use nube_agent::reconciler::journal::Marks;
use nube_agent::session::data::{Answer, Request};
use nube_agent::session::hub::HubInput;
use nube_state::storage::backup::Origin;
use nube_state::storage::loss;
use nube_types::InstanceId;
use nube_types::lineage::Lineage;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::host::{Guest, Host};
use super::sleep::Sleepers;
use super::volumes::Disks;
use crate::world::World;

/// The data directory of a host that is off.
#[derive(Clone, Default)]
pub struct Directory {
    pub guests: BTreeMap<InstanceId, Guest>,
    pub disks: Disks,
    journal: BTreeMap<InstanceId, Record>,
    marks: Option<Marks>,
    sleepers: Sleepers,
    agent_epoch: u64,
    leader_term: u64,
}

/// A host's own directory while the host has another.
pub struct Unmounted {
    pub directory: Directory,
    /// The operator acts at this time.
    pub due_ms: u64,
    /// Whether the operator accepts the loss, instead of mounting the directory again.
    pub is_lost: bool,
}

impl Host {
    fn directory(&self) -> Directory {
        Directory {
            guests: self.guests.clone(),
            disks: self.disks.clone(),
            journal: self.journal.clone(),
            marks: self.marks.clone(),
            sleepers: self.sleepers.clone(),
            agent_epoch: self.agent_epoch,
            leader_term: self.leader_term,
        }
    }

    /// Returns the directory that was mounted before.
    fn mount(&mut self, directory: Directory) -> Directory {
        let previous = self.directory();
        Directory {
            guests: self.guests,
            disks: self.disks,
            journal: self.journal,
            marks: self.marks,
            sleepers: self.sleepers,
            agent_epoch: self.agent_epoch,
            leader_term: self.leader_term,
        } = directory;
        previous
    }
}

impl World {
    /// Reboots a host with an empty data directory or an outdated copy. If there is no such copy,
    /// the host may keep its directory instead, and a copy is taken for a later fault.
    pub(crate) fn mount_wrong_directory(&mut self, agent: usize) {
        let sim_agent = &self.agents[agent];
        let host = self.check.reference.state().nodes.get(&sim_agent.node);
        let confirmed = host.and_then(nube_state::Node::confirmed_mark);
        let is_spared = sim_agent.unmounted.is_some() || sim_agent.is_removed();
        let Some(confirmed) = confirmed.filter(|_| !is_spared) else {
            return;
        };
        self.agent_crash(agent);
        let sim_agent = &mut self.agents[agent];
        sim_agent.host.lose_power();
        // A copy that has the confirmed mark passes as valid, so only an older one can be detected.
        let is_outdated = |copy: &mut Directory| {
            let marks = copy.marks.as_ref();
            marks.is_none_or(|marks| marks.lineage.count < confirmed.mark.number)
        };
        let (name, mut wrong) = match sim_agent.earlier_directory.take_if(is_outdated) {
            Some(copy) => ("fault: host returns with an older directory", copy),
            None if self.random.random_bool(0.6) => {
                sim_agent.earlier_directory = Some(sim_agent.host.directory());
                return;
            }
            None => (
                "fault: host returns with an empty directory",
                Directory::default(),
            ),
        };
        let due_ms = self.now_ms + self.random.random_range(5_000..25_000);
        let is_lost = self.random.random_bool(0.4);
        if is_lost {
            // The agent never removes the copy that a forgotten move has left; the manual says so.
            wrong.guests.retain(|_, guest| !guest.is_incoming);
        }
        sim_agent.unmounted = Some(Unmounted {
            directory: sim_agent.host.mount(wrong),
            due_ms,
            is_lost,
        });
        self.mark(name, agent as u64);
    }

    /// Reboots a host with its own directory, if that is due.
    pub(super) fn mount_again(&mut self, agent: usize) {
        let is_due =
            |unmounted: &mut Unmounted| !unmounted.is_lost && unmounted.due_ms <= self.now_ms;
        let Some(unmounted) = self.agents[agent].unmounted.take_if(is_due) else {
            return;
        };
        self.agent_crash(agent);
        let host = &mut self.agents[agent].host;
        host.lose_power();
        host.mount(unmounted.directory);
        self.mark("a host got its directory back", agent as u64);
    }

    /// Deletes the file of a disk that no guest has open, as a careless operator does.
    pub(crate) fn delete_file(&mut self, agent: usize) {
        let sim_agent = &mut self.agents[agent];
        let is_spared = sim_agent.is_old() || sim_agent.is_removed();
        let host = &mut sim_agent.host;
        let open = Vec::from_iter(host.running().flat_map(|instance| host.disks_of(instance)));
        let state = self.check.reference.state();
        // The cluster cannot miss a disk before it has heard of it.
        let is_reported = |disk: &Origin| match disk {
            Origin::Instance(id) => {
                let instance = state.instances.get(id);
                instance.is_some_and(|instance| instance.own_disk.is_some())
            }
            Origin::Volume(_) => true,
        };
        let known = Vec::from_iter(loss::expected_on(state, sim_agent.node).filter(is_reported));
        let closed = host.files().map(|(disk, _)| disk);
        let closed = closed.filter(|disk| !open.contains(disk) && known.contains(disk));
        let Some(disk) = closed.choose(&mut self.random).filter(|_| !is_spared) else {
            return;
        };
        let file = match disk {
            Origin::Instance(id) => host.guests.get_mut(&id).and_then(|guest| guest.disk.take()),
            Origin::Volume(id) => host.disks.files.remove(&id),
        };
        self.check.reference.data.deleted_by_hand.extend(file);
        self.mark("fault: a disk's file is deleted", agent as u64);
    }

    /// Replaces `nube_agent::session::data::task`.
    pub(super) fn answer_data_requests(&mut self, agent: usize) {
        let sim_agent = &mut self.agents[agent];
        let Some(process) = &mut sim_agent.process else {
            return;
        };
        let host = &mut sim_agent.host;
        let answer = |request| match request {
            Request::AddMark(previous) => {
                let mark = self.check.reference.data.next_number();
                host.marks = Some(Marks {
                    lineage: Lineage::extended(previous, mark),
                    owner: sim_agent.node,
                    at_ms: sim_agent.clock.wall(self.now_ms).0,
                    agent_epoch: host.agent_epoch,
                });
                Answer::Marked(host.marks.clone())
            }
            Request::Check(mut beliefs) => {
                beliefs.retain(|belief| belief.is_wrong(host.has_disk(belief.disk)));
                Answer::Checked(beliefs)
            }
        };
        for answer in Vec::from_iter(process.data_requests.drain(..).map(answer)) {
            self.hub(agent, HubInput::Data(answer));
        }
    }
}
