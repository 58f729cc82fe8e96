//! Nodes, the API resource for compute hosts. Agents report the facts, the leader reports liveness,
//! and usage is derived from the instances placed there.

pub(crate) mod command;
pub mod data;
pub mod device;
mod fit;
pub mod overcommit;
mod reserved;
mod text;

pub use self::reserved::NodeUse;
use minicbor::{Decode, Encode};
use nube_types::ability::{Abilities, Ability};
pub use nube_types::hardware::Accelerator;
use nube_types::limits::NODES_MAX;
use nube_types::{Labels, Mib, Name, NodeId, ProjectId, TimestampMs, label};

use self::text::bounded_facts;
pub(crate) use self::text::{bounded, bounded_unknown};
use crate::cluster::trust::{self, Trust};
use crate::cluster::{event, version};
use crate::command::{SetNodeLabels, SetNodeReachable};
use crate::compute::instance;
use crate::compute::isolation::Isolation;
use crate::network::{network, overlay};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reason::Reason;
use crate::resource;
use crate::state::State;
use crate::storage::{displaced, stray};
use crate::table::Record;

/// What an agent reports about its host.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NodeFacts {
    /// The id comes from the agent's certificate.
    #[n(0)]
    pub id: NodeId,
    /// The name is unique in the cluster.
    #[n(1)]
    pub name: Name,
    /// Failure domain.
    #[n(2)]
    pub zone: String,
    /// The epoch increases with each start of the agent.
    #[n(3)]
    pub agent_epoch: u64,
    /// Changes with each boot of the host.
    #[n(4)]
    pub boot_id: String,
    #[n(5)]
    pub agent_version: String,
    /// The version of QEMU.
    #[n(6)]
    pub hypervisor_version: String,
    #[n(7)]
    pub kernel_version: String,
    /// Cores for guests.
    #[n(8)]
    pub vcpus: u32,
    /// 400 = four virtual CPUs per core.
    #[n(9)]
    pub vcpu_overcommit_percent: u32,
    /// The memory for guests.
    #[n(10)]
    pub memory: Mib,
    /// The disk space for guests.
    #[n(11)]
    pub disk: Mib,
    #[n(12)]
    pub accelerator: Accelerator,
    /// Why no better accelerator is available.
    #[n(13)]
    pub accelerator_reason: String,
    /// The isolation that its VMs get.
    #[n(14)]
    pub isolation: Isolation,
    /// For example `qemu`.
    #[n(15)]
    pub drivers: Vec<String>,
    /// Checked labels.
    #[n(16)]
    pub labels: Labels,
    /// Objects on the host that the agent cannot account for.
    #[n(17)]
    pub unknown: Vec<String>,
    /// IPv4 address to which other hosts send overlay traffic.
    #[n(18)]
    pub overlay_address: Option<u32>,
    /// The public key that authenticates its overlay traffic; see `overlay.rs`.
    #[cbor(n(19), with = "minicbor::bytes")]
    pub overlay_key: Option<[u8; 32]>,
    /// The key that will replace `overlay_key`.
    #[cbor(n(20), with = "minicbor::bytes")]
    pub overlay_key_next: Option<[u8; 32]>,
    /// The value is `None` before cluster version 4, and for an agent before 0.5.0.
    #[n(21)]
    pub abilities: Option<Abilities>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Node {
    /// The facts as the agent has reported them, limited by `trust`.
    #[n(0)]
    pub facts: NodeFacts,
    /// The leader is in contact with its agent.
    #[n(1)]
    pub reachable: bool,
    /// An operator took it out of placement.
    #[n(2)]
    pub drained: bool,
    /// The last committed heartbeat.
    #[n(3)]
    pub last_seen: TimestampMs,
    /// Sequence number of the last accepted report in `facts.agent_epoch`.
    #[n(4)]
    pub last_sequence: u64,
    /// Log index of the last change.
    #[n(5)]
    pub revision: u64,
    /// When it last became reachable. Deadlines do not run while it is unreachable.
    #[n(6)]
    pub reachable_since: TimestampMs,
    /// Its agent reconnected with less capacity than is reserved, or its overcommit was lowered.
    /// True exactly while reservations exceed the capacity.
    #[n(7)]
    pub oversold: bool,
    /// The labels that operators have set. They override the agent's.
    #[n(8)]
    pub operator_labels: Option<Labels>,
    /// How often it was fenced (see `eviction.rs`).
    #[n(9)]
    pub fence_epoch: u64,
    /// Fenced, and its agent has not reconnected since.
    #[n(10)]
    pub fenced: bool,
    #[n(11)]
    pub trust: Trust,
    #[n(12)]
    pub overcommit: Option<overcommit::Overcommit>,
    /// The memory that its sleeping VMs have freed. `None` stands for 0.
    #[n(13)]
    pub freed_memory: Option<Mib>,
    /// It may have displaced disks, and gets no new work until the leader has looked.
    #[cbor(n(14), skip_if = "std::ops::Not::not")]
    pub awaits_inspection: bool,
    /// The problem, as its agent has reported it, because of which it gets no new work.
    #[n(15)]
    pub impairment: Option<String>,
    #[n(16)]
    pub maintenance: Option<Box<super::maintenance::Maintenance>>,
    /// The value is `None` until its data directory is first marked or found faulty.
    #[n(17)]
    pub data: Option<Box<data::DataDirectory>>,
    /// What its last inspection has found.
    #[n(18)]
    pub strays: Option<Box<stray::Strays>>,
    /// The PCI devices that the operator offers, by their numbers.
    #[cbor(n(19), default, skip_if = "Vec::is_empty")]
    pub devices: Vec<device::Offer>,
}

impl Record for Node {
    type Key = NodeId;
    fn key(&self) -> NodeId {
        self.facts.id
    }
}

impl crate::Resource for Node {
    const KIND: Kind = Kind::Node;
    fn project(&self) -> Option<ProjectId> {
        None
    }
    fn name(&self) -> &str {
        self.facts.name.as_str()
    }
    fn revision(&self) -> u64 {
        self.revision
    }
    /// Skips removed hosts, whose names may be reused.
    fn by_name<'a>(state: &'a State, _: Option<ProjectId>, name: &str) -> Option<&'a Self> {
        state.hosts().find(|node| node.facts.name.as_str() == name)
    }
}

impl State {
    /// Returns whether the host exists, and its agent has this ability.
    pub fn host_can(&self, id: NodeId, ability: Ability) -> bool {
        self.nodes.get(&id).is_some_and(|host| host.can(ability))
    }
}

impl Node {
    pub(crate) fn new(facts: NodeFacts, now: TimestampMs) -> Self {
        Self {
            facts,
            reachable: false,
            drained: false,
            last_seen: now,
            last_sequence: 0,
            revision: 0,
            reachable_since: now,
            oversold: false,
            operator_labels: None,
            fence_epoch: 0,
            fenced: false,
            trust: Trust::default(),
            overcommit: None,
            freed_memory: None,
            awaits_inspection: false,
            impairment: None,
            maintenance: None,
            data: None,
            strays: None,
            devices: Vec::new(),
        }
    }

    /// Returns whether its agent has this ability.
    pub fn can(&self, ability: Ability) -> bool {
        ability.is_among(
            self.facts.abilities.unwrap_or_default(),
            &self.facts.drivers,
        )
    }

    /// The agent's labels, overridden by the operators'.
    pub fn labels(&self) -> Labels {
        let mut labels = self.facts.labels.clone();
        labels.extend(self.operator_labels.clone().unwrap_or_default());
        labels
    }

    /// Records a heartbeat. It is ignored until a restarted agent's first report, because guests
    /// that exited in between must be dated by the earlier heartbeat (see `observe`).
    pub(crate) fn prove(&mut self, at: TimestampMs) {
        if self.last_sequence > 0 {
            self.last_seen = self.last_seen.max(at);
        }
    }

    fn update_reachability(&mut self, reachable: bool, now: TimestampMs) {
        if reachable {
            if !self.reachable {
                self.reachable_since = now;
            }
            // Instances that were not replaced yet belong to this host again. Replacing them needs
            // a new fence.
            self.fenced = false;
        }
        self.reachable = reachable;
    }
}

pub(crate) fn register(state: &mut State, facts: &NodeFacts) -> Result<Outcome, Refusal> {
    let others = state.hosts().filter(|node| node.facts.id != facts.id);
    resource::check_name(others, &facts.name)?;
    label::check_node(&facts.labels).map_err(|rule| Refusal::invalid("labels", rule))?;
    let mut node = match state.nodes.get(&facts.id) {
        // A stale handshake from an agent that has restarted since.
        Some(existing) if existing.facts.agent_epoch > facts.agent_epoch => {
            return Ok(Outcome::Done);
        }
        // Keep `last_seen`: guests that are found dead after a restart were last seen running by
        // the previous agent.
        Some(existing) => existing.clone(),
        None => new_node(state, facts)?,
    };
    if node.trust.gone {
        let why = "it was removed permanently; join it again as a new host".to_owned();
        return Err(Refusal::Fence {
            node: facts.id,
            why,
        });
    }
    // An agent that has lost its data directory counts its epochs again.
    let has_rebooted =
        node.facts.boot_id != facts.boot_id && version::current(state) >= version::V4;
    if node.facts.agent_epoch < facts.agent_epoch || has_rebooted {
        node.last_sequence = 0;
    }
    // The leader registers only an agent whose data directory is valid.
    if let Some(directory) = &mut node.data {
        directory.fault = None;
    }
    let was_reachable = node.reachable;
    let is_first_handshake = node.facts.agent_epoch == 0 || state.nodes.get(&facts.id).is_none();
    trust::learn(&mut node, facts);
    let believed = trust::believed(state, Some(&node), bounded_facts(facts));
    overlay::note_conflict(state, facts, &believed);
    overlay::settle(state, &node.facts, &believed);
    node.facts = believed;
    node.awaits_inspection |= is_first_handshake && displaced::may_have_returned(state, &node);
    node.update_reachability(true, state.time);
    if !was_reachable {
        network::touch_targets(state, facts.id);
    }
    node.oversold = node.exceeded_by(&state.node_use(facts.id));
    node.revision = state.index;
    state.placement_revision = state.index;
    state.nodes.put(node);
    stray::inspect_after_restore(state, facts.id);
    crate::network::uplink::follow_hosts(state);
    Ok(Outcome::Done)
}

fn new_node(state: &State, facts: &NodeFacts) -> Result<Node, Refusal> {
    resource::check_room("nodes", state.nodes.len(), NODES_MAX)?;
    // Its overlay claims are not checked yet.
    Ok(Node::new(overlay::without(facts.clone()), state.time))
}

/// Clears `oversold` if the host fits again, after a reservation has shrunk or ended.
pub(crate) fn settle(state: &mut State, id: NodeId) {
    let used = state.node_use(id);
    let fits_again = |node: &Node| node.oversold && !node.exceeded_by(&used);
    if state.nodes.get(&id).is_some_and(fits_again) {
        let index = state.index;
        state.nodes.update(&id, |node| {
            node.oversold = false;
            node.revision = index;
        });
        state.placement_revision = index;
    }
}

/// Sets or clears `oversold`, whereas [`settle`] only clears it.
pub(crate) fn review(state: &mut State, id: NodeId) {
    let used = state.node_use(id);
    let index = state.index;
    if state
        .nodes
        .get(&id)
        .is_some_and(|node| node.oversold != node.exceeded_by(&used))
    {
        state.nodes.update(&id, |node| {
            node.oversold = !node.oversold;
            node.revision = index;
        });
    }
}

pub(crate) fn set_reachable(
    state: &mut State,
    command: &SetNodeReachable,
) -> Result<Outcome, Refusal> {
    // A host with a faulty data directory stays unreachable, so that it gets no orders.
    let data_fault = state.nodes.get(&command.node).and_then(Node::data_fault);
    if command.reachable && data_fault.is_some() {
        return Ok(Outcome::Done);
    }
    let index = state.index;
    let time = state.time;
    let mut name_if_changed = None;
    let exists = state.nodes.update(&command.node, |node| {
        if node.reachable != command.reachable {
            name_if_changed = Some(node.facts.name.to_string());
        }
        node.update_reachability(command.reachable, time);
        node.prove(command.last_seen.min(time));
        node.revision = index;
    });
    if !exists {
        return Err(resource::absent::<Node>(&command.node));
    }
    if let Some(name) = name_if_changed {
        state.placement_revision = index;
        let reason = if command.reachable {
            Reason::NodeReachable
        } else {
            Reason::NodeUnreachable
        };
        network::touch_targets(state, command.node);
        crate::network::uplink::follow_hosts(state);
        event::note_node(state, command.node.to_string(), name, reason);
    }
    if !command.reachable {
        crate::billing::overrun::lose_host(state, command.node);
        instance::lifecycle::finish_deletes_without_host(state, command.node);
    }
    Ok(Outcome::Done)
}

pub(crate) fn set_drained(
    state: &mut State,
    node: NodeId,
    drained: bool,
) -> Result<Outcome, Refusal> {
    // A removed host may still count as reachable. Only its drain keeps new instances away.
    let is_removed = state.nodes.get(&node).is_some_and(|node| node.trust.gone);
    if is_removed && !drained && version::current(state) >= version::V2 {
        return Err(resource::absent::<Node>(&node));
    }
    let index = state.index;
    let exists = state.nodes.update(&node, |node| {
        if node.drained != drained {
            node.drained = drained;
            // An operator who opens the host by hand does not want its residents back.
            node.maintenance.take_if(|_| !drained);
            node.revision = index;
        }
    });
    if !exists {
        return Err(resource::absent::<Node>(&node));
    }
    state.placement_revision = index;
    Ok(Outcome::Done)
}

pub(crate) fn set_labels(state: &mut State, command: &SetNodeLabels) -> Result<Outcome, Refusal> {
    let mut node = resource::get::<Node>(state, &command.node)?.clone();
    let mut labels = node.operator_labels.unwrap_or_default();
    for key in &command.remove {
        labels.remove(key);
    }
    labels.extend(command.set.clone());
    label::check_node(&labels).map_err(|rule| Refusal::invalid("labels", rule))?;
    node.operator_labels = Some(labels);
    node.revision = state.index;
    state.nodes.put(node);
    state.placement_revision = state.index;
    Ok(Outcome::Done)
}
