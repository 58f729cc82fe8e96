//! Wakes the sessions that a change concerns. A host's own change wakes it at once. The other hosts
//! of a network take turns at a limited rate, so that each gets many changes in one message. Their
//! heartbeats bound that delay to a second.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use nube_proto::agent::v1::WarmImages;
use nube_state::State;
use nube_state::change_log::Scope;
use nube_state::network::network;
use nube_types::{NetworkId, NodeId};
use tokio::time::{Instant, sleep_until};

use super::desired;
use crate::context::SharedContext;

/// The number of hosts that one turn wakes. Each of them delays the next turn by `PER_HOST`.
const TURN_HOSTS: usize = 50;
/// A shorter time sends more and smaller messages, which compete with heartbeats.
const PER_HOST: Duration = Duration::from_millis(2);

/// The hosts that wait for changes of their networks. No I/O.
#[derive(Default)]
struct Waiting {
    /// The changed networks, whose hosts are looked up only at the next turn.
    networks: BTreeSet<NetworkId>,
    queue: VecDeque<NodeId>,
    queued: BTreeSet<NodeId>,
}

impl Waiting {
    /// Notes the changes after a log index, and returns the hosts to wake at once.
    fn note(&mut self, state: &State, index: u64) -> BTreeSet<NodeId> {
        let mut changed_hosts = BTreeSet::new();
        for scope in state.derived.changes.scopes(index) {
            match scope {
                Scope::Node(node) => changed_hosts.insert(node),
                Scope::Network(id) => self.networks.insert(id),
            };
        }
        changed_hosts
    }

    fn is_empty(&self) -> bool {
        self.networks.is_empty() && self.queue.is_empty()
    }

    /// Queues the hosts of the changed networks, and returns the next hosts to wake.
    fn turn(&mut self, state: &State) -> Vec<NodeId> {
        for id in std::mem::take(&mut self.networks) {
            let new = network::hosts(state, id).filter(|node| self.queued.insert(*node));
            self.queue.extend(new);
        }
        let count = self.queue.len().min(TURN_HOSTS);
        let turn = self.queue.drain(..count);
        turn.filter(|node| self.queued.remove(node)).collect()
    }
}

/// The likely images, which are the only ones that concern every host.
#[derive(Default)]
struct Warm {
    /// The digest of the images table when the list was built.
    digest: [u64; 4],
    list: WarmImages,
}

impl Warm {
    /// Returns whether the list has changed.
    fn refresh(&mut self, state: &State) -> bool {
        let old_digest = std::mem::replace(&mut self.digest, state.images.digest());
        if old_digest == self.digest {
            return false;
        }
        let old_list = std::mem::replace(&mut self.list, desired::warm_images(state));
        old_list != self.list
    }
}

/// Wakes sessions after each change, until the controller shuts down.
pub async fn run(context: SharedContext) {
    let mut views = context.views.clone();
    let mut raft = context.raft.watch_status();
    let mut waiting = Waiting::default();
    let mut next_turn = Instant::now();
    let mut noted_index = 0;
    let mut last_leadership = None;
    let mut warm = Warm::default();
    loop {
        let (leads, term) = {
            let status = raft.borrow_and_update();
            (status.leader_ready, status.term)
        };
        let state = views.take();
        let leadership = Some((leads, term, state.cluster.is_some(), state.members.digest()));
        let has_new_leadership = std::mem::replace(&mut last_leadership, leadership) != leadership;
        let has_new_list = leads && warm.refresh(&state);
        let has_gap = leads && !state.derived.changes.reaches(noted_index);
        if has_new_leadership || has_new_list || has_gap {
            context.agents.wake_all();
        } else if leads {
            context.agents.wake(waiting.note(&state, noted_index));
        }
        noted_index = state.index;
        if !waiting.is_empty() && next_turn <= Instant::now() {
            let hosts = waiting.turn(&state);
            next_turn = Instant::now() + hosts.iter().map(|_| PER_HOST).sum::<Duration>();
            context.agents.wake(hosts);
        }
        drop(state);
        // On a follower, Raft's status changes within a tick of a view.
        let goes_on = tokio::select! {
            goes_on = views.changed(), if leads => goes_on,
            changed = raft.changed() => changed.is_ok(),
            () = sleep_until(next_turn), if !waiting.is_empty() => true,
        };
        if !goes_on {
            return;
        }
    }
}

#[cfg(test)]
mod test {
    use nube_state::Command;
    use nube_types::ImageId;

    use super::*;
    use crate::fixture::{self, ClusterFixture, NETWORK};

    #[test]
    fn only_a_likely_image_concerns_every_host() {
        let (mut cluster, mut warm) = (ClusterFixture::new(), Warm::default());
        let first = cluster.state.images.iter().next().expect("an image");
        let mut spec = first.spec.clone();
        for (id, cmdline, wakes) in [(2, "", false), (3, "nube.moment", true), (4, "", false)] {
            (spec.id, spec.cmdline) = (ImageId(id), cmdline.to_owned());
            spec.name = fixture::name(&format!("system-{id}"));
            cluster.done(Command::RegisterImage(spec.clone()));
            assert_eq!(warm.refresh(&cluster.state), wakes, "image {id}");
            assert!(!warm.refresh(&cluster.state));
        }
    }

    #[test]
    fn only_the_hosts_of_a_change_are_woken_and_its_own_host_first() {
        let (mut cluster, mut waiting) = (ClusterFixture::new(), Waiting::default());
        let island = cluster.network("island", true);
        cluster.launch("db", 2, NETWORK, &[]);
        for (name, network, hosts) in [("lone", island, 1), ("web", NETWORK, 2)] {
            let seen = cluster.state.index;
            cluster.launch(name, 1, network, &[]);
            assert_eq!(waiting.note(&cluster.state, seen), [NodeId(1)].into());
            assert_eq!(
                waiting.turn(&cluster.state),
                [NodeId(1), NodeId(2)][..hosts]
            );
            assert!(waiting.is_empty());
        }
    }
}
