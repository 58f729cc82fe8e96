//! Checks the rules of room (C27) against what really executes on hosts: no guest runs without its
//! grant, no host runs more than it offers, no device has two users, and nothing waits in vain. The
//! state checks that a wait is not billed, and `runs` compares its meter with the hosts.

use std::collections::{BTreeMap, BTreeSet};

use nube_state::cluster::node::device;
use nube_state::cluster::operation::moves;
use nube_state::compute::room::grant::Change;
use nube_state::compute::room::queue;
use nube_state::{
    Command, DesiredState, Instance, InstanceState, Node, Outcome, Reason, Refusal, State,
};
use nube_types::limits::START_TURN_MS_MAX;
use nube_types::{InstanceId, Mib, NodeId};

use super::hold;
use crate::marks::Marks;
use crate::world::World;

/// A start that fits gets its grant within this time, so only a longer wait counts for the marks.
const REAL_WAIT_MS: u64 = 3_000;

#[derive(Default)]
pub struct Rooms {
    /// The number of entries that changed who holds room, or who is about to give it up.
    pub changes: u64,
    summaries: BTreeMap<InstanceId, Summary>,
    /// The hosts on which the operator has ever sold the memory of sleeping VMs again.
    oversold: BTreeSet<NodeId>,
}

#[derive(PartialEq, Eq)]
struct Summary {
    holds_room: bool,
    desired: DesiredState,
    is_warned: bool,
    has_waited: bool,
}

impl Summary {
    fn of(state: &State, instance: &Instance) -> Option<Self> {
        let room = instance.room.as_ref()?;
        Some(Self {
            holds_room: room.is_held,
            desired: instance.desired,
            is_warned: room.stops_at.is_some(),
            has_waited: instance
                .wait()
                .is_some_and(|wait| state.time.since_ms(wait.since) > REAL_WAIT_MS),
        })
    }

    /// Returns the mark for an instance that had this summary before the entry.
    fn mark(&self, now: &Self, instance: &Instance) -> Option<&'static str> {
        if now.has_waited && !self.has_waited {
            return Some(match instance.awaits_start() {
                true => "a start waited for room",
                false => "a wake waited for room",
            });
        }
        match Reason::parse(&instance.reason) {
            _ if now.desired == self.desired => None,
            Reason::TurnOver => Some("a turn at a device ended"),
            Reason::IdleWithDevice => Some("an idle VM with a device was stopped"),
            Reason::NoRoomInTime => Some("a wait reached its deadline"),
            _ => None,
        }
    }
}

impl Rooms {
    /// Call after every entry.
    pub fn applied(&mut self, state: &State, entry: (&Command, &Outcome), marks: &mut Marks) {
        let mut summaries = BTreeMap::new();
        for instance in state.instances.iter() {
            let Some(now) = Summary::of(state, instance) else {
                continue;
            };
            let before = self.summaries.get(&instance.id);
            if let Some(mark) = before.and_then(|before| before.mark(&now, instance)) {
                marks.hit(mark);
            }
            summaries.insert(instance.id, now);
        }
        self.changes += u64::from(summaries != self.summaries);
        self.summaries = summaries;

        match entry {
            (Command::SetNodeOvercommit(node, overcommit), _) => {
                let resells = overcommit.sleeping.is_some_and(|percent| percent > 100);
                self.oversold.extend(resells.then_some(*node));
            }
            (Command::Tick(_), _) => check_deadlines(state),
            _ => {}
        }
        if let Some(mark) = mark(entry) {
            marks.hit(mark);
        }
    }
}

fn mark(entry: (&Command, &Outcome)) -> Option<&'static str> {
    Some(match entry {
        (_, Outcome::Refused(Refusal::QuotaExceeded { resource, .. })) if resource == "devices" => {
            "the quota refused a device"
        }
        (_, Outcome::Refused(_)) => return None,
        (Command::ChangeRoom(Change::Grant(grants)), _) if grants.len() > 1 => {
            "a lab got its room as a whole"
        }
        (Command::ChangeRoom(Change::Vacate(_)), _) => "an instance gave its room up",
        (Command::ChangeDevice(_, device::Change::Withdraw(_)), _) => "a device was withdrawn",
        (Command::ChangeDevice(_, device::Change::Observe(_, seen)), _)
            if !seen.obstacle.is_empty() =>
        {
            "a device vanished"
        }
        _ => return None,
    })
}

/// A tick ends each wait that has reached its deadline. A move has a deadline of its own.
fn check_deadlines(state: &State) {
    for instance in queue::in_order(state) {
        let is_in_time = instance
            .wait()
            .is_some_and(|wait| state.time < wait.deadline());
        let is_excused =
            moves::of_instance(state, instance.id).is_some() || instance.revision == state.index;
        hold("C27", is_in_time || is_excused, || {
            format!("the wait has outlasted its deadline: {instance:?}")
        });
    }
}

/// Returns whether only a lack of room keeps the instance from what its owner wants.
pub fn is_queued(instance: &Instance) -> bool {
    instance.wait().is_some() && instance.desired == DesiredState::Running
}

/// Returns whether a start is held behind an instance of a higher priority that waits for room. Such a
/// hold ends by itself, after more time than convergence may take.
pub fn delays_a_start(state: &State) -> bool {
    queue::in_order(state).any(|waiting| {
        state.instances_of(waiting.project, None).any(|held| {
            let is_recent = |since| state.time.since_ms(since) < START_TURN_MS_MAX + REAL_WAIT_MS;
            held.start_priority < waiting.start_priority && held.queued_since.is_some_and(is_recent)
        })
    })
}

/// Describes a wait that the leader has yet to end, if there is one. This leaves out the labs, which
/// wait as a whole, and the instances that must leave lessons their room.
pub fn unsettled(state: &State) -> Option<String> {
    let has_lessons = state.classes.iter().any(|class| class.hours.is_some());
    let mut alone = queue::in_order(state).filter(|instance| {
        instance.member().is_none() && !(has_lessons && instance.device_need().is_some())
    });
    alone.find_map(|instance| {
        let host = state.nodes.get(&instance.node);
        let host = host.filter(|host| host.reachable && !host.trust.gone)?;
        if fits(state, host, instance) {
            return Some(format!("its own host has room for {instance:?}"));
        }
        let holder = overstaying_holder(state, host, instance)?;
        Some(format!("{} keeps its device from {instance:?}", holder.id))
    })
}

fn fits(state: &State, host: &Node, instance: &Instance) -> bool {
    let (vcpus, memory, _) = instance.running_size();
    let used = state.node_use(host.facts.id);
    host.shortage(&used, (vcpus, memory, Mib(0))).is_none()
        && device::choose(state, host, instance.device_need()).is_some()
}

/// Returns a running VM with limited turns whose device is all that the waiting instance lacks.
fn overstaying_holder<'a>(
    state: &'a State,
    host: &'a Node,
    waiting: &Instance,
) -> Option<&'a Instance> {
    let need = waiting.device_need().filter(|need| need.count == 1)?;
    let (vcpus, memory, _) = waiting.running_size();
    let used = state.node_use(host.facts.id);
    if host.shortage(&used, (vcpus, memory, Mib(0))).is_some() {
        return None;
    }
    state.instances_on(host.facts.id).find(|holder| {
        let mut devices = device::of_instance(state, holder);
        holder.state == InstanceState::Running
            && holder
                .device_need()
                .is_some_and(|need| need.turn_s.is_some())
            && devices.any(|offer| offer.is_usable() && offer.name == need.name)
    })
}

impl World {
    /// Call after each tick of an agent, and when a guest boots. The cluster promises nothing about a
    /// host that it has given up, or that has lied.
    pub(crate) fn check_room(&self, agent: usize) {
        let reference = &self.check.reference;
        let state = reference.state();
        let sim_agent = &self.agents[agent];
        let node = state.nodes.get(&sim_agent.node).filter(|node| {
            self.knows_its_hosts()
                && !node.trust.gone
                && !reference.reports.liars.contains(&node.facts.id)
        });
        let Some(node) = node else {
            return;
        };
        let host = &sim_agent.host;
        let executing = host
            .guests
            .values()
            .filter(|guest| guest.executes() && !host.sleepers.is_asleep(guest.spec.instance));
        let mut memory_mib = 0;
        let mut users = BTreeMap::new();
        for guest in executing {
            let id = guest.spec.instance;
            let instance = state.instances.get(&id);
            let placed = instance.filter(|instance| instance.node == sim_agent.node);
            hold(
                "C27",
                placed.is_none_or(|instance| instance.size_on_host().1 > Mib(0)),
                || format!("host {agent} runs this without room: {placed:?}"),
            );
            memory_mib += guest.spec.memory_mib;
            for device in &guest.spec.pci_devices {
                let other = users.insert(&device.address, id);
                hold("C27", other.is_none(), || {
                    format!("{id} and {other:?} use {} on host {agent}", device.address)
                });
            }
        }
        let fits =
            memory_mib <= node.facts.memory.0 || reference.rooms.oversold.contains(&sim_agent.node);
        hold("C27", fits, || {
            format!(
                "the guests of host {agent} use {memory_mib} MiB of {}",
                node.facts.memory
            )
        });
    }
}
