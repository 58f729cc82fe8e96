//! Load balancers: their listeners, targets and target health.

mod access;
mod change;
pub(crate) mod command;
pub mod edge;
mod health;
mod update;

use minicbor::{Decode, Encode};
use nube_types::SecurityGroupId;
use nube_types::limits::TARGETS_PER_LOAD_BALANCER_MAX;
use nube_types::{
    InstanceId, Labels, LoadBalancerId, Name, NetworkId, NodeId, ProjectId, TimestampMs,
};

use crate::compute::instance::{DesiredState, Instance, InstanceState};
use crate::network::network;
use crate::network::security_group::Protocol;
use crate::network::security_group::{self, SecurityGroup};
use crate::outcome::Kind;
use crate::reference::{OnDelete, Reference};
use crate::resource::owned_resource;
use crate::state::State;
use crate::table::Record;

pub(crate) use change::{
    create, delete, drain, drain_everywhere, follow_instance, forget_former_target, forget_target,
};
use health::forget_verdicts;
pub(crate) use health::{forget_of_instance, report};
pub(crate) use update::update;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Listener {
    /// TCP or UDP.
    #[n(0)]
    pub protocol: Protocol,
    /// The port is unique together with the protocol.
    #[n(1)]
    pub port: u16,
    /// Port of the targets.
    #[n(2)]
    pub target_port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct HealthCheck {
    /// TCP port that must accept connections.
    #[n(0)]
    pub port: u16,
    /// 1 to 300 seconds.
    #[n(1)]
    pub interval_ms: u32,
    /// Number of consecutive equal results that change a target's health.
    #[n(2)]
    pub threshold: u8,
}

/// The settings that need agents of 0.4.0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Options {
    /// If it is not empty, the health check is an HTTP request for this path.
    #[n(0)]
    pub health_path: String,
    #[n(1)]
    pub keeps_client_address: bool,
    #[n(2)]
    pub applies_security_groups: bool,
    /// If there are any, they filter the clients, and [`access`] decides on the targets.
    #[cbor(n(3), skip_if = "Vec::is_empty")]
    pub security_groups: Vec<SecurityGroupId>,
    /// Ranges of the HTTP statuses that pass the health check. Without any, 200 to 399 pass.
    #[cbor(n(4), skip_if = "Vec::is_empty")]
    pub health_statuses: Vec<(u16, u16)>,
    #[n(5)]
    pub health_timeout_s: Option<u8>,
    /// If it is set, the health check's own threshold counts only successes.
    #[n(6)]
    pub unhealthy_threshold: Option<u8>,
}

impl Options {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the targets' security groups filter its flows. That follows from keeping
    /// the client's address, because a target cannot tell such a flow from a direct one.
    pub fn is_filtered(&self) -> bool {
        self.applies_security_groups || self.keeps_client_address
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LoadBalancer {
    #[n(0)]
    pub id: LoadBalancerId,
    #[n(1)]
    pub project: ProjectId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub network: NetworkId,
    /// IPv4 address in `network`, allocated and released like an instance's.
    #[n(4)]
    pub address: u32,
    /// A load balancer without listeners is not sent to the hosts.
    #[n(5)]
    pub listeners: Vec<Listener>,
    /// Undeleted instances in the network with all of these labels are targets.
    #[n(6)]
    pub target_labels: Labels,
    #[n(7)]
    pub health_check: HealthCheck,
    /// Targets that get no new connections.
    #[n(8)]
    pub draining: Vec<InstanceId>,
    #[n(9)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(10)]
    pub revision: u64,
    /// The host on which its public address stays. See [`edge`].
    #[n(11)]
    pub edge: Option<NodeId>,
    #[cbor(n(12), skip_if = "Options::is_default")]
    pub options: Options,
}

owned_resource!(LoadBalancer, LoadBalancerId, by_name: by_name, refers: references);

fn references(balancer: &LoadBalancer) -> Vec<Reference> {
    let groups = balancer.options.security_groups.iter();
    let groups = groups.map(|id| OnDelete::Blocks.reference_to(Kind::SecurityGroup, id.0));
    let network = OnDelete::Blocks.reference_to(Kind::Network, balancer.network.0);
    std::iter::once(network).chain(groups).collect()
}

/// A target's health, as reported by its host.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TargetHealth {
    #[n(0)]
    pub load_balancer: LoadBalancerId,
    #[n(1)]
    pub instance: InstanceId,
    #[n(2)]
    pub healthy: bool,
    #[n(3)]
    pub reason: String,
    #[n(4)]
    pub since: TimestampMs,
}

impl Record for TargetHealth {
    type Key = (LoadBalancerId, InstanceId);
    fn key(&self) -> (LoadBalancerId, InstanceId) {
        (self.load_balancer, self.instance)
    }
}

/// A target as the API and the hosts see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetView {
    pub instance: InstanceId,
    /// `healthy`, `unhealthy`, `draining`, or `unknown` until the first report.
    pub state: &'static str,
    /// Whether it gets new connections.
    pub takes_new: bool,
    /// Security groups keep the load balancer from it, so its open connections end too.
    pub is_blocked: bool,
    /// Human-readable reason for the state.
    pub reason: String,
}

fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a LoadBalancer> {
    of_project(state, project).find(|balancer| balancer.name.as_str() == name)
}

/// A project's load balancers in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &LoadBalancer> {
    let keys = (project, LoadBalancerId(0))..=(project, LoadBalancerId(u64::MAX));
    let ids = state.derived.network.balancers.range(keys);
    ids.filter_map(|(_, id)| state.load_balancers.get(id))
}

/// A network's load balancers in id order.
pub fn of_network(state: &State, network: NetworkId) -> impl Iterator<Item = &LoadBalancer> {
    network::load_balancers(state, network).filter_map(|id| state.load_balancers.get(&id))
}

/// The load balancers that select the instance.
pub(crate) fn of_target<'a>(
    state: &'a State,
    instance: &'a Instance,
) -> impl Iterator<Item = &'a LoadBalancer> {
    of_network(state, instance.network).filter(|balancer| is_target(balancer, instance))
}

pub(crate) fn is_target(balancer: &LoadBalancer, instance: &Instance) -> bool {
    instance.network == balancer.network
        && instance.project == balancer.project
        && instance.desired != DesiredState::Deleted
        && nube_types::label::matches(&instance.labels, &balancer.target_labels)
}

/// A load balancer's entries in the index of targets.
fn selected(
    state: &State,
    id: LoadBalancerId,
) -> impl Iterator<Item = (LoadBalancerId, u32, InstanceId)> {
    let keys = (id, 0, InstanceId(0))..=(id, u32::MAX, InstanceId(u64::MAX));
    state.derived.network.targets.range(keys).copied()
}

fn target_instances<'a>(
    state: &'a State,
    balancer: &'a LoadBalancer,
) -> impl Iterator<Item = &'a Instance> {
    selected(state, balancer.id)
        .filter_map(|(.., id)| state.instances.get(&id))
        .take(TARGETS_PER_LOAD_BALANCER_MAX)
}

/// Its targets in address order.
pub fn targets(state: &State, balancer: &LoadBalancer) -> Vec<TargetView> {
    target_instances(state, balancer)
        .map(|instance| target(state, balancer, instance))
        .collect()
}

/// Returns a target's state. Draining overrides an obstacle, which overrides the health check.
fn target(state: &State, balancer: &LoadBalancer, instance: &Instance) -> TargetView {
    let verdict = state.target_health.get(&(balancer.id, instance.id));
    let healthy = verdict.is_some_and(|verdict| verdict.healthy);
    let node = state.nodes.get(&instance.node);
    let draining = balancer.draining.contains(&instance.id);
    let blocking_rule = access::why_blocked(state, balancer, instance);
    let is_blocked = blocking_rule.is_some();
    let obstacle = if is_blocked {
        blocking_rule
    } else if instance.state != InstanceState::Running {
        Some(format!("it is {}", instance.state.word()))
    } else if node.is_none_or(|node| !node.reachable) {
        Some("its host does not answer".to_owned())
    } else if instance.is_hibernated() {
        Some("it sleeps until it is woken".to_owned())
    } else {
        None
    };
    let (target_state, reason) = match (draining, &obstacle, verdict) {
        (true, _, _) => ("draining", String::new()),
        (false, Some(why), _) => ("unhealthy", why.clone()),
        (false, None, None) => ("unknown", "no health check result yet".to_owned()),
        (false, None, Some(verdict)) if healthy => ("healthy", verdict.reason.clone()),
        (false, None, Some(verdict)) => ("unhealthy", verdict.reason.clone()),
    };
    TargetView {
        instance: instance.id,
        state: target_state,
        takes_new: healthy && obstacle.is_none() && !draining,
        is_blocked,
        reason,
    }
}

/// The host that announces the public address. Without an edge, that is the reachable host with the
/// lowest id among those with a healthy target, or else among those with any target.
pub fn announcer(state: &State, balancer: &LoadBalancer) -> Option<NodeId> {
    if balancer.edge.is_some() {
        return balancer.edge;
    }
    let mut healthy: Option<NodeId> = None;
    let mut any: Option<NodeId> = None;
    let lower = |best: Option<NodeId>, node| Some(best.map_or(node, |best| best.min(node)));
    for instance in target_instances(state, balancer) {
        let node = state.nodes.get(&instance.node);
        if node.is_none_or(|node| !node.reachable) {
            continue;
        }
        any = lower(any, instance.node);
        if target(state, balancer, instance).takes_new {
            healthy = lower(healthy, instance.node);
        }
    }
    healthy.or(any)
}

/// Returns the load balancer's own security groups.
pub fn security_groups(state: &State, balancer: &LoadBalancer) -> Vec<SecurityGroup> {
    let ids = balancer.options.security_groups.iter();
    ids.filter_map(|id| security_group::find(state, balancer.project, *id))
        .collect()
}
