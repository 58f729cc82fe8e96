//! The sum of what is reserved on a host.

use nube_types::Mib;

use crate::compute::eviction::Eviction;
use crate::compute::instance::Instance;

/// What instances, local volumes and moves reserve on a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeUse {
    pub instances: u32,
    pub vcpus: u32,
    pub memory: Mib,
    pub disk: Mib,
    /// Pending evictions. Their sizes are in the sums above, but they do not count as `instances`.
    pub evictions: u32,
    /// The part of `vcpus` that belongs to instances which neither sleep nor stop for a lesson.
    pub firm_vcpus: u32,
    /// The part of `memory` that belongs to those instances.
    pub firm_memory: Mib,
}

impl NodeUse {
    /// The sum or the difference. It saturates, because a damaged snapshot must end in an error.
    pub(crate) fn with(self, other: Self, is_added: bool) -> Self {
        let combine_u32 = if is_added {
            u32::saturating_add
        } else {
            u32::saturating_sub
        };
        let combine_u64 = if is_added {
            u64::saturating_add
        } else {
            u64::saturating_sub
        };
        Self {
            instances: combine_u32(self.instances, other.instances),
            vcpus: combine_u32(self.vcpus, other.vcpus),
            memory: Mib(combine_u64(self.memory.0, other.memory.0)),
            disk: Mib(combine_u64(self.disk.0, other.disk.0)),
            evictions: combine_u32(self.evictions, other.evictions),
            firm_vcpus: combine_u32(self.firm_vcpus, other.firm_vcpus),
            firm_memory: Mib(combine_u64(self.firm_memory.0, other.firm_memory.0)),
        }
    }

    pub(crate) fn of_instance(instance: &Instance) -> Self {
        let (vcpus, memory, disk) = instance.size_on_host();
        let is_firm = instance.room.as_ref().is_none_or(|room| room.is_firm);
        Self {
            instances: 1,
            vcpus,
            memory,
            disk,
            evictions: 0,
            firm_vcpus: if is_firm { vcpus } else { 0 },
            firm_memory: if is_firm { memory } else { Mib(0) },
        }
    }

    pub(crate) fn of_eviction(eviction: &Eviction) -> Self {
        Self {
            instances: 0,
            vcpus: eviction.vcpus,
            memory: eviction.memory,
            disk: eviction.disk,
            evictions: 1,
            ..Self::default()
        }
    }
}
