//! Placement constraints, and the scheduler's explanation of each placement. An explanation is
//! computed outside the state machine, truncated here, and kept as long as its instance.

use minicbor::{Decode, Encode};
use nube_types::limits::VERDICTS_KEPT_MAX;
use nube_types::{InstanceId, NodeId};

use crate::cluster::node::{Accelerator, bounded};
use crate::compute::isolation::Isolation;
use crate::state::State;
use crate::table::Record;

/// An owner's requirements for a host, other than capacity.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct HostNeeds {
    /// Only hosts of this zone qualify.
    #[n(0)]
    pub zone: Option<String>,
    /// The minimum accelerator.
    #[n(1)]
    pub accelerator: Option<Accelerator>,
    /// The minimum isolation.
    #[n(2)]
    pub isolation: Option<Isolation>,
    /// Prefer full hosts to empty ones.
    #[n(3)]
    pub pack: Option<bool>,
    /// Perform a full boot even if the VM could resume from a boot snapshot.
    #[n(4)]
    pub cold: Option<bool>,
}

impl HostNeeds {
    pub fn requires_kvm(&self) -> bool {
        self.accelerator == Some(Accelerator::Kvm) || self.isolation > Some(Isolation::None)
    }
}

/// The scheduler's explanation for one instance.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Explanation {
    /// Log index of the state that the scheduler used.
    #[n(0)]
    pub revision: u64,
    /// Prefer full hosts to empty ones.
    #[n(1)]
    pub pack: bool,
    /// The chosen host first. May be truncated; see `hosts_total`.
    #[n(2)]
    pub hosts: Vec<HostVerdict>,
    /// The number of hosts evaluated.
    #[n(3)]
    pub hosts_total: u32,
    /// The number of hosts that fit.
    #[n(4)]
    pub hosts_fitting: u32,
}

/// The scheduler's evaluation of one host.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct HostVerdict {
    #[n(0)]
    pub node: NodeId,
    /// Higher wins; 0 for those that did not fit.
    #[n(1)]
    pub score: i64,
    /// One word, as `memory`; empty when it fitted.
    #[n(2)]
    pub refused_for: String,
    /// The refusal in detail, with numbers.
    #[n(3)]
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Placement {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub explanation: Explanation,
}

impl Record for Placement {
    type Key = InstanceId;
    fn key(&self) -> InstanceId {
        self.instance
    }
}

pub(crate) fn keep(state: &mut State, instance: InstanceId, explanation: &Explanation) {
    let mut explanation = explanation.clone();
    explanation.hosts.truncate(VERDICTS_KEPT_MAX);
    for host in &mut explanation.hosts {
        host.refused_for = bounded(&host.refused_for);
        host.reason = bounded(&host.reason);
    }
    state.placements.put(Placement {
        instance,
        explanation,
    });
}
