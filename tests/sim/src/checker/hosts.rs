//! Checks what really happens on hosts, regardless of what the cluster has recorded: an instance
//! runs once (C1, C16), an address is used once (C3), and a volume has one writer (C15).

use nube_controller::reconcile::restores;
use nube_state::cluster::operation;
use nube_state::storage::backup::Origin;
use nube_state::storage::volume;
use nube_state::{Operation, State};
use nube_types::{InstanceId, VolumeId};

use super::hold;
use crate::agent::host::Guest;
use crate::world::World;

/// An automatic restore waits for as long as no host has room.
fn awaits_room(state: &State, operation: &Operation) -> bool {
    operation.as_restore().is_some_and(|job| job.is_automatic)
        && restores::is_waiting(operation)
        && restores::next(state, operation, Vec::new(), &|_| Vec::new()).is_none()
}

impl World {
    /// Returns false once the cluster was restored from a backup. It may then start a second copy of
    /// a guest, and bills only what it knows, so C26 is the only invariant about hosts that holds.
    pub(crate) fn knows_its_hosts(&self) -> bool {
        self.check.reference.restored_at.is_none()
    }

    /// Call when a guest starts or resumes. `invariant` is the one that a second copy violates.
    pub(crate) fn check_guest(&self, invariant: &'static str, agent: usize, instance: InstanceId) {
        let host = &self.agents[agent].host;
        let guest = host
            .guests
            .get(&instance)
            .filter(|guest| host.is_active(guest));
        let Some(guest) = guest.filter(|_| self.knows_its_hosts()) else {
            return;
        };
        let port = (guest.spec.port.network, guest.spec.port.address);
        let mac = guest.spec.port.mac;
        for (other, other_agent) in self.agents.iter().enumerate() {
            // Guests of a paused host do nothing.
            if other == agent || other_agent.paused_until_ms >= self.now_ms {
                continue;
            }
            for (id, other_guest) in other_agent
                .host
                .guests
                .iter()
                .filter(|(_, guest)| other_agent.host.is_active(guest))
            {
                // The leader awaits no long lease on a removed host: the operator vouches for it.
                let is_vouched_for =
                    self.was_given_up(agent, instance) || self.was_given_up(other, instance);
                hold(invariant, *id != instance || is_vouched_for, || {
                    format!("{instance} runs on hosts {agent} and {other}")
                });
                // Other hosts accept no traffic from a removed host, so its addresses are free.
                if other_agent.is_removed() || self.agents[agent].is_removed() {
                    continue;
                }
                let collides = (other_guest.spec.port.network, other_guest.spec.port.address)
                    == port
                    || other_guest.spec.port.mac == mac;
                hold("C3", !collides, || {
                    format!("{instance} and {id} run with one address or MAC")
                });
            }
        }
    }

    /// Returns whether a removed host has a guest that may be restored without waiting for it.
    fn was_given_up(&self, agent: usize, instance: InstanceId) -> bool {
        let guest = self.agents[agent].host.guests.get(&instance);
        let keeps_disks = |guest: &Guest| !guest.spec.leased || guest.spec.lease_extension_ms > 0;
        let node = self.agents[agent].node;
        let host = self.check.reference.state().nodes.get(&node);
        guest.is_some_and(keeps_disks) && host.is_some_and(|host| host.trust.gone)
    }

    /// Returns whether the host's file of a volume is an earlier copy that nothing can reach. On
    /// any other host, the lease must have ended its guest.
    fn has_abandoned_copy(&self, agent: usize, id: VolumeId) -> bool {
        let sim_agent = &self.agents[agent];
        let displaced = &self.check.reference.state().displaced;
        let is_displaced = displaced
            .get(&(sim_agent.node, Origin::Volume(id)))
            .is_some();
        is_displaced && (sim_agent.is_removed() || sim_agent.paused_until_ms >= self.now_ms)
    }

    /// Returns the hosts and guests whose writes reach a copy of the volume. Paused, cut off and
    /// removed hosts count too.
    pub(crate) fn writers(&self, id: VolumeId) -> impl Iterator<Item = (usize, InstanceId)> {
        let clients = self.ceph.get(&id).map(|image| &image.clients);
        let hosts = self
            .agents
            .iter()
            .map(|sim_agent| &sim_agent.host)
            .enumerate();
        let able = hosts.filter(move |(agent, host)| {
            let is_client = clients.is_some_and(|clients| clients.contains(agent));
            let has_file =
                host.disks.files.contains_key(&id) && !self.has_abandoned_copy(*agent, id);
            has_file || is_client && host.disks.daemons.contains_key(&id)
        });
        able.flat_map(move |(agent, host)| {
            let guests = host.guests.values();
            let writing =
                guests.filter(move |guest| host.is_active(guest) && guest.volumes.contains(&id));
            writing.map(move |guest| (agent, guest.spec.instance))
        })
    }

    /// Call when a guest gets a volume, starts or resumes.
    pub(crate) fn check_writers(&self, agent: usize, instance: InstanceId) {
        let guest = self.agents[agent].host.guests.get(&instance);
        let guest = guest.filter(|_| self.knows_its_hosts());
        for id in guest.into_iter().flat_map(|guest| &guest.volumes) {
            let writers: Vec<_> = self.writers(*id).collect();
            hold("C15", writers.len() <= 1, || {
                format!("{id} can be written by these hosts and guests: {writers:?}")
            });
        }
    }

    /// Describes an operation or volume that has not converged, if there is one.
    pub(crate) fn unsettled_storage(&self, state: &State) -> Option<String> {
        if let Some(operation) =
            operation::open(state).find(|operation| !awaits_room(state, operation))
        {
            return Some(format!(
                "{} is still open: {:?}",
                operation.id, operation.work
            ));
        }
        if let Some(host) = state.hosts().find(|host| host.awaits_inspection) {
            return Some(format!("{} was not inspected", host.facts.name));
        }
        if let Some(remnant) = state.remnants.iter().next() {
            return Some(format!(
                "{} has not given up {}",
                remnant.node, remnant.volume
            ));
        }
        let mut present = (0..self.agents.len()).filter(|agent| !self.agents[*agent].is_removed());
        present.find_map(|agent| self.disks_differ(state, agent))
    }

    fn disks_differ(&self, state: &State, agent: usize) -> Option<String> {
        let node = self.agents[agent].node;
        let host = &self.agents[agent].host;
        let mut guests = host.guests.values();
        if let Some(guest) = guests.find(|guest| guest.is_frozen || guest.is_incoming) {
            let id = guest.spec.instance;
            return Some(format!("{id} still waits for its move on host {agent}"));
        }
        let is_here =
            |id: &&VolumeId| state.volumes.get(id).and_then(|volume| volume.node) == Some(node);
        let mut kept = host.disks.files.keys().chain(host.disks.daemons.keys());
        if let Some(id) = kept.find(|id| !is_here(id)) {
            return Some(format!("{id} is gone, but not from host {agent}"));
        }
        volume::on_node(state, node).find_map(|volume| {
            if volume.is_missing {
                return None;
            }
            let id = volume.id;
            let problem = &volume.problem;
            if !volume.is_settled() {
                return Some(format!(
                    "{id} is not settled: {:?} {problem}",
                    volume.phase()
                ));
            }
            if volume.is_filled
                && !host.disks.files.contains_key(&id)
                && !self.ceph.contains_key(&id)
            {
                return Some(format!("the data of {id} is lost"));
            }
            let user = volume.user(state).map(|user| user.instance);
            let user = user.filter(|user| {
                host.running().any(|id| id == *user) && !host.sleepers.sleeps_without_room(*user)
            });
            let writer = self.writers(id).find(|(other, _)| *other == agent);
            let writer = writer.map(|(_, instance)| instance);
            (writer != user).then(|| format!("{id} is for {user:?}, but {writer:?} can write it"))
        })
    }
}
