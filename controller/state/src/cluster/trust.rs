//! Limits on what a host is trusted to report, and host removal. An operator sets upper bounds on
//! its capacity and features; its agent can only report less. One installation represents a host:
//! joining again revokes the previous one, whatever keys it still has.

use minicbor::{Decode, Encode};
use nube_billing::EndReason;
use nube_types::limits::{LINK_BYTES_PER_MS, TRAFFIC_REPORT_MS};
use nube_types::{Labels, Mib, Name, NodeId, TimestampMs};

use crate::billing::usage;
use crate::cluster::event::Note;
use crate::cluster::node::{Accelerator, Node, NodeFacts};
use crate::cluster::{event, version};
use crate::compute::instance::{
    self, DesiredState, HostFailurePolicy, Instance, InstanceStage, InstanceState,
};
use crate::compute::isolation::Isolation;
use crate::network::overlay;
use crate::outcome::{Outcome, Refusal};
use crate::reason::Reason;
use crate::resource;
use crate::state::State;
use crate::storage::displaced;

/// Upper bounds on a host's facts. Those that no operator set come from the first handshake.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Ceiling {
    /// Cores for guests.
    #[n(0)]
    pub vcpus: Option<u32>,
    /// The memory for guests.
    #[n(1)]
    pub memory: Option<Mib>,
    /// The disk space for guests.
    #[n(2)]
    pub disk: Option<Mib>,
    #[n(3)]
    pub accelerator: Option<Accelerator>,
    #[n(4)]
    pub isolation: Option<Isolation>,
    /// No operator sets this bound.
    #[n(5)]
    pub vcpu_overcommit_percent: Option<u32>,
}

impl Ceiling {
    /// Fills unset bounds from these facts.
    fn learn(&mut self, facts: &NodeFacts) {
        self.vcpus.get_or_insert(facts.vcpus);
        self.memory.get_or_insert(facts.memory);
        self.disk.get_or_insert(facts.disk);
        self.accelerator.get_or_insert(facts.accelerator);
        self.isolation.get_or_insert(facts.isolation);
        let percent = facts.vcpu_overcommit_percent;
        self.vcpu_overcommit_percent.get_or_insert(percent);
    }

    /// Returns the facts, lowered to these bounds.
    fn limit(&self, mut facts: NodeFacts) -> NodeFacts {
        fn at_most<T: Ord>(reported: T, bound: Option<T>) -> T {
            match bound {
                Some(bound) => reported.min(bound),
                None => reported,
            }
        }
        facts.vcpus = at_most(facts.vcpus, self.vcpus);
        facts.memory = at_most(facts.memory, self.memory);
        facts.disk = at_most(facts.disk, self.disk);
        facts.isolation = at_most(facts.isolation, self.isolation);
        let percent = self.vcpu_overcommit_percent;
        facts.vcpu_overcommit_percent = at_most(facts.vcpu_overcommit_percent, percent);
        if self.accelerator == Some(Accelerator::Tcg) {
            facts.accelerator = Accelerator::Tcg;
        }
        facts
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Trust {
    /// The current installation; see [`installation`]. Zero if the host never joined by token.
    #[n(0)]
    pub installation: u64,
    /// `None` for hosts that were set up with the cluster, which its owner controls.
    #[n(1)]
    pub ceiling: Option<Ceiling>,
    /// Removed permanently. The record stays because others still refer to it.
    #[n(2)]
    pub gone: bool,
    /// Its link's traffic allowance is used up to this time.
    #[n(3)]
    pub traffic_until: TimestampMs,
    /// Its last traffic report exceeded its link's capacity.
    #[n(4)]
    pub boasts: bool,
    /// The CA whose certificate it has confirmed in a rotation.
    #[n(5)]
    pub ca: Option<crate::cluster::ca::Fingerprint>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RemoveNode {
    #[n(0)]
    pub node: NodeId,
    /// Remove it even if its agent is connected, such as when the host is compromised.
    #[n(1)]
    pub force: bool,
}

/// The number of an installation, from the hash of the key that it joined with. It is in the
/// installation's certificate and in all renewals.
pub fn installation(public_key_hash: &[u8; 32]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *public_key_hash;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

/// Returns whether this installation currently represents the host.
pub fn is_current(state: &State, node: NodeId, installation: u64) -> bool {
    let Some(node) = state.nodes.get(&node) else {
        // The id belongs to one new host, which has not registered yet.
        return true;
    };
    let trust = &node.trust;
    !trust.gone && (trust.installation == 0 || trust.installation == installation)
}

/// The facts of a handshake, without conflicting overlay claims and limited by the ceiling.
pub fn believed(state: &State, node: Option<&Node>, facts: NodeFacts) -> NodeFacts {
    let facts = match overlay::holder(state, &facts) {
        Some(_) => overlay::without(facts),
        None => facts,
    };
    match node.and_then(|node| node.trust.ceiling.as_ref()) {
        Some(ceiling) => ceiling.limit(facts),
        None => facts,
    }
}

/// Fills the ceiling's unset bounds from an accepted handshake.
pub(crate) fn learn(node: &mut Node, facts: &NodeFacts) {
    if let Some(ceiling) = &mut node.trust.ceiling {
        ceiling.learn(facts);
    }
}

/// Replaces the bounds that `new` sets. The facts change only when the leader registers the host
/// again.
pub(crate) fn set_ceiling(state: &mut State, id: NodeId, new: Ceiling) -> Result<Outcome, Refusal> {
    let node = state.nodes.get(&id).filter(|node| !node.trust.gone);
    let mut node = node.cloned().ok_or_else(|| resource::absent::<Node>(&id))?;
    let old = node.trust.ceiling.unwrap_or_default();
    node.trust.ceiling = Some(Ceiling {
        vcpus: new.vcpus.or(old.vcpus),
        memory: new.memory.or(old.memory),
        disk: new.disk.or(old.disk),
        accelerator: new.accelerator.or(old.accelerator),
        isolation: new.isolation.or(old.isolation),
        vcpu_overcommit_percent: old.vcpu_overcommit_percent,
    });
    node.revision = state.index;
    state.nodes.put(node);
    Ok(Outcome::Done)
}

pub(crate) fn note_ceiling(state: &State, id: NodeId, _: Ceiling) -> Note {
    Note::about::<Node>("node.ceiling", state, &id)
}

/// Makes a new installation the current one. A new host gets a record before its first handshake,
/// so that its ceiling applies from the start.
pub(crate) fn admit(
    state: &mut State,
    id: NodeId,
    name: &Name,
    installation: u64,
    ceiling: &Ceiling,
) {
    let existing = state.nodes.get(&id).cloned();
    let mut node = existing.unwrap_or_else(|| unconnected_node(id, name.clone(), state.time));
    if node.trust.installation != installation {
        revoke_overlay_keys(state, &mut node);
    }
    node.trust.installation = installation;
    node.trust.ceiling = Some(ceiling.clone());
    node.revision = state.index;
    state.nodes.put(node);
}

/// Removes a host's overlay address and keys. Other hosts reject its overlay traffic as soon as
/// they receive this change.
fn revoke_overlay_keys(state: &mut State, node: &mut Node) {
    let without = overlay::without(node.facts.clone());
    overlay::settle(state, &node.facts, &without);
    node.facts = without;
}

/// Returns the record of a host that was admitted but has not connected yet.
fn unconnected_node(id: NodeId, name: Name, now: TimestampMs) -> Node {
    let facts = NodeFacts {
        id,
        name,
        zone: String::new(),
        agent_epoch: 0,
        boot_id: String::new(),
        agent_version: String::new(),
        hypervisor_version: String::new(),
        kernel_version: String::new(),
        vcpus: 0,
        vcpu_overcommit_percent: 100,
        memory: Mib(0),
        disk: Mib(0),
        accelerator: Accelerator::Tcg,
        accelerator_reason: String::new(),
        isolation: Isolation::None,
        drivers: Vec::new(),
        labels: Labels::new(),
        unknown: Vec::new(),
        overlay_address: None,
        overlay_key: None,
        overlay_key_next: None,
        abilities: None,
    };
    Node::new(facts, now)
}

/// Removes a host permanently. Its replaceable instances are replaced once no lease can be valid
/// there. Of the others, only the usage records remain.
pub(crate) fn remove(state: &mut State, command: &RemoveNode) -> Result<Outcome, Refusal> {
    let id = command.node;
    let node = state.nodes.get(&id).filter(|node| !node.trust.gone);
    let mut node = node.cloned().ok_or_else(|| resource::absent::<Node>(&id))?;
    if node.reachable && !command.force {
        let why = "its agent answers: stop it first, or remove the host by force";
        let why = why.to_owned();
        return Err(Refusal::Fence { node: id, why });
    }
    revoke_overlay_keys(state, &mut node);
    node.trust.gone = true;
    node.drained = true;
    node.revision = state.index;
    let name = node.facts.name.to_string();

    state.nodes.put(node);
    state.placement_revision = state.index;
    crate::cluster::operation::moves::forget_node(state, id);
    crate::billing::overrun::lose_host(state, id);
    record_displaced(state, id);
    crate::storage::volume::host::forget_node(state, id);
    drop_evictions(state, id);
    crate::network::uplink::follow_hosts(state);
    let instances: Vec<Instance> = state.instances_on(id).cloned().collect();
    for instance in instances {
        settle_stranded(state, instance, &name);
    }
    Ok(Outcome::Done)
}

/// Records the instances whose disks stay on a removed host.
fn record_displaced(state: &mut State, node: NodeId) {
    if version::current(state) < version::V3 {
        return;
    }
    displaced::expire(state);
    let instances = state.instances_on(node);
    let left_behind = instances
        .filter(|instance| instance.keeps_disks() && instance.desired != DesiredState::Deleted);
    for instance in Vec::from_iter(left_behind.cloned()) {
        displaced::record_instance(state, &instance);
    }
}

/// Drops the host's evictions, which it will never complete.
fn drop_evictions(state: &mut State, node: NodeId) {
    let owed = state.evictions.iter().filter(|owed| owed.node == node);
    let owed: Vec<_> = owed.cloned().collect();
    for eviction in owed {
        state.evictions.remove(&(eviction.instance, node));
        state.derived.forget_eviction(&eviction);
        crate::change_log::notify_node(state, node, Some(eviction.instance));
    }
    crate::cluster::node::settle(state, node);
}

/// Ends what an instance awaits from its removed host. A delete or a replaceable instance's stop is
/// concluded, and an instance that is not replaceable fails.
fn settle_stranded(state: &mut State, mut instance: Instance, host: &str) {
    if instance.desired == DesiredState::Deleted {
        instance::lifecycle::conclude_delete(&mut instance, true);
        return instance::store(state, instance);
    }
    if instance.on_host_failure == HostFailurePolicy::Replace {
        // If a start superseded the stop, fencing the host does the rest.
        let is_stopping = instance.state == InstanceState::Stopping;
        if instance.desired == DesiredState::Stopped && (is_stopping || is_owed(state, &instance)) {
            instance::lifecycle::conclude_stop(&mut instance);
            return instance::store(state, instance);
        }
        return instance::resize::meter_disk(state, &instance);
    }
    let proven = instance::observe::last_proof(state, &instance);
    usage::close(state, instance.id, proven, EndReason::HostLost);
    instance.state = InstanceState::Failed;
    instance.stage = InstanceStage::None;
    instance.reason = Reason::HostRemoved { host }.to_string();
    instance::store(state, instance);
}

/// Returns whether a stopped instance still waits for its host to confirm a new disk. Version 0
/// leaves that open for ever on a removed host.
pub(crate) fn is_owed(state: &State, instance: &Instance) -> bool {
    instance.state == InstanceState::Stopped
        && instance.applied_generation < instance.generation
        && version::current(state) >= 1
}

/// Returns whether the instance's host was removed.
pub(crate) fn is_stranded(state: &State, instance: &Instance) -> bool {
    let host = state.nodes.get(&instance.node);
    host.is_some_and(|host| host.trust.gone)
}

/// Ends a run at the owner's request. On a removed or unreachable host, it ends at the last heartbeat,
/// because a closed run cannot be corrected if the guest turns out to have died.
pub(crate) fn end_run(state: &mut State, instance: &Instance, why: EndReason) {
    // It may have fallen asleep since its host last answered.
    let may_sleep = instance
        .sleep_policy()
        .is_some_and(|policy| policy.after_seconds.is_some());
    let host = state.nodes.get(&instance.node);
    let may_have_died =
        version::current(state) >= version::V4 && host.is_some_and(|host| !host.reachable);
    let (at, why) = match is_stranded(state, instance) || may_sleep || may_have_died {
        true => {
            let proven = instance::observe::last_proof(state, instance);
            (proven, EndReason::HostLost)
        }
        false => (state.time, why),
    };
    usage::close(state, instance.id, at, why);
}

/// The bytes that a host's link could have carried in each direction since they were last counted.
/// Any excess in a report is counted later: totals only increase, so nothing is lost, and a lying
/// host cannot bill more than its link carries.
pub(crate) struct Allowance {
    node: NodeId,
    /// The allowance is used up to this time.
    used_until: TimestampMs,
    /// The allowance of each direction.
    bytes: u64,
    /// The bytes granted so far in the busier direction.
    granted_max: u64,
    /// More was reported than is possible.
    exceeded: bool,
}

impl Allowance {
    pub(crate) fn for_node(state: &State, node: &Node) -> Self {
        let earliest = TimestampMs(node.reachable_since.0.saturating_sub(TRAFFIC_REPORT_MS));
        let used_until = node.trust.traffic_until.max(earliest);
        let passed_ms = state.time.since_ms(used_until);
        Self {
            node: node.facts.id,
            used_until,
            bytes: passed_ms.saturating_mul(LINK_BYTES_PER_MS),
            granted_max: 0,
            exceeded: false,
        }
    }

    /// Returns the bytes that each direction starts with.
    pub(crate) fn direction(&self) -> u64 {
        self.bytes
    }

    /// Returns how much of this increase is counted now.
    pub(crate) fn grant(&mut self, left: &mut u64, growth: u64) -> u64 {
        let granted = growth.min(*left);
        *left -= granted;
        self.granted_max = self.granted_max.max(self.bytes - *left);
        self.exceeded |= granted < growth;
        granted
    }

    /// Stores how much of the allowance is used, and records an event when a host starts to exceed
    /// it. Unused allowance expires, except for one report interval, because hosts may be late.
    pub(crate) fn settle(self, state: &mut State) {
        let used = self.used_until.0 + self.granted_max.div_ceil(LINK_BYTES_PER_MS);
        let earliest = state.time.0.saturating_sub(TRAFFIC_REPORT_MS);
        let mut name_if_newly_exceeded = None;
        state.nodes.update(&self.node, |node| {
            if self.exceeded && !node.trust.boasts {
                name_if_newly_exceeded = Some(node.facts.name.to_string());
            }
            node.trust.boasts = self.exceeded;
            node.trust.traffic_until = TimestampMs(used.max(earliest));
        });
        if let Some(name) = name_if_newly_exceeded {
            event::note_node(state, self.node.to_string(), name, Reason::TrafficCapped);
        }
    }
}

pub(crate) fn note_remove(state: &State, command: &RemoveNode) -> Note {
    Note::about::<Node>("node.remove", state, &command.node).detail(if command.force {
        "forced"
    } else {
        ""
    })
}
