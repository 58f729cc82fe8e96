//! Commands about load balancers, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{
    AddressId, InstanceId, Labels, LoadBalancerId, Name, NetworkId, NodeId, PlacementEpoch,
    ProjectId,
};
use nube_types::{SecurityGroupId, SubnetId};

use super::Options;
use crate::cluster::event::Note;
use crate::network::load_balancer::{HealthCheck, Listener};
use crate::resource::name_of;
use crate::{Instance, Kind, LoadBalancer, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateLoadBalancer {
    #[n(0)]
    pub project: ProjectId,
    /// The proposer generates the id.
    #[n(1)]
    pub id: LoadBalancerId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub network: NetworkId,
    /// There are at most 10. Before cluster version 3, there is at least one.
    #[n(4)]
    pub listeners: Vec<Listener>,
    /// There is at least one.
    #[n(5)]
    pub target_labels: Labels,
    #[n(6)]
    pub health_check: HealthCheck,
    /// Must not be associated with anything.
    #[n(7)]
    pub elastic_address: Option<AddressId>,
    #[cbor(n(8), skip_if = "Options::is_default")]
    pub options: Options,
    /// `None` stands for any subnet.
    #[n(9)]
    pub subnet: Option<SubnetId>,
    /// It gets an ephemeral address, in place of `elastic_address`.
    #[cbor(n(10), skip_if = "std::ops::Not::not")]
    pub allocates_address: bool,
}

/// What is `None` stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UpdateLoadBalancer {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub id: LoadBalancerId,
    #[n(2)]
    pub listeners: Option<Vec<Listener>>,
    #[n(3)]
    pub target_labels: Option<Labels>,
    #[n(4)]
    pub health_port: Option<u16>,
    #[n(5)]
    pub health_interval_ms: Option<u32>,
    #[n(6)]
    pub health_threshold: Option<u8>,
    #[n(7)]
    pub health_path: Option<String>,
    #[n(8)]
    pub keeps_client_address: Option<bool>,
    #[n(9)]
    pub applies_security_groups: Option<bool>,
    /// The new address replaces the current one.
    #[n(10)]
    pub elastic_address: Option<AddressId>,
    #[n(11)]
    pub frees_address: bool,
    #[n(12)]
    pub security_groups: Option<Vec<SecurityGroupId>>,
    #[n(13)]
    pub health_statuses: Option<Vec<(u16, u16)>>,
    #[n(14)]
    pub health_timeout_s: Option<u8>,
    #[n(15)]
    pub unhealthy_threshold: Option<u8>,
    /// Refuse if the load balancer has changed since.
    #[n(16)]
    pub if_revision: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SetTargetDraining {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub load_balancer: LoadBalancerId,
    #[n(2)]
    pub instance: InstanceId,
    /// `true` stops new connections; `false` allows them again.
    #[n(3)]
    pub draining: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportTargetHealth {
    /// Only targets placed on this node count.
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub targets: Vec<TargetVerdict>,
}

/// A host's health check result for one target.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TargetVerdict {
    #[n(0)]
    pub load_balancer: LoadBalancerId,
    #[n(1)]
    pub instance: InstanceId,
    /// Results for another placement are ignored.
    #[n(2)]
    pub epoch: PlacementEpoch,
    #[n(3)]
    pub healthy: bool,
    #[n(4)]
    pub reason: String,
}

pub(crate) fn note_create(_: &State, command: &CreateLoadBalancer) -> Note {
    let ports: Vec<_> = command
        .listeners
        .iter()
        .map(|listener| listener.port.to_string())
        .collect();
    Note::new(
        "load_balancer.create",
        Kind::LoadBalancer,
        command.id,
        &command.name,
    )
    .in_project(command.project)
    .detail(format!("listens on {}", ports.join(" ")))
}

pub(crate) fn note_update(state: &State, command: &UpdateLoadBalancer) -> Note {
    Note::about::<LoadBalancer>("load_balancer.update", state, &command.id)
        .in_project(command.project)
}

pub(crate) fn note_drain(state: &State, command: &SetTargetDraining) -> Note {
    let target = name_of::<Instance>(state, &command.instance);
    let change = if command.draining {
        "drains"
    } else {
        "is back"
    };
    Note::about::<LoadBalancer>("load_balancer.drain", state, &command.load_balancer)
        .in_project(command.project)
        .detail(format!("{target} {change}"))
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: LoadBalancerId) -> Note {
    Note::about::<LoadBalancer>("load_balancer.delete", state, &id).in_project(project)
}
