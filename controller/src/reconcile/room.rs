//! The leader's loops that give room to waiting instances, and follow the hosts' devices.
//!
//! The queue is served in its order. An instance that fits nowhere does not hold up those behind it,
//! unless room is being cleared for it: for a lesson, or by the ends of turns at devices.

mod outlook;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use nube_proto::host::is_older_qemu;
use nube_scheduler::Fleet;
use nube_state::compute::room::grant::{self, Change, Grant};
use nube_state::compute::room::{self, queue, turn};
use nube_state::{Command, Instance, Node, Operation, State};
use nube_types::limits::TICK_MS;
use nube_types::{InstanceId, Mib, Name, NodeId, OperationId};

use self::outlook::{Outlook, Prospect};
use super::moves::{self, Facts};
use super::{leading_term, propose, propose_or_rest};
use crate::context::SharedContext;
use crate::placement::lessons::{self, Reservations};
use crate::placement::{self, devices};

struct Planner<'a> {
    facts: &'a dyn Facts,
    /// The reservations are computed on first use, because most rounds need none.
    reservations: std::cell::OnceCell<Reservations>,
    /// The result of [`turn::expected_hosts`], which is computed on first use too.
    expected_hosts: std::cell::OnceCell<BTreeMap<InstanceId, NodeId>>,
    /// The devices of these names on these hosts are kept for instances further ahead in the queue.
    kept_devices: Vec<(NodeId, Name)>,
}

impl Planner<'_> {
    /// Returns whether the instance could run on the host, if that had room.
    fn suits(&self, state: &State, instance: &Instance, planned: &Operation, host: &Node) -> bool {
        let takes_kept_device = instance.device_need().is_some_and(|need| {
            self.kept_devices
                .contains(&(host.facts.id, need.name.clone()))
        });
        !takes_kept_device
            && (host.facts.id == instance.node || self.can_move(state, instance, planned, host))
            && self.spares_lessons(state, instance, host.facts.id)
    }

    /// Keeps a host's free devices for an instance that needs several, while turns end to free the
    /// rest. Turns end one by one, so an instance that needs fewer would take each device first.
    fn keep_devices_for(&mut self, state: &State, instance: &Instance) {
        let Some(need) = instance.device_need().filter(|need| need.count > 1) else {
            return;
        };
        let expected_hosts = self
            .expected_hosts
            .get_or_init(|| turn::expected_hosts(state));
        let Some(host) = expected_hosts
            .get(&instance.id)
            .and_then(|id| state.nodes.get(id))
        else {
            return;
        };
        if self.suits(state, instance, &grant::some_move(state, instance), host) {
            self.kept_devices.push((host.facts.id, need.name.clone()));
        }
    }

    fn can_move(&self, state: &State, instance: &Instance, planned: &Operation, to: &Node) -> bool {
        let Some(from) = state
            .nodes
            .get(&instance.node)
            .filter(|_| grant::is_target(state, to, planned))
        else {
            return false;
        };
        let loses_memory = instance.sleeps_without_room()
            && (moves::incompatibility(from, to, self.facts).is_some()
                || is_older_qemu(&to.facts.hypervisor_version, &from.facts.hypervisor_version)
                || self.facts.lacks_cpu_feature(from.facts.id, to.facts.id));

        // The scheduler knows the rules of zones and isolation. The move itself waits for evictions.
        let host = nube_scheduler::Host {
            ready: true,
            ..placement::host(state, to)
        };
        let request = placement::elsewhere(state, instance, (0, Mib(0), Mib(0)));
        !loses_memory && Fleet::new([host]).place(&request).is_some()
    }

    /// Returns whether lessons keep their room if the instance runs on the host. Only a firm instance
    /// can take it from them.
    fn spares_lessons(&self, state: &State, instance: &Instance, host: NodeId) -> bool {
        let is_firm = instance.room.as_ref().is_some_and(|room| room.is_firm);
        if !is_firm || !lessons::exist(state) {
            return true;
        }
        let reservations = self.reservations.get_or_init(|| Reservations::of(state));
        reservations.admit(host, instance.running_size())
    }

    /// Returns the instance's own host if that has room, and else the one with the most free memory.
    fn choose(&self, state: &State, instance: &Instance) -> Option<NodeId> {
        let planned = grant::some_move(state, instance);
        let fits = |host: &&Node| {
            grant::has_room(state, host, instance) && self.suits(state, instance, &planned, host)
        };
        if state.nodes.get(&instance.node).filter(fits).is_some() {
            return Some(instance.node);
        }
        let free_memory = |host: &&Node| {
            host.memory_promised_max()
                .0
                .saturating_sub(state.node_use(host.facts.id).memory.0)
        };
        state
            .hosts()
            .filter(fits)
            .max_by_key(free_memory)
            .map(|host| host.facts.id)
    }

    /// Returns a grant for every member of the group, or `None` if one does not fit. The group must be
    /// sorted with the largest first.
    fn grant_all(
        &self,
        state: &State,
        group: &[&Instance],
        new_id: &mut dyn FnMut() -> OperationId,
    ) -> Option<Vec<Grant>> {
        let mut staged = std::borrow::Cow::Borrowed(state);
        let mut grants = Vec::new();
        for instance in group {
            let host = self.choose(&staged, instance)?;
            let grant = Grant {
                instance: instance.id,
                host,
                operation: new_id(),
            };
            // A refusal means that the instance cannot move yet.
            grant::apply(staged.to_mut(), &grant).ok()?;
            grants.push(grant);
        }
        Some(grants)
    }
}

/// Returns the next grant, or the instances that must give their room up. No I/O.
pub fn next(
    state: &State,
    facts: &dyn Facts,
    new_id: &mut dyn FnMut() -> OperationId,
) -> Option<Command> {
    let mut planner = Planner {
        facts,
        reservations: std::cell::OnceCell::new(),
        expected_hosts: std::cell::OnceCell::new(),
        kept_devices: Vec::new(),
    };
    let mut outlook = Outlook::new(state);
    let mut considered = BTreeSet::new();
    let mut is_clearing_for_lesson = false;
    for waiting in queue::in_order(state) {
        let is_lesson = room::is_in_lesson(state, waiting);
        if considered.contains(&waiting.id) || (is_clearing_for_lesson && !is_lesson) {
            continue;
        }
        let mut group = grant::group_of(state, waiting);
        group.sort_by_key(|member| std::cmp::Reverse(member.running_size().1));
        considered.extend(group.iter().map(|member| member.id));
        if group.is_empty() {
            continue;
        }
        if let Some(grants) = planner.grant_all(state, &group, new_id) {
            return Some(Command::ChangeRoom(Change::Grant(grants)));
        }
        match outlook.plan(&planner, &group, is_lesson) {
            Prospect::Vacate(ids) => return Some(Command::ChangeRoom(Change::Vacate(ids))),
            Prospect::Clearing => is_clearing_for_lesson |= is_lesson,
            Prospect::None => {}
        }
        for member in group {
            planner.keep_devices_for(state, member);
        }
    }
    None
}

pub async fn run(context: SharedContext) {
    let mut views = context.views.clone();
    let mut new_id = || OperationId(rand::random());
    while views.changed().await {
        let state = views.take();
        let begun = Instant::now();
        let command = leading_term(&context)
            .and_then(|term| Some((term, next(&state, &context.agents, &mut new_id)?)));
        drop(state);
        propose_or_rest(&context, command, begun).await;
    }
}

/// Records where each offered device is now, and whether a VM can have it.
pub async fn follow_devices(context: SharedContext) {
    loop {
        tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        let Some(term) = leading_term(&context) else {
            continue;
        };
        let mut commands = Vec::new();
        for host in context
            .views
            .now()
            .hosts()
            .filter(|host| !host.devices.is_empty())
        {
            if let Some(reported) = context.agents.health(host.facts.id).pci_devices {
                commands.extend(devices::observations(host, &reported));
            }
        }
        for command in commands {
            // A failure is logged, and the next round plans again.
            propose(&context, term, command).await.ok();
        }
    }
}

#[cfg(test)]
mod test {
    use nube_state::InstanceState;
    use nube_state::command::{ChangeInstance, PowerAction};

    use super::*;
    use crate::fixture::{CARD_HOST, ClusterFixture, PROJECT};
    use crate::sessions::Agents;

    /// Stops an instance, and returns the one that gets room next.
    fn next_after_stop(cluster: &mut ClusterFixture, instance: InstanceId) -> Option<InstanceId> {
        cluster.done(Command::ChangeInstance(ChangeInstance {
            project: PROJECT,
            instance,
            action: PowerAction::Stop,
            force: false,
            by_name: false,
        }));
        cluster.seen(instance, InstanceState::Stopped);
        match next(&cluster.state, &Agents::default(), &mut || OperationId(1))? {
            Command::ChangeRoom(Change::Grant(grants)) => {
                assert_eq!(grants[0].host, CARD_HOST);
                Some(grants[0].instance)
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_free_device_is_kept_for_a_vm_that_needs_two_only_if_a_turn_frees_the_other() {
        for turn_s in [Some(3_600), None] {
            let mut cluster = ClusterFixture::with_cards(turn_s);
            let first = cluster.run_with_card("first");
            let second = cluster.run_with_card("second");
            let pair = cluster.queue_for_cards("pair", 2);
            let single = cluster.queue_for_cards("single", 1);
            let passing = turn_s.is_none().then_some(single);
            assert_eq!(next_after_stop(&mut cluster, first), passing);
            assert_eq!(next_after_stop(&mut cluster, second), Some(pair));
        }
    }
}
