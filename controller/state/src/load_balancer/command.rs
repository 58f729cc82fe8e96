//! Commands about load balancers, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{
    AddressId, InstanceId, Labels, LoadBalancerId, Name, NetworkId, NodeId, PlacementEpoch,
    ProjectId,
};

use crate::event::Note;
use crate::load_balancer::{HealthCheck, Listener};
use crate::resource::name_of;
use crate::{Instance, Kind, LoadBalancer, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateLoadBalancer {
    /// Owner.
    #[n(0)]
    pub project: ProjectId,
    /// Drawn by the proposer.
    #[n(1)]
    pub id: LoadBalancerId,
    /// Unique in the project.
    #[n(2)]
    pub name: Name,
    /// Where its targets are.
    #[n(3)]
    pub network: NetworkId,
    /// 1 to 10.
    #[n(4)]
    pub listeners: Vec<Listener>,
    /// At least one.
    #[n(5)]
    pub target_labels: Labels,
    /// How targets are judged.
    #[n(6)]
    pub health_check: HealthCheck,
    /// An address that points at nothing; absent: none.
    #[n(7)]
    pub elastic_address: Option<AddressId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SetTargetDraining {
    /// Owner.
    #[n(0)]
    pub project: ProjectId,
    /// Of which load balancer.
    #[n(1)]
    pub load_balancer: LoadBalancerId,
    /// Which target.
    #[n(2)]
    pub instance: InstanceId,
    /// No new connections; otherwise again.
    #[n(3)]
    pub draining: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ReportTargetHealth {
    /// Who reports; only what is placed there counts.
    #[n(0)]
    pub node: NodeId,
    /// Verdicts.
    #[n(1)]
    pub targets: Vec<TargetVerdict>,
}

/// A host's verdict about one target.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TargetVerdict {
    /// Of which load balancer.
    #[n(0)]
    pub load_balancer: LoadBalancerId,
    /// Which.
    #[n(1)]
    pub instance: InstanceId,
    /// Of which placement.
    #[n(2)]
    pub epoch: PlacementEpoch,
    /// It accepts connections.
    #[n(3)]
    pub healthy: bool,
    /// For people.
    #[n(4)]
    pub reason: String,
}

pub(crate) fn note_create(_: &State, c: &CreateLoadBalancer) -> Note {
    let ports: Vec<_> = c.listeners.iter().map(|one| one.port.to_string()).collect();
    Note::new("load_balancer.create", Kind::LoadBalancer, c.id, &c.name)
        .of(c.project)
        .saying(format!("listens on {}", ports.join(" ")))
}

pub(crate) fn note_drain(state: &State, c: &SetTargetDraining) -> Note {
    let target = name_of::<Instance>(state, &c.instance);
    let change = if c.draining { "drains" } else { "is back" };
    Note::about::<LoadBalancer>("load_balancer.drain", state, &c.load_balancer)
        .of(c.project)
        .saying(format!("{target} {change}"))
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: LoadBalancerId) -> Note {
    Note::about::<LoadBalancer>("load_balancer.delete", state, &id).of(project)
}
